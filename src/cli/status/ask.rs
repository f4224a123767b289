//! Gathers the report: from the server if it answers, and otherwise from this machine's files and the other servers.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use futures_util::future::select_ok;
use http::Method;

use super::process::Process;
use super::report::{ApiState, Machine, MachineRole, Problem, Report};
use super::{PATH, machine, problems};
use skiff_admin as admin;
use skiff_base::clock::SystemClock;
use skiff_base::problems::Problems;
use skiff_client::Client;
use skiff_client::remote::{Endpoint, RemoteBackend};
use skiff_cluster::cluster;
use skiff_cluster::join::agent::probe::{self, Access};
use skiff_config::status::StatusFlags;
use skiff_config::values::ServerUrl;
use skiff_cri::paths::Paths;
use skiff_object::kind::NODE;
use skiff_object::{ObjectRef, Options, Reason, Status, Timestamp, User};
use skiff_security::{Identity, tls};

/// Time limit for a server's answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// What the report is about.
pub enum Subject {
    /// The server or agent of this machine.
    Local(Box<Process>),
    /// The server of a kubeconfig.
    Remote(PathBuf),
}

impl Subject {
    pub async fn choose(flags: &StatusFlags) -> Result<Self> {
        if let Some(kubeconfig) = &flags.kubeconfig {
            return Ok(Self::Remote(kubeconfig.clone()));
        }
        let listed = skiff_config::local::listed_kubeconfigs().filter(|_| !flags.names_machine);
        let why_not = match Process::read(&flags.data_dir) {
            Ok(Some(process)) => {
                return Ok(match listed {
                    // A kubeconfig of this machine's own cluster changes nothing: its server may be the one that is down.
                    Some(listed) if skiff_config::local::is_other_cluster(&listed, &flags.data_dir) => {
                        Self::Remote(listed)
                    }
                    _ => Self::Local(Box::new(process)),
                });
            }
            Ok(None) => format!("this version of skiff has not run in {}: set --data-dir", flags.data_dir.display()),
            Err(error) => format!("{error:#}: run this as root"),
        };

        // A user who may not read the data directory may still have a kubeconfig.
        let own = skiff_base::home::directory().map(|home| home.join(".kube/config"));
        let defaults = [Some(skiff_config::default_kubeconfig(&flags.data_dir)), own.filter(|_| !flags.names_machine)];
        let found = listed.or_else(|| defaults.into_iter().flatten().find(|path| std::fs::File::open(path).is_ok()));
        found.map(Self::Remote).with_context(|| format!("{why_not}, or give --kubeconfig"))
    }

    /// The administrator's kubeconfig, if there is one.
    pub fn kubeconfig(&self) -> Option<&Path> {
        match self {
            Self::Local(process) => process.kubeconfig.as_deref(),
            Self::Remote(kubeconfig) => Some(kubeconfig),
        }
    }

    pub async fn report(&self) -> Report {
        let now = Timestamp::from_nanos(SystemClock::shared().wall_nanos());
        match self {
            Self::Local(process) => of_process(process, now).await,
            Self::Remote(kubeconfig) => of_remote(kubeconfig, now).await,
        }
    }
}

async fn of_remote(kubeconfig: &Path, now: Timestamp) -> Report {
    let answer = ask_server(kubeconfig).await;
    let url = admin::read_kubeconfig(kubeconfig).await.map(|it| it.server).unwrap_or_default();
    let reachable = answer.is_ok();
    let problem = match answer {
        Ok(Ok(report)) => return report,
        Ok(Err(status)) => {
            let remedy = match status.reason {
                Reason::NotFound => "Upgrade the server, or choose a kubeconfig of a skiff cluster.".to_owned(),
                _ => format!("Use a kubeconfig whose user may get the non-resource URL {PATH}."),
            };
            Problem::error("StatusRefused", format!("{url} gives no status: {status}"), remedy)
        }
        Err(error) => {
            let remedy = "Check the kubeconfig and the network, and run `skiff status` on the server.";
            Problem::error("ApiUnreachable", format!("cannot ask the server: {error:#}"), remedy)
        }
    };

    let machine = Machine { name: String::new(), role: MachineRole::Client, data_dir: String::new(), running: false };
    let mut report = Report { api: ApiState { url, reachable }, ..Report::of(machine, now) };
    report.add([problem]);
    report
}

async fn of_process(process: &Process, now: Timestamp) -> Report {
    let running = process.is_running();
    let mut cause = (!running).then(|| problems::not_running(process));
    if let Some(kubeconfig) = process.kubeconfig.as_deref().filter(|_| running) {
        let why = match ask_server(kubeconfig).await {
            Ok(Ok(report)) => return report,
            Ok(Err(status)) => status.message,
            Err(error) => format!("{error:#}"),
        };
        let remedy = format!("It may be starting or joining: see {}.", process.log());
        cause = Some(Problem::error("ApiUnreachable", format!("the server runs, but gives no status: {why}"), remedy));
    }

    let mut report = machine::report(process, running, now);
    report.api.url.clone_from(&process.url);
    // First, because the other problems may follow from it.
    let others = std::mem::take(&mut report.problems);
    report.add(cause.into_iter().chain(others));

    match process.role {
        MachineRole::Agent => add_view_of_agent(&mut report, process).await,
        _ => add_view_of_peers(&mut report, process).await,
    }
    // Otherwise the node's condition has them.
    if running && report.nodes.is_none() {
        let found = Problems::read(&Paths::of(&process.data_dir).run);
        report.add(found.iter().map(|(reason, message)| problems::of_host(&process.name, reason, message)));
    }
    report
}

/// The inner error is the server's refusal.
async fn ask_server(kubeconfig: &Path) -> Result<Result<Report, Status>> {
    // An exec plugin may wait for the user, so it runs outside the time limit.
    admin::login(kubeconfig).await?;
    match in_time(admin::exchange(kubeconfig, Method::GET, PATH, Bytes::new())).await? {
        Ok(bytes) => Ok(Ok(serde_json::from_slice(&bytes).context("unexpected response from the server")?)),
        Err(status) => Ok(Err(status)),
    }
}

/// An agent's certificate lets it list the nodes, but not ask for the status.
async fn add_view_of_agent(report: &mut Report, process: &Process) {
    let (server, nodes) = match list_nodes(process).await {
        Ok(Some(listed)) => listed,
        Ok(None) => {
            let remedy = format!("See {}; `skiff check agent` tries the server and the token.", process.log());
            return report.add([Problem::error(
                "NotJoined",
                format!("the agent has not joined {}", process.url),
                remedy,
            )]);
        }
        Err(error) => {
            let remedy = "Check the network, and run `skiff status` on a server. Pods keep running meanwhile.";
            return report.add([Problem::error("ApiUnreachable", format!("cannot ask a server: {error:#}"), remedy)]);
        }
    };
    report.api = ApiState { url: format!("https://{}", server.authority()), reachable: true };

    // Such an agent runs no kubelet, and its Node still shows the version and the state from before.
    if let Ok(seed) = process.url.parse()
        && let Some(skew) = probe::skew_with(&seed).await
    {
        let message = format!("the agent waits for a server of another version than {}", process.url);
        return report.add([Problem::error("NotJoined", message, format!("Containers keep running, but {skew}."))]);
    }

    report.add(problems::of_registration(&nodes, process));
    let (nodes, found) = problems::of_nodes(&nodes, process);
    report.nodes = Some(nodes);
    report.add(found);
}

/// The first server to answer, and its nodes. `None` if the agent has never joined.
async fn list_nodes(process: &Process) -> Result<Option<(Endpoint, Vec<ObjectRef>)>> {
    let seed = process.url.parse::<ServerUrl>().map_err(|why| anyhow!(why))?;
    let Some(access) = probe::access(&process.data_dir, &seed)? else { return Ok(None) };

    let list = async |remote: RemoteBackend| -> Result<Vec<ObjectRef>> {
        let client = Client::new(std::sync::Arc::new(remote), User::named(admin::USER, &[]), "skiff-status");
        Ok(client.list(&NODE, "", Options::default()).await?.items)
    };
    first_answer(&access, list).await.map(Some)
}

/// A witness serves no API, and neither does a server that is down. The other servers can tell about the cluster.
async fn add_view_of_peers(report: &mut Report, process: &Process) {
    let (server, theirs) = match ask_peers(process).await {
        Ok(answer) => answer,
        Err(error) if process.role == MachineRole::Witness => {
            let remedy = "Check the network, and run `skiff status` on a server.";
            return report.add([Problem::error("ApiUnreachable", format!("cannot ask a server: {error:#}"), remedy)]);
        }
        // It may be the only server, and its own problem is in the report.
        Err(_) => return,
    };
    report.api = ApiState { url: format!("https://{}", server.authority()), reachable: true };

    let of_servers = theirs.datastore.map(|datastore| problems::of_servers(&theirs.servers, datastore));
    let own = format!("server/{}", process.name);
    let of_servers = of_servers.into_iter().flatten().filter(|problem| report.healthy || problem.subject != own);

    // A running witness has told that server its problems, and this report has those of its files already.
    let is_new = |problem: &Problem| match problem.subject.split_once('/') {
        Some(("node", _)) => true,
        Some(("server", _))
            if problem.subject == own && report.problems.iter().any(|it| it.reason == problem.reason) =>
        {
            false
        }
        Some(("server", _)) => problem.reason != "ServerDown",
        _ => false,
    };
    let found: Vec<Problem> = of_servers.chain(theirs.problems.into_iter().filter(is_new)).collect();
    report.add(found);
    report.datastore = theirs.datastore;
    report.servers = theirs.servers;
    report.nodes = theirs.nodes;
}

async fn ask_peers(process: &Process) -> Result<(Endpoint, Report)> {
    let folder = process.data_dir.join("server");
    let peers = cluster::last_known(&folder).into_iter().filter(|peer| !peer.is_witness);
    let urls = peers.filter_map(|peer| format!("https://{}", peer.address).parse::<ServerUrl>().ok());
    let servers = urls.map(|url| Endpoint { host: url.host, port: url.port }).collect();

    let read = |file: &str| {
        let path = folder.join("tls").join(file);
        std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    };
    let identity = Identity { certificate: read("client-admin.crt")?, key: read("client-admin.key")? };
    let access = Access { servers, tls: tls::client_config(&read("server-ca.crt")?, Some(&identity))? };

    let ask = async |remote: RemoteBackend| -> Result<Report> {
        let response = remote.send(admin::USER, http::Request::get(PATH).body(Default::default())?).await?;
        let code = response.status();
        let body = skiff_client::remote::read(response.into_body()).await?;
        anyhow::ensure!(code.is_success(), Status::from_wire(code.as_u16(), &body));
        Ok(serde_json::from_slice(&body)?)
    };
    first_answer(&access, ask).await
}

/// Asks all servers at once, so that those that are down cost no time.
async fn first_answer<T>(access: &Access, ask: impl AsyncFn(RemoteBackend) -> Result<T>) -> Result<(Endpoint, T)> {
    anyhow::ensure!(!access.servers.is_empty(), "no server is known yet");
    let ask = &ask;
    let attempts = access.servers.iter().map(|server| {
        Box::pin(async move {
            let remote = RemoteBackend::new(server.clone(), [(admin::USER.to_owned(), access.tls.clone())]);
            in_time(ask(remote)).await.map(|answer| (server.clone(), answer))
        })
    });
    Ok(select_ok(attempts).await?.0)
}

pub async fn in_time<T>(asking: impl Future<Output = Result<T>>) -> Result<T> {
    let answer = tokio::time::timeout(TIMEOUT, asking).await;
    answer.map_err(|_| anyhow!("no response within {} s", TIMEOUT.as_secs()))?
}
