//! Builds the CRI configuration of a pod sandbox.

use std::collections::HashMap;

use k8s_cri::v1::{
    DnsConfig, Int64Value, LinuxPodSandboxConfig, LinuxSandboxSecurityContext, PodSandboxConfig, PodSandboxMetadata,
    PortMapping, Protocol,
};

use super::{names, security};
use crate::pods::sysctls;
use skiff_cri::paths::Paths;
use skiff_object::TreePath;
use skiff_object::view::PREVIOUS_IPS_ANNOTATION;
use skiff_pod::spec::NodePod;

/// Longer host names are cut.
const HOSTNAME_MAX: usize = 63;
/// Linux refuses longer host names.
const KERNEL_NAME_MAX: usize = 64;

#[derive(Debug, thiserror::Error)]
#[error("setHostnameAsFQDN: the FQDN {0} is too long, a host name has at most {KERNEL_NAME_MAX} characters")]
pub struct FqdnTooLong(String);

pub fn config(
    pod: &NodePod,
    attempt: u32,
    paths: &Paths,
    cgroup_parent: &str,
    dns: DnsConfig,
    domain: &str,
) -> PodSandboxConfig {
    let mut labels: HashMap<String, String> = pod.metadata.labels.to_pairs().collect();
    labels.extend([
        (names::POD_NAME.to_owned(), pod.name().to_owned()),
        (names::POD_NAMESPACE.to_owned(), pod.namespace().to_owned()),
        (names::POD_UID.to_owned(), pod.uid().to_owned()),
    ]);
    PodSandboxConfig {
        metadata: Some(PodSandboxMetadata {
            name: pod.name().into(),
            uid: pod.uid().into(),
            namespace: pod.namespace().into(),
            attempt,
        }),
        // Pods with `hostNetwork` have the host's name.
        hostname: if pod.spec.host_network { String::new() } else { Hostname::of(pod, domain).kernel_name() },
        log_directory: paths.pod_log_dir(pod.namespace(), pod.name(), pod.uid()).to_string_lossy().into_owned(),
        dns_config: Some(dns),
        port_mappings: if pod.spec.host_network { Vec::new() } else { port_mappings(pod) },
        labels,
        annotations: annotations(pod),
        linux: Some(linux(pod, cgroup_parent)),
        windows: None,
    }
}

/// Asks skiff's CNI plugin for the pod's previous addresses: without a server, nobody would learn new ones.
fn annotations(pod: &NodePod) -> HashMap<String, String> {
    let mut annotations: HashMap<String, String> = pod.metadata.annotations.to_pairs().collect();
    let previous: Vec<&str> = pod.status.items("podIPs").iter().map(|one| one.text("ip")).collect();
    match previous.is_empty() {
        true => annotations.remove(PREVIOUS_IPS_ANNOTATION),
        false => annotations.insert(PREVIOUS_IPS_ANNOTATION.into(), previous.join(",")),
    };
    annotations
}

fn linux(pod: &NodePod, cgroup_parent: &str) -> LinuxPodSandboxConfig {
    let of_pod = &pod.spec.security_context;
    let security = LinuxSandboxSecurityContext {
        namespace_options: Some(security::namespaces(pod, None)),
        run_as_user: of_pod.run_as_user.map(|value| Int64Value { value }),
        run_as_group: of_pod.run_as_user.and(of_pod.run_as_group).map(|value| Int64Value { value }),
        selinux_options: of_pod.se_linux_options.as_ref().map(security::selinux),
        supplemental_groups: security::groups(pod),
        supplemental_groups_policy: security::groups_policy(pod).into(),
        privileged: pod.all_containers().any(|(_, container)| container.security_context.privileged),
        // The pod's profile may forbid system calls of the pause process.
        seccomp: Some(security::runtime_default()),
        ..Default::default()
    };
    LinuxPodSandboxConfig {
        cgroup_parent: cgroup_parent.into(),
        security_context: Some(security),
        sysctls: of_pod.sysctls.iter().map(|sysctl| (sysctls::normalize(&sysctl.name), sysctl.value.clone())).collect(),
        ..Default::default()
    }
}

fn port_mappings(pod: &NodePod) -> Vec<PortMapping> {
    let containers = pod.spec.containers.iter().chain(pod.spec.init_containers.iter().filter(|one| one.is_sidecar()));
    let ports = containers.flat_map(|container| &container.ports);
    let mapping = |port: &skiff_pod::spec::container::ContainerPort| PortMapping {
        protocol: match port.protocol.as_str() {
            "UDP" => Protocol::Udp.into(),
            "SCTP" => Protocol::Sctp.into(),
            _ => Protocol::Tcp.into(),
        },
        container_port: port.container_port,
        host_port: port.host_port,
        host_ip: port.host_ip.clone(),
    };
    ports.filter(|port| port.host_port > 0).map(mapping).collect()
}

/// Host name and domain of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hostname {
    pub name: String,
    /// Empty without `subdomain`.
    pub domain: String,
    as_fqdn: bool,
}

impl Hostname {
    pub fn of(pod: &NodePod, cluster_domain: &str) -> Self {
        let spec = &pod.spec;
        if let Some(name) = spec.hostname_override.as_deref().filter(|name| !name.is_empty()) {
            return Self { name: truncated(name), domain: String::new(), as_fqdn: false };
        }
        let name = if spec.hostname.is_empty() { truncated(pod.name()) } else { spec.hostname.clone() };
        let domain = match spec.subdomain.as_str() {
            "" => String::new(),
            subdomain => format!("{subdomain}.{}.svc.{cluster_domain}", pod.namespace()),
        };
        Self { name, domain, as_fqdn: spec.set_hostname_as_fqdn }
    }

    /// The runtime would only report an invalid argument.
    pub fn check(pod: &NodePod, cluster_domain: &str) -> Result<(), FqdnTooLong> {
        let name = Self::of(pod, cluster_domain).kernel_name();
        if pod.spec.host_network || name.len() <= KERNEL_NAME_MAX { Ok(()) } else { Err(FqdnTooLong(name)) }
    }

    /// The host name in the pod's UTS namespace.
    pub(crate) fn kernel_name(&self) -> String {
        if self.as_fqdn && !self.domain.is_empty() {
            format!("{}.{}", self.name, self.domain)
        } else {
            self.name.clone()
        }
    }
}

fn truncated(name: &str) -> String {
    let cut: String = name.chars().take(HOSTNAME_MAX).collect();
    cut.trim_end_matches(['-', '.']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_cri::v1::security_profile::ProfileType;
    use serde_json::json;

    #[test]
    fn a_subdomain_gives_a_full_name() {
        let pod: NodePod = serde_json::from_value(json!({
            "metadata": {"name": "web-0", "namespace": "ns"},
            "spec": {"hostname": "h", "subdomain": "s", "setHostnameAsFQDN": true}
        }))
        .unwrap();
        assert_eq!(Hostname::of(&pod, "cluster.local").kernel_name(), "h.s.ns.svc.cluster.local");
    }

    #[test]
    fn a_profile_of_the_pod_is_not_for_its_sandbox() {
        let profile = json!({"type": "Localhost", "localhostProfile": "strict.json"});
        let pod: NodePod =
            serde_json::from_value(json!({"spec": {"securityContext": {"seccompProfile": profile}}})).unwrap();
        let security = linux(&pod, "").security_context.unwrap();
        assert_eq!(security.seccomp.unwrap().profile_type(), ProfileType::RuntimeDefault);
    }

    #[test]
    fn a_long_pod_name_is_cut() {
        let pod: NodePod =
            serde_json::from_value(json!({"metadata": {"name": format!("{}-tail", "x".repeat(62))}})).unwrap();
        assert_eq!(Hostname::of(&pod, "c").name, "x".repeat(62));
    }

    #[test]
    fn a_full_name_has_to_fit_into_the_kernel() {
        let check = |length: usize| {
            let spec = json!({"hostname": "h".repeat(length), "subdomain": "s", "setHostnameAsFQDN": true});
            let pod: NodePod = serde_json::from_value(json!({"metadata": {"namespace": "n"}, "spec": spec})).unwrap();
            Hostname::check(&pod, "c")
        };
        assert!(check(54).is_ok());
        assert!(check(55).unwrap_err().to_string().contains(".s.n.svc.c is too long"));

        let pod: NodePod = serde_json::from_value(json!({"spec": {"hostnameOverride": "x".repeat(64)}})).unwrap();
        assert_eq!(Hostname::of(&pod, "c").name.len(), 63);
    }
}
