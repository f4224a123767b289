//! Names the traffic that an older version passes and this one does not.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use super::Finding;
use super::running::{ask, kubeconfig_of, nodes};
use skiff_base::error::ErrorChain;
use skiff_base::names::shortened;
use skiff_base::service::Scope;
use skiff_base::version::Release;
use skiff_config::{NodeConfig, ServerConfig};
use skiff_network::boundary::strangers::{self, Strangers};
use skiff_network::overlay::exposure;
use skiff_settings::{Backend, NetworkConfig};
use skiff_status::Process;

const MACHINES_NAMED_MAX: usize = 20;

/// Finds nothing unless an older version runs on this machine.
pub async fn of_strangers(data_dir: &Path, node: &NodeConfig, network: &NetworkConfig) -> Vec<Finding> {
    let running = Process::read(data_dir).ok().flatten().filter(Process::is_running);
    if network.backend == Backend::None || !running.is_some_and(|process| is_older(&process.version)) {
        return Vec::new();
    }

    let network = network.clone();
    let node = node.clone();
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
    let nodes = ask(&kubeconfig, nodes).await.ok()?;
    let public = nodes.iter().filter_map(exposure::public_endpoint).collect();
    let addresses = named(&public).filter(|_| nodes.len() > 1)?;

    let text = format!(
        "this version sends no unencrypted pod traffic from or to the nodes with the public addresses {addresses}: {}",
        exposure::REMEDY
    );
    let is_upgrade = nodes.iter().any(|node| is_older(&node.status.node_info.kubelet_version));
    Some(if is_upgrade { Finding::Error(text) } else { Finding::Warning(text) })
}

fn is_older(version: &str) -> bool {
    Release::of(version).is_some_and(|release| release < Release::CURRENT)
}

fn named(machines: &BTreeSet<IpAddr>) -> Option<String> {
    (!machines.is_empty()).then(|| shortened(machines, MACHINES_NAMED_MAX))
}
