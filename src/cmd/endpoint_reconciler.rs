//! Keeps the endpoints of the `kubernetes` service equal to the servers. Runs on the leader.
//!
//! A server that is down stays in the EndpointSlice as not ready: pods are no longer sent to it, and agents still know
//! it when it is the only one that returns. While nothing differs, a check reads only this process's memory.

mod liveness;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use self::liveness::{Liveness, Verdict};
use super::bootstrap::{self, BootstrapConfig};
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_client::Client;
use skiff_cluster::cluster::{Member, PeerClient};
use skiff_object::kind::{ENDPOINT_SLICE, NODE};
use skiff_object::view::EndpointSlice;
use skiff_object::{Key, Revision};
use skiff_store::{Role, State, Store};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A single server only has to notice objects that were edited or deleted.
const CHECK_INTERVAL_ALONE: Duration = Duration::from_secs(10);

static OUTDATED: Fault = Fault::warning(
    "ApiEndpointsOutdated",
    "the Service `kubernetes` or another of the server's own objects cannot be updated",
    "Look for a webhook or a policy that refuses the write. The server's log has the error.",
)
.after_secs(60);

pub struct EndpointReconciler {
    pub store: Store,
    pub peer_client: PeerClient,
    pub client: Client,
    pub config: BootstrapConfig,
}

/// All that decides what is to be written.
#[derive(PartialEq)]
struct Inputs {
    /// This server is the first.
    ready: Vec<IpAddr>,
    unready: Vec<IpAddr>,
    /// Of the stored objects; `None` if one is missing.
    revisions: Option<Vec<Revision>>,
}

impl EndpointReconciler {
    pub fn start(self, scope: &Scope) {
        scope.supervise_with("kubernetes endpoints", self, |reconciler| Box::pin(reconciler.run()));
    }

    async fn run(&self) {
        let mut role = self.store.role();
        while role.wait_for(|role| matches!(role, Role::Leader { .. })).await.is_ok() {
            tokio::select! {
                () = self.lead() => return,
                Ok(()) = role.changed() => (),
            }
        }
    }

    /// Returns when the store has stopped.
    async fn lead(&self) {
        let mut members = self.store.members();
        let mut own = self.peer_client.watch_own();
        let keys = bootstrap::maintained_keys(&self.config);
        let mut liveness = Liveness::default();
        let mut settled = None;
        let mut is_failing = false;
        let _fault = OUTDATED.clear_on_drop();

        while let Some(status) = self.store.status().await {
            liveness.check(status);
            let inputs = self.inputs(&liveness, &keys);
            if inputs.revisions.is_none() || settled.as_ref() != Some(&inputs) {
                let result = self.write(&inputs).await;
                if !is_failing && let Err(error) = &result {
                    tracing::warn!("{error:#}; retrying");
                }
                is_failing = result.is_err();
                OUTDATED.set("", is_failing.then_some(""));
                settled = result.is_ok().then_some(inputs);
            }

            let interval = if self.store.is_alone() { CHECK_INTERVAL_ALONE } else { CHECK_INTERVAL };
            tokio::select! {
                Ok(()) = members.changed() => (),
                Ok(()) = own.changed() => (),
                () = tokio::time::sleep(interval) => (),
            }
        }
    }

    async fn write(&self, inputs: &Inputs) -> anyhow::Result<()> {
        let config = BootstrapConfig {
            servers: inputs.ready.clone(),
            unready_servers: inputs.unready.clone(),
            ..self.config.clone()
        };
        bootstrap::maintain(&self.client, &config).await
    }

    fn inputs(&self, liveness: &Liveness, keys: &[Key]) -> Inputs {
        let state = self.store.state();
        let listed = listed_readiness(&state);
        let own = self.peer_client.own().as_ref().and_then(ip_of);
        let mut others = self.peer_client.directory().all_stored();
        others.retain(|member| !member.is_witness && member.number() != self.store.id());

        let mut ready = BTreeSet::new();
        let mut unready = BTreeSet::new();
        for member in &others {
            let Some(ip) = ip_of(member).filter(|ip| Some(*ip) != own) else { continue };
            let is_retired = !member.is_agentless && state.get(&NODE.key("", &member.name)).is_none();
            match liveness.verdict(member.number()) {
                Some(Verdict::Up) => ready.insert(ip),
                Some(Verdict::Undecided) if listed.get(&ip) == Some(&true) => ready.insert(ip),
                Some(Verdict::Undecided | Verdict::Down) => unready.insert(ip),
                // With etcd, a server votes only while it holds its lease.
                None if self.store.is_external() && listed.contains_key(&ip) && !is_retired => unready.insert(ip),
                None => continue,
            };
        }

        Inputs {
            unready: unready.difference(&ready).copied().collect(),
            ready: own.into_iter().chain(ready).collect(),
            revisions: keys.iter().map(|key| Some(state.get(key)?.revision())).collect(),
        }
    }
}

fn ip_of(member: &Member) -> Option<IpAddr> {
    member.address.parse().ok().map(|address: SocketAddr| address.ip())
}

/// The servers in the stored EndpointSlice, and whether each is ready there.
fn listed_readiness(state: &State) -> BTreeMap<IpAddr, bool> {
    let Some(slice) = state.get(&ENDPOINT_SLICE.key("default", "kubernetes")) else { return BTreeMap::new() };
    let slice = slice.view::<EndpointSlice>();
    let listed = slice.endpoints.iter().filter_map(|endpoint| {
        Some((endpoint.addresses.first()?.parse().ok()?, endpoint.conditions.ready.unwrap_or(true)))
    });
    listed.collect()
}
