//! Names the traffic that an older version passes and this one does not.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use anyhow::Result;

use super::Finding;
use super::policies::{ANSWER_LIMIT, client, kubeconfig_of};
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_base::version::Release;
use skiff_client::ObjectView;
use skiff_config::{NodeConfig, ServerConfig};
use skiff_network::boundary::strangers::{self, Strangers};
use skiff_network::overlay::exposure;
use skiff_object::Options;
use skiff_object::kind::NODE;
use skiff_object::view::Node;
use skiff_settings::{Backend, NetworkConfig};
use skiff_status::Process;

const MACHINES_NAMED_MAX: usize = 20;

/// Finds nothing unless an older version runs on this machine.
pub async fn of_strangers(data_dir: &Path, node: &NodeConfig, network: &NetworkConfig) -> Vec<Finding> {
    let running = Process::read(data_dir).ok().flatten().filter(Process::is_running);
    if network.backend == Backend::None || !running.is_some_and(|process| is_older(&process.version)) {
        return Vec::new();
    }

    let (network, node) = (network.clone(), node.clone());
    let finding = Scope::blocking(move || strangers::find(&network, &node.ips, &node.admitted_networks));
    let Strangers { visitors, routed } = match finding.await {
        Ok(strangers) => strangers,
        Err(error) => {
            let cause = ErrorChain(&error);
            return vec![Finding::Warning(format!(
                "cannot tell who reaches pods from outside of the cluster: {cause}"
            ))];
        }
    };

    let mut findings = vec![match named(&visitors) {
        Some(machines) => Finding::Warning(format!(
            "these machines connect to pods or cluster IPs, and will reach only published ports: {machines}; to keep \
             their access, add them to --admitted-networks"
        )),
        None => Finding::Ok("no machine outside of the cluster has just connected to a pod or a cluster IP".into()),
    }];
    findings.extend(named(&routed).map(|machines| {
        Finding::Warning(format!(
            "this node routes for {machines}; to keep that after its next boot, add them to --admitted-networks, or put \
             net.ipv4.ip_forward=1 into /etc/sysctl.d"
        ))
    }));
    findings
}

/// An error if the upgrade would disconnect pods.
pub async fn of_public_nodes(config: &ServerConfig) -> Option<Finding> {
    let kubeconfig = kubeconfig_of(config).filter(|_| config.network.needs_private_addresses)?;
    // The other checks report a server that does not answer.
    let nodes = tokio::time::timeout(ANSWER_LIMIT, nodes(&kubeconfig)).await.ok()?.ok()?;
    let public = nodes.iter().filter_map(exposure::public_endpoint).collect();
    let addresses = named(&public).filter(|_| nodes.len() > 1)?;

    let text = format!(
        "this version sends no unencrypted pod traffic from or to the nodes with the public addresses {addresses}: {}",
        exposure::REMEDY
    );
    let is_upgrade = nodes.iter().any(|node| is_older(&node.status.node_info.kubelet_version));
    Some(if is_upgrade { Finding::Error(text) } else { Finding::Warning(text) })
}

async fn nodes(kubeconfig: &Path) -> Result<Vec<ObjectView<Node>>> {
    let nodes = client(kubeconfig).await?.list(&NODE, "", Options::default()).await?.items;
    Ok(nodes.iter().filter_map(ObjectView::new).collect())
}

fn is_older(version: &str) -> bool {
    Release::of(version).is_some_and(|release| release < Release::CURRENT)
}

fn named(machines: &BTreeSet<IpAddr>) -> Option<String> {
    let names = Vec::from_iter(machines.iter().take(MACHINES_NAMED_MAX).map(IpAddr::to_string)).join(", ");
    let more = if machines.len() > MACHINES_NAMED_MAX { " and more" } else { "" };
    (!machines.is_empty()).then(|| names + more)
}
