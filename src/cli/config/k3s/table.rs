//! The flags of k3s that skiff does not have under the same name, and what becomes of each.

use crate::protections::{FIXED_CIPHERS, FIXED_VERSIONS, KUBELET_ADDRESS, allows_own_ciphers, is_everywhere};
use Rule::{Arguments, Ignored, Implied, Refused, RefusedUnless, Renamed, Seconds, Sets, Verbosity};

#[derive(Clone, Copy)]
pub enum Rule {
    /// The same as this flag of skiff.
    Renamed(&'static str),
    /// A duration, which this flag takes in seconds.
    Seconds(&'static str),
    /// A switch that stands for this flag with this value.
    Sets(&'static str, &'static str),
    /// A klog verbosity.
    Verbosity,
    /// `NAME=VALUE` for a component, with the prefixes of the names that are flags of skiff too.
    Arguments(&'static [&'static str]),
    /// skiff always behaves like this.
    Implied,
    /// Ignored with this advice.
    Ignored(&'static str),
    /// It restricts or protects something, so it stops the start with this advice.
    Refused(&'static str),
    /// The same, except for the values that skiff meets anyway.
    RefusedUnless(fn(&str) -> bool, &'static str),
}

const OWN_NETWORK: Rule = Refused("use --flannel-backend, or set it to none and install a CNI plugin");
const STDERR: Rule = Ignored("skiff logs to standard error; use --log-level and --log-format");
const ONE_PORT: Rule = Ignored("skiff serves everything at --bind-address and --https-listen-port");
const METRICS: Rule = Ignored("use /metrics of the API server");
const NO_CLOUD: Rule = Ignored("skiff has no cloud controller manager; deploy that of your provider");
const VPN: Rule = Refused("start the VPN yourself and set --flannel-iface, or use --flannel-backend wireguard-native");
const ADDRESSES: Rule = Ignored("use --node-ip and --node-external-ip");
const CONTROLLERS: Rule = Arguments(&[
    "cluster-cidr",
    "large-cluster-size-threshold",
    "node-cidr-mask-size",
    "node-cidr-mask-size-ipv4",
    "node-cidr-mask-size-ipv6",
    "node-eviction-rate",
    "node-monitor-",
    "secondary-node-eviction-rate",
    "terminated-pod-gc-threshold",
    "unhealthy-zone-threshold",
]);

/// Flags without a value.
pub static SWITCHES: &[(&str, Rule)] = &[
    ("alsologtostderr", Implied),
    ("cluster-init", Implied),
    ("debug", Sets("log-level", "info,skiff=debug")),
    ("disable-apiserver", Refused("use --witness for a server that only votes")),
    ("disable-apiserver-lb", Ignored("agents always connect to all servers; remove it")),
    (
        "disable-cloud-controller",
        Ignored("skiff has none; for an external one, set --cloud-provider external on all nodes"),
    ),
    ("disable-etcd", Refused("every server stores the state, unless --datastore-endpoint is set")),
    ("disable-selinux", Implied),
    ("docker", Ignored("run cri-dockerd and set --container-runtime-endpoint")),
    ("enable-pprof", Ignored("skiff is not a Go program; use perf")),
    ("etcd-disable-snapshots", Renamed("disable-snapshots")),
    ("etcd-expose-metrics", METRICS),
    ("etcd-s3", Renamed("s3")),
    ("etcd-s3-insecure", Renamed("s3-insecure")),
    ("etcd-s3-skip-ssl-verify", Renamed("s3-skip-ssl-verify")),
    ("etcd-snapshot-compress", Renamed("snapshot-compress")),
    ("flannel-external-ip", Ignored("--flannel-backend wireguard-native always uses --node-external-ip")),
    ("flannel-ipv6-masq", Ignored("agents follow the servers, so set it there")),
    ("kine-tls", Ignored("skiff does not use kine; remove it")),
    ("multi-cluster-cidr", Ignored("Kubernetes no longer has ClusterCIDR objects; use --cluster-cidr")),
    ("no-flannel", Sets("flannel-backend", "none")),
    ("prefer-bundled-bin", Ignored("--runtime-source chooses the container runtime")),
    ("rootless", Refused("a node requires root; a server with --disable-agent does not")),
    ("supervisor-metrics", METRICS),
    ("tls-san-security", Implied),
    ("with-node-id", Ignored("set a unique --node-name")),
];

/// Flags with a value.
pub static OPTIONS: &[(&str, Rule)] = &[
    ("advertise-port", ONE_PORT),
    ("airgap-extra-registry", Ignored("use --system-default-registry")),
    ("apiserver-bind-address", RefusedUnless(is_everywhere, "use --bind-address")),
    ("apiserver-port", ONE_PORT),
    ("bind-address", RefusedUnless(is_everywhere, KUBELET_ADDRESS)),
    ("cluster-reset-restore-path", Renamed("from")),
    ("cluster-secret", Renamed("token")),
    ("egress-selector-mode", Ignored("agents always open a tunnel to the servers; remove it")),
    ("etcd-arg", Arguments(&[])),
    ("etcd-s3-access-key", Renamed("s3-access-key")),
    ("etcd-s3-bucket", Renamed("s3-bucket")),
    ("etcd-s3-bucket-lookup-type", Renamed("s3-bucket-lookup-type")),
    ("etcd-s3-config-secret", Ignored("use --s3-bucket, --s3-access-key and --s3-secret-key-file")),
    ("etcd-s3-endpoint", Renamed("s3-endpoint")),
    ("etcd-s3-endpoint-ca", Renamed("s3-endpoint-ca")),
    ("etcd-s3-folder", Renamed("s3-folder")),
    ("etcd-s3-proxy", Ignored("use an --s3-endpoint that the server reaches directly")),
    ("etcd-s3-region", Renamed("s3-region")),
    ("etcd-s3-retention", Ignored("use --snapshot-retention")),
    ("etcd-s3-secret-key", Renamed("s3-secret-key")),
    ("etcd-s3-session-token", Renamed("s3-session-token")),
    ("etcd-s3-timeout", Seconds("s3-timeout")),
    ("etcd-snapshot-dir", Renamed("snapshot-dir")),
    ("etcd-snapshot-name", Renamed("snapshot-name")),
    ("etcd-snapshot-reconcile-interval", Ignored("use `skiff snapshot list`")),
    ("etcd-snapshot-retention", Renamed("snapshot-retention")),
    ("etcd-snapshot-schedule-cron", Renamed("snapshot-schedule-cron")),
    ("flannel-cni-conf", OWN_NETWORK),
    ("flannel-conf", OWN_NETWORK),
    ("helm-controller-arg", Arguments(&[])),
    ("image-service-endpoint", Ignored("--container-runtime-endpoint must serve images too")),
    ("kube-apiserver-arg", Arguments(API_SERVER)),
    ("kube-cloud-controller-arg", NO_CLOUD),
    ("kube-cloud-controller-manager-arg", NO_CLOUD),
    ("kube-controller-arg", CONTROLLERS),
    ("kube-controller-manager-arg", CONTROLLERS),
    ("kube-proxy-arg", Arguments(&["nodeport-addresses"])),
    ("kube-scheduler-arg", Arguments(&[])),
    ("kubelet-arg", Arguments(KUBELET)),
    ("lb-server-port", Ignored("agents need no local port to reach the servers; remove it")),
    ("log", STDERR),
    ("node-external-dns", ADDRESSES),
    ("node-internal-dns", ADDRESSES),
    ("secrets-encryption-provider", Ignored("use --encryption-provider-config")),
    ("servicelb-namespace", Ignored("skiff runs no pods for load balancers; remove it")),
    ("supervisor-port", ONE_PORT),
    ("v", Verbosity),
    ("vmodule", STDERR),
    ("vpn-auth", VPN),
    ("vpn-auth-file", VPN),
    ("write-kubeconfig-name", Ignored("use `kubectl config rename-context` on a copy of the kubeconfig")),
];

const API_SERVER: &[&str] = &[
    "admission-control-config-file",
    "advertise-address",
    "anonymous-auth",
    "api-audiences",
    "audit-",
    "authentication-",
    "authorization-",
    "default-not-ready-toleration-seconds",
    "default-unreachable-toleration-seconds",
    "disable-admission-plugins",
    "enable-admission-plugins",
    "encryption-provider-config",
    "event-ttl",
    "max-mutating-requests-inflight",
    "max-requests-inflight",
    "min-request-timeout",
    "oidc-",
    "request-timeout",
    "service-",
    "shutdown-delay-duration",
    "token-auth-file",
];

const KUBELET: &[&str] = &[
    "allowed-unsafe-sysctls",
    "cgroup-driver",
    "cloud-provider",
    "container-log-",
    "container-runtime-endpoint",
    "cpu-",
    "eviction-",
    "image-",
    "kube-reserved",
    "max-container-restart-period",
    "max-parallel-image-pulls",
    "max-pods",
    "minimum-image-ttl-duration",
    "node-ip",
    "node-status-update-frequency",
    "pod-",
    "protect-kernel-defaults",
    "provider-id",
    "reserved-cpus",
    "resolv-conf",
    "seccomp-default",
    "serialize-image-pulls",
    "shutdown-grace-period",
    "single-process-oom-kill",
    "swap-behavior",
    "system-reserved",
];

/// Stands for the flags of all components in [`ARGUMENTS`].
pub const ANY: &str = "*";
const PROXY: &str = "kube-proxy-arg";
const SCHEDULER: &str = "kube-scheduler-arg";
const CONNTRACK: Rule = Ignored("skiff keeps higher limits and custom timeouts; set net.netfilter.* in /etc/sysctl.d");
const NFTABLES: Rule = Ignored("the service proxy always uses nftables");

/// Arguments of components that are no flags of skiff: flag of k3s, start of `NAME=VALUE`, rule. The first match applies.
pub static ARGUMENTS: &[(&str, &str, Rule)] = &[
    ("etcd-arg", "cipher-suites=", RefusedUnless(allows_own_ciphers, FIXED_CIPHERS)),
    ("etcd-arg", "tls-min-version=TLS1.2", Implied),
    ("etcd-arg", "tls-min-version=", Refused(FIXED_VERSIONS)),
    ("etcd-arg", "", Ignored("the embedded datastore is not etcd; use --datastore-endpoint for an etcd of your own")),
    (ANY, "leader-elect", Implied),
    (ANY, "logging-format=", Renamed("log-format")),
    (ANY, "profiling=false", Implied),
    (ANY, "tls-cipher-suites=", RefusedUnless(allows_own_ciphers, FIXED_CIPHERS)),
    (ANY, "tls-min-version=VersionTLS10", Implied),
    (ANY, "tls-min-version=VersionTLS11", Implied),
    (ANY, "tls-min-version=VersionTLS12", Implied),
    (ANY, "tls-min-version=", Refused(FIXED_VERSIONS)),
    (ANY, "v=", Verbosity),
    ("helm-controller-arg", "default-job-image=", Renamed("helm-job-image")),
    ("kube-apiserver-arg", "allow-privileged=true", Implied),
    ("kube-apiserver-arg", "bind-address=", RefusedUnless(is_everywhere, "use --bind-address")),
    ("kube-apiserver-arg", "enable-bootstrap-token-auth=true", Implied),
    ("kube-apiserver-arg", "service-cluster-ip-range=", Renamed("service-cidr")),
    ("kube-controller-manager-arg", "bind-address=", METRICS),
    ("kubelet-arg", "address=", RefusedUnless(is_everywhere, KUBELET_ADDRESS)),
    ("kubelet-arg", "config=", Renamed("kubelet-config")),
    ("kubelet-arg", "config-dir=", Renamed("kubelet-config-dir")),
    ("kubelet-arg", "enable-debugging-handlers=true", Implied),
    ("kubelet-arg", "fail-swap-on=false", Implied),
    ("kubelet-arg", "hostname-override=", Renamed("node-name")),
    ("kubelet-arg", "node-labels=", Renamed("node-label")),
    ("kubelet-arg", "pod-infra-container-image=", Renamed("pause-image")),
    ("kubelet-arg", "port=", Renamed("kubelet-port")),
    ("kubelet-arg", "register-with-taints=", Renamed("node-taint")),
    (PROXY, "cluster-cidr=", Ignored("the service proxy uses --cluster-cidr of the servers")),
    (PROXY, "conntrack-", CONNTRACK),
    (PROXY, "detect-local-mode=ClusterCIDR", Implied),
    (PROXY, "healthz-bind-address=", RefusedUnless(is_everywhere, "close port 10256 with a firewall")),
    (PROXY, "hostname-override=", Ignored("the service proxy uses --node-name")),
    (PROXY, "iptables-", NFTABLES),
    (PROXY, "ipvs-", NFTABLES),
    (PROXY, "masquerade-all=false", Implied),
    (PROXY, "metrics-bind-address=", Ignored("the metrics of the service proxy are at /metrics of the kubelet")),
    (PROXY, "proxy-mode=nftables", Implied),
    (PROXY, "proxy-mode=", NFTABLES),
    (SCHEDULER, "bind-address=", METRICS),
    (SCHEDULER, "config=", Renamed("scheduler-config")),
    (SCHEDULER, "secure-port=", METRICS),
];
