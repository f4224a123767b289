//! The CNI plugin: this binary, run by containerd under another name.
//!
//! Each call is a process. It reads the configuration from standard input and the command from the environment, sets up
//! a veth pair, and prints the result. It does not use the API server, so pods can stop during an upgrade. Only ADD
//! waits for the kubelet's process, which applies the pod's network policies.

pub mod config;
pub mod install;
mod ipam;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ipnet::IpNet;

use self::config::{Bandwidth, Env, Failure, Network, Request};
pub(crate) use self::ipam::{Allocations, PROBE_PREFIX, allocations};
use self::ipam::{Ipam, Lease};
use super::netlink::{self, Links, here};
use super::policy::gate::{self, StartingPod};
use skiff_base::error::ErrorChain;

/// The name under which the binary is this plugin.
pub(crate) const PLUGIN: &str = "skiff-cni";
/// containerd brings up `lo` through a plugin of this name.
const LOOPBACK: &str = "loopback";
/// Maximum size of the configuration.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// How a sandbox is connected to the bridge.
#[derive(Default)]
pub(crate) struct Attachment {
    /// These are the names of the node's ends of its veth pairs.
    pub ports: BTreeSet<String>,
    pub ips: Vec<IpAddr>,
}

/// Runs the plugin if the program was started as one, by its name in `argv[0]`.
pub fn run_if_named(argv0: &str) -> Option<ExitCode> {
    let name = argv0.rsplit('/').next().unwrap_or_default();
    [PLUGIN, LOOPBACK].contains(&name).then(run)
}

fn run() -> ExitCode {
    let (answer, code) = match answer() {
        Ok(answer) => (answer, ExitCode::SUCCESS),
        Err(failure) => (serde_json::to_value(failure).unwrap_or_default(), ExitCode::FAILURE),
    };
    if !answer.is_null() {
        println!("{answer}");
    }
    code
}

fn answer() -> Result<serde_json::Value, Failure> {
    let env = Env::read(|name| std::env::var(name).ok())?;
    if env.command == "VERSION" {
        return Ok(serde_json::json!({
            "cniVersion": config::CNI_VERSION, "supportedVersions": config::SUPPORTED_VERSIONS,
        }));
    }
    let mut input = Vec::new();
    let read = std::io::stdin().take(CONFIG_BYTES_MAX).read_to_end(&mut input);
    read.map_err(|error| Failure::io(format!("cannot read the configuration: {error}")))?;
    let request: Request =
        serde_json::from_slice(&input).map_err(|error| Failure::bad_config(format!("bad configuration: {error}")))?;
    if !config::SUPPORTED_VERSIONS.contains(&request.cni_version.as_str()) {
        return Err(Failure::bad_version(&request.cni_version));
    }
    if request.plugin == LOOPBACK {
        return loopback(&request, &env);
    }
    let network =
        request.network.as_ref().ok_or_else(|| Failure::bad_config("bridge, subnets, stateDir or mtu is missing"))?;
    match env.command.as_str() {
        "ADD" => add(&request, &env, network),
        "DEL" => delete(&env, network),
        "CHECK" => check(&env, network),
        other => Err(Failure::bad_env(&format!("CNI_COMMAND {other:?} is not ADD, DEL, CHECK or VERSION"))),
    }
}

fn loopback(request: &Request, env: &Env) -> Result<serde_json::Value, Failure> {
    if env.command != "ADD" {
        return Ok(serde_json::Value::Null);
    }
    let up = |links: Links| async move {
        let index = links.index("lo").await?;
        links.up(index.unwrap_or(1), "lo").await
    };
    netlink::in_namespace(&env.netns, up).map_err(io)?;
    Ok(serde_json::json!({
        "cniVersion": request.cni_version,
        "interfaces": [{ "name": "lo", "sandbox": env.netns }],
        "ips": [{ "address": "127.0.0.1/8", "interface": 0 }],
    }))
}

fn add(request: &Request, env: &Env, network: &Network) -> Result<serde_json::Value, Failure> {
    let addresses = allocate(env, network, &request.previous_ips())?;
    // The runtime must send DEL after a failed ADD, which cleans up.
    if let (Some(socket), Some(uid)) = (&network.policy_socket, &env.pod_uid) {
        let namespace = std::env::var("CNI_ARGS").ok().and_then(|all| config::argument(&all, "K8S_POD_NAMESPACE="));
        let pod = StartingPod {
            uid: uid.clone(),
            namespace: namespace.unwrap_or_default(),
            ips: addresses.iter().map(IpNet::addr).collect(),
        };
        gate::wait(socket, &pod).map_err(Failure::io)?;
    }
    connect(env, network, &addresses).map_err(io)?;
    limit(env, network, request.bandwidth()).map_err(io)?;
    Ok(config::added(&request.cni_version, env, &addresses, &host_link(env)))
}

pub(crate) fn allocate(env: &Env, network: &Network, previous: &[IpAddr]) -> Result<Vec<IpNet>, Failure> {
    let ipam = Ipam::open(&network.state_dir).map_err(io)?;
    let owner = owner(env);
    let mut addresses = Vec::with_capacity(network.subnets.len());
    for subnet in &network.subnets {
        for address in previous {
            ipam.prefer(&owner, *subnet, *address).map_err(io)?;
        }
        let address = ipam.allocate(&owner, *subnet).map_err(io)?;
        addresses.push(IpNet::new_assert(address, subnet.prefix_len()));
    }
    Ok(addresses)
}

pub(crate) fn connect(env: &Env, network: &Network, addresses: &[IpNet]) -> Result<(), netlink::NetlinkError> {
    let (host, peer) = (host_link(env), peer_link(env));
    here(|links| async move {
        let bridge = ensure_bridge(&links, network).await?;
        links.attach_pair(&host, &peer, &env.netns, bridge, network.mtu).await
    })?;
    let peer = peer_link(env);
    netlink::in_namespace(&env.netns, |links| async move { links.configure(&peer, &env.ifname, addresses).await })
}

/// Limits the node's end of the pair, which the pod cannot reconfigure. What that end sends is the pod's ingress.
fn limit(env: &Env, network: &Network, bandwidth: Bandwidth) -> Result<(), netlink::NetlinkError> {
    if bandwidth.ingress.is_none() && bandwidth.egress.is_none() {
        return Ok(());
    }
    here(|links| async move {
        let host = host_link(env);
        if let Some(rate) = bandwidth.ingress {
            links.limit_sending(&host, rate).await?;
        }
        match bandwidth.egress {
            Some(rate) => links.limit_receiving(&host, &egress_link(env), network.mtu, rate).await,
            None => Ok(()),
        }
    })
}

/// The links that may limit the egress of the node's pods. Unlike a veth pair, they outlast a pod that is killed.
pub fn egress_links(state_dir: &Path) -> std::io::Result<Vec<String>> {
    let name = |container_id: String| {
        let ifname = "eth0".to_owned();
        egress_link(&Env { command: String::new(), container_id, netns: PathBuf::new(), ifname, pod_uid: None })
    };
    Ok(allocations(state_dir)?.into_keys().map(name).collect())
}

/// Lists the sandboxes that have addresses. The ports of a sandbox that waits at the policy gate do not exist yet.
pub(crate) fn attachments(state_dir: &Path) -> std::io::Result<Vec<Attachment>> {
    let mut by_sandbox: BTreeMap<String, Attachment> = BTreeMap::new();
    for Lease { sandbox, ifname, address } in ipam::leases(state_dir)? {
        let attachment = by_sandbox.entry(sandbox.clone()).or_default();
        let env = Env { command: String::new(), container_id: sandbox, netns: PathBuf::new(), ifname, pod_uid: None };
        attachment.ports.insert(host_link(&env));
        attachment.ips.push(address);
    }
    Ok(by_sandbox.into_values().collect())
}

/// Ensures that the node's bridge exists and has the gateway addresses.
pub(crate) async fn ensure_bridge(links: &Links, network: &Network) -> Result<u32, netlink::NetlinkError> {
    let bridge = links.ensure_bridge(&network.bridge, network.mtu).await?;
    for subnet in &network.subnets {
        links.add_address(bridge, IpNet::new_assert(config::gateway(subnet), subnet.prefix_len())).await?;
    }
    Ok(bridge)
}

pub(crate) fn delete(env: &Env, network: &Network) -> Result<serde_json::Value, Failure> {
    let removed = here(|links| async move {
        links.remove(&host_link(env)).await?;
        links.remove(&egress_link(env)).await
    });
    removed.map_err(io)?;
    let ipam = Ipam::open(&network.state_dir).map_err(io)?;
    ipam.release(&owner(env)).map_err(io)?;
    Ok(serde_json::Value::Null)
}

fn check(env: &Env, _network: &Network) -> Result<serde_json::Value, Failure> {
    let name = env.ifname.clone();
    let found = netlink::in_namespace(&env.netns, |links| async move { links.index(&name).await }).map_err(io)?;
    found.map(|_| serde_json::Value::Null).ok_or_else(|| Failure::io(format!("the pod has no link {}", env.ifname)))
}

fn owner(env: &Env) -> String {
    format!("{} {}", env.container_id, env.ifname)
}

/// Names of the veth pair, stable for a container.
fn host_link(env: &Env) -> String {
    format!("veth{}", tag(env))
}

fn peer_link(env: &Env) -> String {
    format!("peer{}", tag(env))
}

/// Begins like the pod's link, so that whatever ignores those ignores it too.
fn egress_link(env: &Env) -> String {
    format!("{}e", host_link(env))
}

fn tag(env: &Env) -> String {
    use sha2::Digest;
    let digest = sha2::Sha256::digest(owner(env));
    skiff_base::hex::hex(&digest[..5])
}

fn io(error: impl std::error::Error + 'static) -> Failure {
    Failure::io(ErrorChain(&error).to_string())
}
