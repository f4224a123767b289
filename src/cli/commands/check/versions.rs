//! Stops an upgrade that would cut this machine off from its cluster, or other machines from this server.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use http::Method;

use super::Finding;
use super::running::{ask, kubeconfig_of, nodes};
use skiff_admin as admin;
use skiff_base::names::shortened;
use skiff_base::version::{Release, Skew};
use skiff_client::Client;
use skiff_cluster::cluster::{MEMBERS, MemberView};
use skiff_cluster::join::agent::probe;
use skiff_config::ServerConfig;
use skiff_config::values::ServerUrl;

const MACHINES_NAMED_MAX: usize = 10;

/// For an agent or a witness, which follows the servers.
pub async fn of_follower(server: &ServerUrl) -> Option<Finding> {
    Some(refusal(&format!("the server at {}", server.host), probe::skew_with(server).await?))
}

/// Finds nothing for a server that does not run, or that runs this release already.
pub async fn of_server(config: &ServerConfig) -> Option<Finding> {
    if config.witness {
        return of_follower(config.server.as_ref()?).await;
    }
    let kubeconfig = kubeconfig_of(config)?;
    // The other checks report a server that does not answer.
    let mut versions = ask(&kubeconfig, async |client| read(client, &kubeconfig).await).await.ok()?;
    if versions.remove(&config.node.name).and_then(|own| Release::of(&own)) == Some(Release::CURRENT) {
        return None;
    }

    versions.retain(|_, version| Skew::with_version(version).is_some());
    let skew = versions.values().find_map(|version| Skew::with_version(version))?;
    Some(refusal(&shortened(versions.keys(), MACHINES_NAMED_MAX), skew))
}

fn refusal(others: &str, skew: Skew) -> Finding {
    Finding::Error(format!(
        "this version would be cut off from {others}, because {skew}. To upgrade them together, set \
         SKIFF_INSTALL_SKIP_CHECK=true"
    ))
}

/// Returns the versions of all nodes and members, by name.
async fn read(client: &Client, kubeconfig: &Path) -> Result<BTreeMap<String, String>> {
    let nodes = nodes(client).await?;
    let of_nodes = nodes.iter().map(|node| (node.name().to_owned(), node.status.node_info.kubelet_version.clone()));

    // The first release has no members.
    let answer = admin::exchange(kubeconfig, Method::GET, MEMBERS, Default::default()).await?;
    let members: Vec<MemberView> = answer.map_or(Ok(Vec::new()), |body| serde_json::from_slice(&body))?;
    Ok(of_nodes.chain(members.into_iter().map(|view| (view.member.name, view.member.version))).collect())
}
