//! Repeatedly kills the leader of three servers under write load. Acknowledged writes must survive, revisions must
//! increase, and watches must resume on any server.
//!
//! `SKIFF_SERVER_KILLS` sets the number of kills (default 3), `SKIFF_BINARY` the program to run, and
//! `SKIFF_SERVER_PORTS` the first port.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use skiff_client::{Backend, Client};
use skiff_harness::binary;
use skiff_harness::server::Instance;
pub use skiff_harness::wait::until;
use skiff_object::kind::CONFIG_MAP;
use skiff_object::tree::json;
use skiff_object::{Event, Options, Tree};

use crate::watch;

thread_local! {
    /// Port offset, different for each concurrent test. Servers are started on the test's thread.
    pub static PORTS: std::cell::Cell<u16> = const { std::cell::Cell::new(0) };
}

/// The first of ten ports to use.
pub fn ports() -> u16 {
    let first = std::env::var("SKIFF_SERVER_PORTS").ok().map_or(20443, |text| text.parse::<u16>().expect("a port"));
    first + PORTS.get()
}

pub struct Server {
    pub instance: Instance,
}

fn instance(root: &std::path::Path, number: u16, port: u16) -> Instance {
    Instance::new(&root.join(number.to_string()), &format!("server-{number}"), port)
}

impl Server {
    /// Server 1 bootstraps the cluster; the others join it.
    pub fn start(root: &std::path::Path, number: u16) -> Self {
        let mut command = Self::command(root, number);
        if number > 1 {
            command.args(instance(root, 1, ports() + 1).join_flags());
        }
        Self::spawn(root, number, command)
    }

    /// The command for a server without join flags.
    pub fn command(root: &std::path::Path, number: u16) -> Command {
        Self::command_at(root, number, ports() + number)
    }

    pub fn command_at(root: &std::path::Path, number: u16, port: u16) -> Command {
        let instance = instance(root, number, port);
        let mut command = instance.command(Command::new(binary()), &instance.isolating_flags());
        command.env_clear();
        command
    }

    pub fn spawn(root: &std::path::Path, number: u16, command: Command) -> Self {
        Self::spawn_at(root, number, ports() + number, command)
    }

    pub fn spawn_at(root: &std::path::Path, number: u16, port: u16, command: Command) -> Self {
        let mut instance = instance(root, number, port);
        instance.spawn(command);
        Self { instance }
    }

    pub fn kill(&mut self) {
        self.instance.process = None;
    }

    pub fn client(&self) -> Option<Client> {
        self.instance.client()
    }

    pub async fn get(&self, path: &str) -> Option<(u16, Tree)> {
        self.instance.get(path).await
    }

    /// The leader's name and the number of voters, according to this server.
    pub async fn members(&self) -> Option<(String, usize)> {
        self.instance.members().await.map(|(leader, voters)| (leader, voters.len()))
    }

    pub async fn ready(&self) {
        until("a server is ready", async || self.instance.is_ready().await).await;
    }
}

pub fn config_map(name: &str) -> Tree {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "default"},
        "data": {"v": "1"},
    })
}

/// Name, revision and time of each acknowledged write.
type Acknowledged = Arc<Mutex<Vec<(String, u64, Instant)>>>;

/// Creates objects in a loop, rotating over the servers.
async fn write(clients: Vec<Client>, writer: usize, acknowledged: Acknowledged) {
    for n in 0..usize::MAX {
        let client = &clients[(writer + n) % clients.len()];
        let name = format!("w{writer}-{n}");
        match tokio::time::timeout(Duration::from_secs(12), client.create(&CONFIG_MAP, config_map(&name))).await {
            Ok(Ok(object)) => acknowledged.lock().unwrap().push((name, object.revision().0, Instant::now())),
            Ok(Err(_)) | Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_repeated_leader_kills() {
    let kills: u32 = std::env::var("SKIFF_SERVER_KILLS").ok().map_or(3, |text| text.parse().expect("a number"));
    let root = tempfile::tempdir().expect("a directory");
    let mut servers = BTreeMap::new();
    for number in 1..=3u16 {
        let server = Server::start(root.path(), number);
        server.ready().await;
        servers.insert(number, server);
        let first = &servers[&1];
        until("it votes", async || first.members().await.is_some_and(|(_, voters)| voters == usize::from(number)))
            .await;
    }
    let clients: Vec<Client> = servers.values().map(|server| server.client().expect("a kubeconfig")).collect();
    let first = clients[0].create(&CONFIG_MAP, config_map("first")).await.expect("a write").revision();
    let acknowledged = Acknowledged::default();
    let writers: Vec<_> =
        (0..4).map(|writer| tokio::spawn(write(clients.clone(), writer, acknowledged.clone()))).collect();

    let mut outages = Vec::new();
    for _ in 0..kills {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let mut leading: Option<u16> = None;
        until("a leader is known", async || {
            let members = servers[&1].members().await;
            leading = members.and_then(|(leader, _)| leader.trim_start_matches("server-").parse().ok());
            leading.is_some()
        })
        .await;
        let number = leading.expect("the leader's number");
        servers.get_mut(&number).expect("the leader").kill();
        let killed = Instant::now();
        let later = || {
            acknowledged
                .lock()
                .unwrap()
                .last()
                .map(|(_, _, at)| *at)
                .filter(|at| *at > killed + Duration::from_millis(20))
        };
        until("somebody else accepts writes", async || later().is_some()).await;
        outages.push(later().expect("a write") - killed);
        servers.insert(number, Server::start(root.path(), number));
        servers[&number].ready().await;
        let all = async || servers[&1].members().await.is_some_and(|(_, voters)| voters == 3);
        until("all are there again", all).await;
    }
    writers.iter().for_each(tokio::task::JoinHandle::abort);
    let acknowledged = acknowledged.lock().unwrap().clone();
    println!("{} writes acknowledged; first write after each kill: {outages:?}", acknowledged.len());
    assert!(acknowledged.len() > 20, "too few writes succeeded");

    for (number, client) in (1..).zip(&clients) {
        let list = client.list(&CONFIG_MAP, "default", Options::default()).await.expect("a list");
        let there: BTreeMap<String, u64> =
            list.items.iter().map(|it| (it.key().name().to_owned(), it.revision().0)).collect();
        for (name, revision, _) in &acknowledged {
            assert_eq!(there.get(name), Some(revision), "server {number} lost {name}");
        }
        // Watch from the first write, across all leader changes.
        let call = watch::config_maps("default", first.0);
        let remote = servers[&number].instance.remote().expect("a kubeconfig");
        let mut events = remote.watch(call).await.expect("the revision is not compacted");
        let mut last = first.0;
        for _ in 0..acknowledged.len() {
            let event = async {
                loop {
                    match events.next().await {
                        Some(Ok(Event::Bookmark { .. })) => (),
                        event => break event,
                    }
                }
            };
            let event = tokio::time::timeout(Duration::from_secs(5), event).await.expect("an event");
            let Some(Ok(Event::Added(object))) = event else { panic!("expected an Added event: {event:?}") };
            assert!(object.revision().0 > last, "events are in order");
            last = object.revision().0;
        }
    }
}
