//! Tells the controller of Plans which servers are down. Runs on the leader, and only while a Plan exists.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use skiff_base::service::Scope;
use skiff_client::Cache;
use skiff_cluster::cluster::{AWAY_MS, MemberView, PeerClient};
use skiff_controllers::runtime::Servers;
use skiff_upgrade::PLAN;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub fn follow(scope: &Scope, cache: Arc<Cache>, peer_client: PeerClient) -> watch::Receiver<Servers> {
    let (sender, servers) = watch::channel(Servers::Unknown);
    scope.supervise_with("server liveness", (cache, peer_client, sender), |(cache, peer_client, sender)| {
        Box::pin(run(cache, peer_client, sender))
    });
    servers
}

async fn run(cache: &Cache, peer_client: &PeerClient, sender: &watch::Sender<Servers>) {
    let prefix = PLAN.resource().prefix();
    let mut plans = cache.subscribe(&[&PLAN]);
    loop {
        if cache.snapshot().range(&prefix).next().is_none() {
            sender.send_replace(Servers::Unknown);
            plans.next().await;
            continue;
        }
        sender.send_replace(peer_client.directory().views().await.map_or(Servers::Unknown, servers));
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn servers(views: Vec<MemberView>) -> Servers {
    let is_up = |view: &MemberView| !view.is_restoring && view.heard_ago_ms.is_some_and(|ms| ms < AWAY_MS);
    let down = views.into_iter().filter(|view| view.is_voter && !is_up(view));
    let names: Vec<String> = down.map(|view| view.member.name).collect();
    if names.is_empty() { Servers::Up } else { Servers::Down(names) }
}
