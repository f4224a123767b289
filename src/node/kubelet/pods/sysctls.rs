//! Which sysctls a pod may set. Pure.

use std::fmt;
use std::str::FromStr;

use skiff_object::sysctl::SAFE_SYSCTLS;
use skiff_pod::spec::PodSpec;

/// The sysctls that belong to a namespace, by the start of their names. All others would change the host.
const NAMESPACED: [(&str, Namespace); 5] = [
    ("net.", Namespace::Net),
    ("fs.mqueue.", Namespace::Ipc),
    ("kernel.msg", Namespace::Ipc),
    ("kernel.sem", Namespace::Ipc),
    ("kernel.shm", Namespace::Ipc),
];

#[derive(Clone, Copy)]
enum Namespace {
    Net,
    Ipc,
}

/// A name, or the start of names followed by `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SysctlPattern(String);

impl FromStr for SysctlPattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let pattern = normalize(text.trim());
        let start = pattern.strip_suffix('*').unwrap_or(&pattern);
        if start.contains('*') || namespace(start).is_none() {
            return Err(
                "expected a name or NAME* that begins with net., fs.mqueue., kernel.msg, kernel.sem or kernel.shm",
            );
        }
        Ok(Self(pattern))
    }
}

impl fmt::Display for SysctlPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl SysctlPattern {
    fn matches(&self, name: &str) -> bool {
        self.0.strip_suffix('*').map_or(self.0 == name, |start| name.starts_with(start))
    }
}

/// With dots as separators. In a name that has slashes, dots are part of an interface's name, and the two change places.
pub fn normalize(name: &str) -> String {
    if name.chars().find(|letter| matches!(letter, '.' | '/')) != Some('/') {
        return name.to_owned();
    }
    name.split('/').map(|part| part.replace('.', "/")).collect::<Vec<_>>().join(".")
}

/// Whether a pod with namespaces of its own may set it.
pub fn is_allowed(name: &str, allowed: &[SysctlPattern]) -> bool {
    let name = normalize(name);
    SAFE_SYSCTLS.contains(&name.as_str()) || allowed.iter().any(|pattern| pattern.matches(&name))
}

/// The error for the first sysctl that the pod may not set.
pub(crate) fn forbidden(spec: &PodSpec, allowed: &[SysctlPattern]) -> Option<String> {
    spec.security_context.sysctls.iter().find_map(|sysctl| {
        let name = normalize(&sysctl.name);
        let why = match namespace(&name) {
            Some(Namespace::Net) if spec.host_network => "not allowed with host net enabled",
            Some(Namespace::Ipc) if spec.host_ipc => "not allowed with host ipc enabled",
            _ if !is_allowed(&sysctl.name, allowed) => "not allowlisted",
            _ => return None,
        };
        Some(format!("forbidden sysctl: {name:?} {why}"))
    })
}

fn namespace(name: &str) -> Option<Namespace> {
    NAMESPACED.iter().find(|(start, _)| name.starts_with(start)).map(|(_, namespace)| *namespace)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn allowed_sysctls_never_reach_the_host() {
        let allowed = ["net/ipv4/conf/*", "kernel.msgmax"].map(|pattern| pattern.parse().unwrap());
        let is_forbidden = |name: &str, shared: &str| {
            let spec = json!({shared: true, "securityContext": {"sysctls": [{"name": name}]}});
            forbidden(&serde_json::from_value(spec).unwrap(), &allowed).is_some()
        };

        assert!(!is_forbidden("net.ipv4.conf.all.src_valid_mark", "hostIPC"));
        assert!(!is_forbidden("kernel/msgmax", "hostNetwork"));
        assert!(is_forbidden("net.ipv4.conf.all.src_valid_mark", "hostNetwork"));
        assert!(is_forbidden("kernel.msgmax", "hostIPC"));
        assert!(is_forbidden("kernel.msgmnb", "hostPID"));
        for pattern in ["*", "kernel.*", "vm.swappiness", "net.*.forwarding", ""] {
            assert!(pattern.parse::<SysctlPattern>().is_err(), "{pattern}");
        }
    }

    #[test]
    fn an_interface_keeps_the_dot_in_its_name() {
        assert_eq!(normalize("net/ipv4/conf/eth0.100/rp_filter"), "net.ipv4.conf.eth0/100.rp_filter");
        assert_eq!(normalize("net.ipv4.conf.eth0/100.rp_filter"), "net.ipv4.conf.eth0/100.rp_filter");
    }
}
