//! The third stage: creates the objects that every cluster has, or waits for the leader to.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use super::Server;
use crate::cmd::bootstrap;
use crate::cmd::endpoint_reconciler::EndpointReconciler;
use skiff_apiserver::Api;
use skiff_apiserver::post_start_hooks::Step;
use skiff_base::service::Scope;
use skiff_client::Client;
use skiff_object::Status;
use skiff_store::{Health, Role, Store};

/// How long a start waits for a leader of an external datastore. Afterwards the node starts without one.
const LEADERLESS_MAX: Duration = Duration::from_secs(15);
/// Retry interval for bootstrap objects.
const WRITE_RETRY: Duration = Duration::from_secs(1);

/// Returns without the objects if there is no leader, so that the node can start.
pub async fn ensure(server: &Server) -> Result<()> {
    let Server { config, api, pki, peer_client, client, http, .. } = server;
    let store = &api.store;
    let bootstrap_config = bootstrap::BootstrapConfig {
        servers: vec![config.advertise_address],
        unready_servers: Vec::new(),
        port: config.port,
        service_ip: config.network.api_service_ip(),
        service_cidrs: config.network.service_cidrs.clone(),
        client_ca_pem: pki.client_ca.anchors_pem(),
        request_header_ca_pem: pki.request_header_ca.anchors_pem(),
        today: api.now().to_string().split('T').next().unwrap_or_default().to_owned(),
    };

    let mut is_bootstrapped = false;
    while !is_bootstrapped && is_elected(store).await {
        match bootstrap::ensure(client, &bootstrap_config).await {
            Ok(()) => is_bootstrapped = true,
            Err(error) if is_transient(&error) => {
                tracing::warn!("cannot create the bootstrap objects yet: {error:#}; retrying");
                tokio::time::sleep(WRITE_RETRY).await;
            }
            Err(error) => return Err(error.context("cannot create the bootstrap objects")),
        }
    }
    match is_bootstrapped || bootstrap::is_complete(&api.state(), &bootstrap_config) {
        true => api.started.reached(Step::Bootstrap),
        false => bootstrap_in_background(http, api.clone(), client.clone(), bootstrap_config.clone()),
    }

    EndpointReconciler {
        store: store.clone(),
        peer_client: peer_client.clone(),
        client: client.clone(),
        config: bootstrap_config,
    }
    .start(http);
    Ok(())
}

/// Waits until the leader has created the bootstrap objects; creates them if this server becomes the leader.
fn bootstrap_in_background(scope: &Scope, api: Arc<Api>, client: Client, bootstrap_config: bootstrap::BootstrapConfig) {
    scope.supervise_with("bootstrap", (api, client, bootstrap_config), |(api, client, config)| {
        Box::pin(async {
            while !bootstrap::is_complete(&api.state(), config) {
                tokio::time::sleep(WRITE_RETRY).await;
                if api.store.leads()
                    && let Err(error) = bootstrap::ensure(client, config).await
                {
                    tracing::warn!("cannot create the bootstrap objects yet: {error:#}; retrying");
                }
            }
            api.started.reached(Step::Bootstrap);
        })
    });
}

/// Waits for a leader. Returns whether it is this server.
async fn is_elected(store: &Store) -> bool {
    let mut role = store.role();
    let mut health = store.health();
    let settled = role.wait_for(|role| !matches!(role, Role::Follower { leader: None, .. }));
    tokio::select! {
        settled = settled => return settled.is_ok_and(|role| matches!(*role, Role::Leader { .. })),
        // A store that cannot write never becomes the leader, but it can serve reads.
        _ = health.wait_for(|health| *health != Health::Good) => (),
        () = store.until_quorum_is(false) => (),
        () = tokio::time::sleep(LEADERLESS_MAX) => tracing::warn!("no leader: a majority of the voting servers has to be running"),
    }
    false
}

/// Whether a write failed for a reason that may pass, such as a change of the leader.
fn is_transient(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Status>().is_some_and(|status| status.code() >= 500)
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;
    use skiff_object::Reason;

    #[test]
    fn startup_continues_after_losing_leadership() {
        let failed = |reason| {
            let written: Result<(), Status> = Err(Status::new(reason, "no"));
            is_transient(&written.with_context(|| "cannot write ClusterRole admin").unwrap_err())
        };
        assert!(failed(Reason::ServiceUnavailable) && failed(Reason::Timeout) && failed(Reason::Other(507)));
        assert!(!failed(Reason::Forbidden) && !failed(Reason::Invalid));
    }
}
