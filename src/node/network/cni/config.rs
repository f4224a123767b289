//! Requests and results of the CNI plugin (CNI specification 1.0.0).

use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize};

use skiff_object::view::PREVIOUS_IPS_ANNOTATION;

/// The newest supported specification version. A result has the version of its request.
pub(crate) const CNI_VERSION: &str = "1.0.0";
pub(crate) const SUPPORTED_VERSIONS: &[&str] = &["0.3.0", "0.3.1", "0.4.0", "1.0.0"];

/// The plugin's own part of the network configuration, written by [`super::install`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Network {
    pub bridge: String,
    /// The node's pod CIDRs, at most one per family. Configurations of older versions have a single `subnet`.
    #[serde(alias = "subnet", deserialize_with = "one_or_several")]
    pub subnets: Vec<IpNet>,
    /// Directory of the address allocations.
    pub state_dir: PathBuf,
    pub mtu: u32,
    /// Socket of the policy gate, if network policies are enforced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy_socket: Option<PathBuf>,
}

fn one_or_several<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<IpNet>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum OneOrMany {
        One(IpNet),
        Several(Vec<IpNet>),
    }
    Ok(match OneOrMany::deserialize(deserializer)? {
        OneOrMany::One(subnet) => vec![subnet],
        OneOrMany::Several(subnets) => subnets,
    })
}

/// The pods' gateway: the first host address of the range, assigned to the bridge.
pub fn gateway(subnet: &IpNet) -> IpAddr {
    match subnet.network() {
        IpAddr::V4(ip) => std::net::Ipv4Addr::from(u32::from(ip) + 1).into(),
        IpAddr::V6(ip) => std::net::Ipv6Addr::from(u128::from(ip) + 1).into(),
    }
}

/// The configuration on standard input. `loopback` has none of the bridge's fields.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    pub cni_version: String,
    #[serde(rename = "type")]
    pub plugin: String,
    #[serde(flatten)]
    pub network: Option<Network>,
    #[serde(default)]
    runtime_config: serde_json::Value,
}

/// With this capability, containerd passes the sandbox's annotations.
const ANNOTATIONS: &str = "io.kubernetes.cri.pod-annotations";
/// With this one, the runtime passes the pod's bandwidth annotations, parsed and checked. Multus hands on only this one.
const BANDWIDTH: &str = "bandwidth";

/// A pod's limits in bits per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Bandwidth {
    pub ingress: Option<u64>,
    pub egress: Option<u64>,
}

impl Request {
    pub(super) fn bandwidth(&self) -> Bandwidth {
        let given = &self.runtime_config[BANDWIDTH];
        // containerd capitalizes the names. Zero is no limit.
        let rate = |names: [&str; 2]| names.iter().find_map(|name| given[*name].as_u64()).filter(|rate| *rate > 0);
        Bandwidth { ingress: rate(["ingressRate", "IngressRate"]), egress: rate(["egressRate", "EgressRate"]) }
    }

    /// The addresses that the pod had before.
    pub(crate) fn previous_ips(&self) -> Vec<IpAddr> {
        let text = self.runtime_config[ANNOTATIONS][PREVIOUS_IPS_ANNOTATION].as_str().unwrap_or_default();
        text.split(',').filter_map(|ip| ip.parse().ok()).collect()
    }
}

/// The environment that the runtime calls a plugin with.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Env {
    pub command: String,
    pub container_id: String,
    pub netns: PathBuf,
    pub ifname: String,
    /// The pod's UID, if the runtime passes it.
    pub pod_uid: Option<String>,
}

/// The value that follows `start` in `CNI_ARGS`.
pub(super) fn argument(all: &str, start: &str) -> Option<String> {
    all.split(';').find_map(|pair| pair.strip_prefix(start).map(str::to_owned))
}

/// Maximum length of an interface name (`IFNAMSIZ` without the NUL).
const IFNAME_LEN_MAX: usize = 15;

impl Env {
    /// Reads `CNI_*`; `netns` may be empty only for a DEL of a namespace that is gone already.
    pub fn read(var: impl Fn(&str) -> Option<String>) -> Result<Self, Failure> {
        let get = |name: &str| var(name).unwrap_or_default();
        let env = Self {
            command: get("CNI_COMMAND"),
            container_id: get("CNI_CONTAINERID"),
            netns: get("CNI_NETNS").into(),
            ifname: get("CNI_IFNAME"),
            pod_uid: argument(&get("CNI_ARGS"), "K8S_POD_UID="),
        };
        if matches!(env.command.as_str(), "ADD" | "DEL" | "CHECK") {
            let plain = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
            if env.container_id.is_empty() || !env.container_id.chars().all(plain) {
                return Err(Failure::bad_env("CNI_CONTAINERID must be letters, digits, '_', '.' and '-'"));
            }
            if env.ifname.is_empty() || env.ifname.len() > IFNAME_LEN_MAX || env.ifname.contains(['/', ':', ' ']) {
                return Err(Failure::bad_env("CNI_IFNAME must be an interface name of at most 15 bytes"));
            }
            if env.command != "DEL" && env.netns.as_os_str().is_empty() {
                return Err(Failure::bad_env("CNI_NETNS is missing"));
            }
        }
        Ok(env)
    }
}

/// A failed call, in the specification's form.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    pub cni_version: &'static str,
    pub code: u32,
    pub msg: String,
}

impl Failure {
    fn with(code: u32, msg: impl Into<String>) -> Self {
        Self { cni_version: CNI_VERSION, code, msg: msg.into() }
    }

    pub(crate) fn bad_env(msg: &str) -> Self {
        Self::with(4, msg)
    }

    pub(crate) fn bad_config(msg: impl Into<String>) -> Self {
        Self::with(7, msg)
    }

    /// A failure on the host; the runtime may retry.
    pub fn io(msg: impl Into<String>) -> Self {
        Self::with(5, msg)
    }

    pub(crate) fn bad_version(requested: &str) -> Self {
        Self::with(1, format!("CNI version {requested:?} is not one of {SUPPORTED_VERSIONS:?}"))
    }
}

/// The configuration list for containerd. It is named after the bridge because libcni caches results by network name,
/// and several instances may share a machine.
pub(crate) fn conflist(network: &Network) -> serde_json::Value {
    let mut plugin = serde_json::to_value(network).unwrap_or_default();
    plugin["type"] = super::PLUGIN.into();
    // During a rollback, the plugin is of version 0.5, which expects `ok` from the policy gate only with this.
    plugin["gateAcks"] = true.into();
    plugin["capabilities"][ANNOTATIONS] = true.into();
    plugin["capabilities"][BANDWIDTH] = true.into();
    serde_json::json!({ "cniVersion": CNI_VERSION, "name": network.bridge, "plugins": [plugin] })
}

/// The result of ADD: the pod's interface, addresses and default routes.
pub(crate) fn added(version: &str, env: &Env, addresses: &[IpNet], host_link: &str) -> serde_json::Value {
    let ip = |address: &IpNet| serde_json::json!({ "address": address, "gateway": gateway(address), "interface": 1 });
    let route = |address: &IpNet| {
        let everywhere = if address.addr().is_ipv4() { "0.0.0.0/0" } else { "::/0" };
        serde_json::json!({ "dst": everywhere, "gw": gateway(address) })
    };
    serde_json::json!({
        "cniVersion": version,
        "interfaces": [
            { "name": host_link },
            { "name": env.ifname, "sandbox": env.netns },
        ],
        "ips": addresses.iter().map(ip).collect::<Vec<_>>(),
        "routes": addresses.iter().map(route).collect::<Vec<_>>(),
        "dns": {},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network() -> Network {
        Network {
            bridge: "skiff0".into(),
            subnets: vec!["10.42.3.0/24".parse().unwrap(), "fd00:42:0:3::/64".parse().unwrap()],
            state_dir: "/var/lib/skiff/agent/cni".into(),
            mtu: 1500,
            policy_socket: Some("/run/skiff/network-policy.sock".into()),
        }
    }

    #[test]
    fn configuration_round_trips() {
        let mut plugin = conflist(&network())["plugins"][0].clone();
        plugin["cniVersion"] = "1.0.0".into();
        let request: Request = serde_json::from_value(plugin).unwrap();
        assert_eq!(request.network, Some(network()));
        assert_eq!(
            network().subnets.iter().map(gateway).map(|ip| ip.to_string()).collect::<Vec<_>>(),
            ["10.42.3.1", "fd00:42:0:3::1"]
        );
    }

    #[test]
    fn bandwidth_is_read_as_containerd_and_multus_spell_it() {
        let read = |given: serde_json::Value| {
            let request =
                serde_json::json!({ "cniVersion": "1.0.0", "type": "a", "runtimeConfig": { "bandwidth": given } });
            let Bandwidth { ingress, egress } = serde_json::from_value::<Request>(request).unwrap().bandwidth();
            [ingress, egress]
        };
        assert_eq!(read(serde_json::json!({ "IngressRate": 1000, "EgressRate": 0 })), [Some(1000), None]);
        assert_eq!(read(serde_json::json!({ "ingressRate": 0, "egressRate": 2000 })), [None, Some(2000)]);
        assert_eq!(read(serde_json::Value::Null), [None, None]);
    }

    #[test]
    fn pods_of_older_versions_can_still_be_deleted() {
        let old = serde_json::json!({
            "cniVersion": "1.0.0", "type": "skiff-cni", "bridge": "skiff0", "subnet": "10.42.3.0/24", "stateDir": "/s", "mtu": 1500,
        });
        let request: Request = serde_json::from_value(old).unwrap();
        assert_eq!(request.network.unwrap().subnets, ["10.42.3.0/24".parse::<IpNet>().unwrap()]);
    }

    #[test]
    fn a_container_id_cannot_leave_the_state_directory() {
        let env = |id: &'static str| {
            Env::read(move |name| match name {
                "CNI_COMMAND" => Some("DEL".into()),
                "CNI_CONTAINERID" => Some(id.into()),
                "CNI_IFNAME" => Some("eth0".into()),
                _ => None,
            })
        };
        assert!(env("abc123").is_ok());
        assert_eq!(env("../../etc/passwd").unwrap_err().code, 4);
    }
}
