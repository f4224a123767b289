//! Recognizes the settings that restrict or protect something. One that would have no effect stops the start.

use serde_json::Value;

/// The starts of the flags that a typing mistake must not turn off.
const FLAGS: &[&str] = &[
    "admission-",
    "agent-token",
    "anonymous-auth",
    "audit-",
    "authentication-",
    "authorization-",
    "bind-address",
    "default-runtime",
    "disable",
    "enable-admission-plugins",
    "encryption-",
    "etcd-s3",
    "flannel-iface",
    "kube-apiserver-arg",
    "kube-controller-",
    "kube-proxy-arg",
    "kubelet-arg",
    "kubelet-config",
    "node-taint",
    "nodeport-addresses",
    "oidc-",
    "pod-max-pids",
    "private-registry",
    "protect-kernel-defaults",
    "s3",
    "seccomp-default",
    "secrets-encryption",
    "selinux",
    "token",
    "volume-backups",
    "vpn-auth",
];

/// Keys that RKE2 or a component has for a protection, and that users therefore write into the file of k3s.
pub const FOREIGN_KEYS: [&str; 4] =
    ["pod-security-admission-config-file", "profile", "tls-cipher-suites", "tls-min-version"];

/// The suites of TLS 1.2 that skiff offers, as Go begins their names.
const CIPHER_SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
];

pub const FIXED_CIPHERS: &str = "skiff offers all six ECDHE suites with AES-GCM or ChaCha20-Poly1305";
pub const FIXED_VERSIONS: &str = "skiff also accepts TLS 1.2";
pub const KUBELET_ADDRESS: &str = "the kubelet listens on all addresses, unless a server has --bind-address, so restrict --kubelet-port with a firewall";

/// Returns whether `flag` with `value` asks for a protection.
pub fn is_asked_by(flag: &str, value: &str) -> bool {
    match flag {
        "flannel-backend" => value.starts_with("wireguard"),
        _ => value != "false" && FLAGS.iter().any(|start| flag.starts_with(start)),
    }
}

/// Returns whether a list of cipher suites has all that skiff offers.
pub fn allows_own_ciphers(list: &str) -> bool {
    CIPHER_SUITES.iter().all(|suite| list.contains(suite))
}

/// Returns whether an address, with or without a port, stands for all addresses.
pub fn is_everywhere(address: &str) -> bool {
    matches!(address, "" | "0.0.0.0" | "::") || ["0.0.0.0:", "[::]:"].iter().any(|start| address.starts_with(start))
}

/// Says what skiff does instead, if a field of a KubeletConfiguration that it lacks restricts something.
pub fn unmet_by_kubelet(field: &str, value: &Value) -> Option<&'static str> {
    let (is_unmet, instead) = match field {
        "address" => (!value.as_str().is_none_or(is_everywhere), KUBELET_ADDRESS),
        "enableDebuggingHandlers" | "enableServer" => {
            (*value == false, "the kubelet serves logs and exec, so restrict them with RBAC")
        }
        "enableSystemLogHandler" => (*value == false, "the kubelet serves /logs, so restrict nodes/log with RBAC"),
        gate if gate.starts_with("featureGates.") => (*value == false, "skiff cannot turn a feature off"),
        "imagePullCredentialsVerificationPolicy" => (
            *value == "AlwaysVerify" || *value == "NeverVerifyAllowlistedImages",
            "enable the admission plugin AlwaysPullImages",
        ),
        "podsPerCore" => (value.as_u64().is_some_and(|pods| pods > 0), "set maxPods"),
        "tlsCipherSuites" => (value.get(0).is_some() && !allows_own_ciphers(&value.to_string()), FIXED_CIPHERS),
        "tlsMinVersion" => (*value == "VersionTLS13", FIXED_VERSIONS),
        _ => return None,
    };
    is_unmet.then_some(instead)
}

/// Returns the message that stops the start.
pub fn refusal(setting: &str, instead: &str) -> String {
    format!(
        "{setting} asks for a protection that skiff would not give: {instead}. To start without it, remove the setting"
    )
}
