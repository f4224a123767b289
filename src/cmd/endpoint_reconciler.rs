//! Keeps the endpoints of the `kubernetes` service equal to the addresses of all servers. Runs on the leader.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::bootstrap::{self, BootstrapConfig};
use skiff_base::service::Scope;
use skiff_client::Client;
use skiff_cluster::cluster::PeerClient;
use skiff_store::Store;

/// How often the addresses of several servers are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

pub struct EndpointReconciler {
    pub store: Store,
    pub peer_client: PeerClient,
    pub client: Client,
    pub config: BootstrapConfig,
}

impl EndpointReconciler {
    pub fn start(self, scope: &Scope) {
        scope.supervise_with("kubernetes endpoints", self, |reconciler| Box::pin(reconciler.run()));
    }

    async fn run(&self) {
        let (mut role, mut members) = (self.store.role(), self.store.members());
        let mut own = self.peer_client.watch_own();
        loop {
            role.borrow_and_update();
            let is_alone = members.borrow_and_update().voters.len() < 2;
            if self.store.leads() {
                let config = BootstrapConfig { servers: self.servers(), ..self.config.clone() };
                if let Err(error) = bootstrap::ensure_servers(&self.client, &config).await {
                    tracing::warn!(error = %format!("{error:#}"), "cannot update the endpoints of the kubernetes service");
                }
            }
            let next_check = async {
                match is_alone {
                    true => std::future::pending().await,
                    false => tokio::time::sleep(CHECK_INTERVAL).await,
                }
            };
            let gone = tokio::select! {
                changed = role.changed() => changed.is_err(),
                changed = members.changed() => changed.is_err(),
                changed = own.changed() => changed.is_err(),
                () = next_check => false,
            };
            if gone {
                return;
            }
        }
    }

    /// Addresses without duplicates, this server's first.
    fn servers(&self) -> Vec<IpAddr> {
        let members = self.store.members().borrow().clone();
        let stored = self.peer_client.directory().all_stored();
        let others = stored
            .iter()
            .filter(|it| members.is_voter(it.number()) && !it.is_witness && it.number() != self.store.id())
            .filter_map(|it| it.address.parse().ok());
        let own = self.peer_client.own().and_then(|own| own.address.parse().ok()).map(|own: SocketAddr| own.ip());
        let mut others: Vec<IpAddr> = others.map(|address: SocketAddr| address.ip()).collect();
        others.sort_unstable();
        others.dedup();
        own.into_iter().chain(others.into_iter().filter(|ip| Some(*ip) != own)).collect()
    }
}
