//! Fetches the cluster's certificate authorities and network configuration before a joining server opens its store.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::{Member, SERVER, peer_discovery, version};
use crate::join::ClusterNetwork;
use crate::join::agent::{JoinError, SKEW_RETRY, ask_as, saved_password};
use crate::settings::MemberSettings;
use crate::{datastore, encryption, founding};
use skiff_base::fs;
use skiff_client::remote::Endpoint;
use skiff_security::join::JoinToken;
use skiff_security::pki::Pki;
use skiff_settings::NetworkConfig;
use skiff_transport::Route;

const RETRY: Duration = Duration::from_secs(3);

/// Response to a server that joins with the token.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinServerResponse {
    pub files: BTreeMap<String, String>,
    pub network: ClusterNetwork,
    pub members: Vec<Member>,
    /// The key file of encryption at rest; empty if the server has none.
    #[serde(default)]
    pub keys: String,
    /// The agent token, if it differs from the server token.
    #[serde(default)]
    pub agent_token: String,
}

/// Request of a server that joins with the token.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinServerRequest {
    pub name: String,
    pub version: String,
    /// What its data directory has from a time as an agent, or empty. `None` if it will run no node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_password: Option<String>,
}

/// The part of the response that is kept in `joined.json`.
#[derive(Debug, Serialize, Deserialize)]
struct JoinedCluster {
    network: ClusterNetwork,
    members: Vec<Member>,
}

/// The cluster's networks, and the known servers.
pub struct Prepared {
    pub network: NetworkConfig,
    /// This server joined, or will join, an existing cluster.
    pub joins: bool,
    pub members: Vec<Member>,
}

/// Fetches certificates and networks from `--server`, unless a previous start has.
pub async fn prepare(config: MemberSettings) -> Result<Prepared> {
    let folder = config.data_dir.join("server");
    let file = folder.join("joined.json");
    let mut members = peer_discovery::last_known(&folder);
    let joined = match fs::read_if_exists(&file)? {
        Some(text) => serde_json::from_str::<JoinedCluster>(&text).context("joined.json is damaged")?,
        None if config.server.is_none() => {
            // A founder that has lost its store still has the CAs, so agents would obey an empty cluster of its own.
            founding::refuse_lost_store(&config)?;
            let joins = !config.has_state_in_etcd && !datastore::has_embedded(&folder) && !members.is_empty();
            if joins {
                tracing::warn!(
                    "the store is missing, so this server joins the servers that it knew; to found a new cluster instead, \
                     move {} away",
                    folder.display()
                );
            }
            return Ok(Prepared { network: config.network, joins, members });
        }
        None => {
            if datastore::has_embedded(&folder) {
                // A founding member. It may use --server to find the others after they moved.
                return Ok(Prepared { network: config.network, joins: false, members });
            }
            let joined = fetch(&config, &folder).await?;
            fs::write_atomic(&file, &serde_json::to_vec(&joined)?, 0o600)?;
            joined
        }
    };
    let mut network: NetworkConfig = joined.network.into();
    // The flag may change it, if it is set on every server.
    network.choose_backend(config.backend);
    if network != config.network {
        tracing::info!("using the networks of the cluster instead of those in this server's configuration");
    }
    let told = joined.members.into_iter().filter(|it| members.iter().all(|known| known.id != it.id));
    members.extend(told.collect::<Vec<_>>());
    Ok(Prepared { network, joins: true, members })
}

async fn fetch(config: &MemberSettings, folder: &Path) -> Result<JoinedCluster> {
    let server = config.server.as_ref().context("--server is required to join a cluster")?;
    let token = config.token.as_ref().map(|token| JoinToken::parse(&token.0));
    let token = token.context("--token or --token-file is required: `skiff token` prints the token on a server")?;
    let endpoint = Endpoint { host: server.host.clone(), port: server.port };
    let own = JoinServerRequest {
        name: config.name.clone(),
        version: skiff_base::version::VERSION.to_owned(),
        node_password: if config.runs_node {
            Some(saved_password(&config.data_dir)?.unwrap_or_default())
        } else {
            None
        },
    };
    let body = serde_json::to_vec(&own)?;
    fs::private_dir(folder)?;
    let trusted = folder.join("joined-ca.crt");
    loop {
        match ask_as((Some(&token), None), &endpoint, Route::Direct, &trusted, SERVER, body.clone().into()).await {
            Ok(answer) => {
                let given: JoinServerResponse =
                    serde_json::from_slice(&answer).context("unexpected response from the server")?;
                // An older cluster would add this server, which then refuses all its messages.
                if let Some(skew) = version::skew_with_all(&given.members) {
                    tracing::error!("cannot join the cluster yet: {skew}");
                    tokio::time::sleep(SKEW_RETRY).await;
                    continue;
                }
                // Before the keys are stored: a later start without --server would found a cluster with them.
                if config.runs_node {
                    (config.check_network)(&given.network.clone().into())?;
                }
                Pki::adopt(&folder.join("tls"), &given.files)?;
                if !given.keys.is_empty() {
                    fs::write_atomic(&folder.join(encryption::FILE), given.keys.as_bytes(), 0o600)?;
                }
                if !given.agent_token.is_empty() {
                    fs::write_atomic(&folder.join("agent-token"), given.agent_token.as_bytes(), 0o600)?;
                }
                return Ok(JoinedCluster { network: given.network, members: given.members });
            }
            Err(JoinError::Final(error)) => return Err(error),
            Err(JoinError::Unreachable(status)) => {
                tracing::warn!(%status, "cannot join the cluster yet; retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}
