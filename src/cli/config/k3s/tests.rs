//! Command lines and configuration files as they are written for k3s.

use clap::CommandFactory;

use super::super::commands::Cli;
use super::super::merge::merge;
use super::super::tests::{agent_of, server_of, server_with};
use super::*;

/// The merged flags, and the warnings.
fn merged(args: &str, file: &str) -> (String, Vec<String>) {
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, file).unwrap();
    let line = format!("skiff server -c {} {args}", config.path().display());
    server_with(args, config.path()).unwrap();
    let merged = merge(&Cli::command(), line.split_whitespace().map(Into::into).collect()).unwrap();
    (merged.args[4..].join(" ".as_ref()).into_string().unwrap(), merged.warnings)
}

#[test]
fn every_row_leads_to_a_flag_that_exists() {
    let cli = Cli::command();
    let targets =
        SWITCHES.iter().chain(OPTIONS).map(|row| &row.1).chain(ARGUMENTS.iter().map(|row| &row.2)).filter_map(|rule| {
            match rule {
                Rule::Renamed(flag) | Rule::Seconds(flag) | Rule::Sets(flag, _) => Some(*flag),
                _ => None,
            }
        });
    for flag in targets {
        assert!(find_flag(cli.find_subcommand("server").unwrap(), flag).is_some(), "{flag}");
    }
}

/// Prints the numbers for `docs/reference/k3s.md`.
#[test]
fn every_flag_of_k3s_is_known() {
    let cli = Cli::command();
    let (mut same, mut translated, mut ignored) = (0, 0, 0);
    for name in include_str!("flags.txt").split_whitespace() {
        match find_flag(cli.find_subcommand("server").unwrap(), name) {
            Some(_) => same += 1,
            None if matches!(Flag::named(name).expect(name).rule, Rule::Ignored(_) | Rule::Refused(_)) => ignored += 1,
            None => translated += 1,
        }
    }
    assert_eq!(same + translated + ignored, 128);
    println!("{same} flags have the same name, {translated} are translated, {ignored} are ignored");
}

#[test]
fn settings_are_translated_and_the_command_line_wins() {
    for (args, file, flags) in [
        ("--cluster-init --etcd-s3-timeout 2m -v 2 --docker=false", "", "--s3-timeout=120"),
        ("--kubelet-arg --max-pods=20 --kube-apiserver-arg=event-ttl=5m", "", "--max-pods=20 --event-ttl=5m"),
        ("--etcd-snapshot-retention 2", "snapshot-retention: 3", "--snapshot-retention=2"),
        ("--max-pods=1", "kubelet-arg: [max-pods=2, port=3, node-ip=0.0.0.0]", "--max-pods=1 --kubelet-port=3"),
        ("--kube-scheduler-arg v=5 --kube-proxy-arg v=4 --debug", "", "--log-level=info,skiff=debug"),
        ("--kube-proxy-arg v=4 --log-level warn", "", "--log-level warn"),
        ("", "kube-proxy-arg: [proxy-mode=nftables, logging-format=json]", "--log-format=json"),
        ("", "kube-controller-manager-arg: [leader-elect=false, node-eviction-rate=1]", "--node-eviction-rate=1"),
        ("", "kube-proxy-arg: [nodeport-addresses=primary]", "--nodeport-addresses=primary"),
        ("", "kubelet-arg: [tls-min-version=VersionTLS12]\ndefault-runtime: nvidia", "--default-runtime=nvidia"),
        ("--secrets-encryption=false", "secrets-encryption: true", ""),
        (
            "",
            "debug: Yes\nv: 9\nwrite-kubeconfig-mode: 0644",
            "--log-level=info,skiff=debug --write-kubeconfig-mode=0644",
        ),
        ("", "node-label: [a=b]\nkubelet-arg: node-labels=c=d", "--node-label=a=b --node-label=c=d"),
        ("", "event-ttl: 1m\nkube-apiserver-arg: [event-ttl=2m]", "--event-ttl=2m"),
    ] {
        assert_eq!(merged(args, file), (flags.into(), vec![]), "{args} {file}");
    }
}

#[test]
fn the_schedulers_configuration_is_taken_from_its_arguments() {
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n").unwrap();
    let path = config.path().display();
    let flags = format!("--scheduler-config={path}");
    assert_eq!(merged(&format!("--kube-scheduler-arg config={path}"), ""), (flags, vec![]));
}

#[test]
fn ignored_settings_are_named_without_their_values() {
    let file = "kubelet-arg: [anonymous-auth=true]\nkube-scheduler-arg: [bind-address=0.0.0.0]";
    let (flags, warnings) = merged("--etcd-s3-proxy http://me:sesame@proxy", file);
    assert_eq!(flags, "", "an argument of one component does not configure another");
    let names: Vec<_> = warnings.iter().map(|text| &text["ignoring ".len()..text.find(':').unwrap()]).collect();
    assert_eq!(names, ["--etcd-s3-proxy", "--kube-scheduler-arg bind-address", "--kubelet-arg anonymous-auth"]);
    assert!(!warnings.concat().contains("sesame"));
}

#[test]
fn a_protection_without_an_effect_stops_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let (config, kubelet) = (dir.path().join("config.yaml"), dir.path().join("kubelet.yaml"));
    std::fs::write(&kubelet, "tlsMinVersion: VersionTLS13").unwrap();
    let error_of = |role: &str, setting: &str| {
        std::fs::write(&config, setting).unwrap();
        let line = ["skiff", role, "-c", config.to_str().unwrap()].map(Into::into);
        merge(&Cli::command(), line.into()).err().map(|error| format!("{error:#}"))
    };

    for (role, setting, cause) in [
        ("server", "vpn-auth: joinKey=sesame", "--vpn-auth asks for a protection"),
        (
            "server",
            "secret-encryption: true",
            "line 1: the key 'secret-encryption' is unknown: write 'secrets-encryption'",
        ),
        ("server", "flannel-backend-type: wireguard-native", "write 'flannel-backend'"),
        ("server", "kube-apiserver-arg: [tls-min-version=VersionTLS13]", "also accepts TLS 1.2"),
        (
            "server",
            "kube-apiserver-arg: [allow-privileged=false]",
            "no equivalent of --kube-apiserver-arg allow-privileged",
        ),
        ("server", "kube-apiserver-arg: [runtime-config=batch/v1=false]", "no equivalent"),
        ("server", "kube-apiserver-arg: ['feature-gates=A=true,B=0']", "no equivalent"),
        ("server", "apiserver-bind-address: 127.0.0.1", "use --bind-address"),
        ("server", "etcd-arg: [tls-min-version=TLS1.3]", "also accepts TLS 1.2"),
        ("server", "profile: cis", "the key 'profile' asks for a protection"),
        ("server", "private-registries: /etc/mine.yaml", "write 'private-registry'"),
        ("agent", "kubelet-arg: [tls-cipher-suites=TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384]", "all six"),
        ("agent", "bind-address: 192.0.2.1", "the kubelet listens on all addresses"),
        ("agent", &format!("kubelet-config: {}", kubelet.display()), "tlsMinVersion asks for a protection"),
    ] {
        let error = error_of(role, setting).expect(setting);
        assert!(error.contains(cause) && !error.contains("sesame"), "{error}");
    }
    for setting in [
        "bind-address: 0.0.0.0",
        "secret-encryption: false",
        "kube-apiserver-arg: [audit-log-path=/var/log/audit]",
        "flannel-backend-type: vxlan",
        "kubelet-arg: [streaming-connection-idle-timeout=5m, feature-gates=A=true]",
    ] {
        assert_eq!(error_of("agent", setting), None);
    }
}

#[test]
fn an_agent_may_have_its_server_in_the_file() {
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, "server: https://first:6443\ntoken: t\netcd-s3: true").unwrap();
    let agent = agent_of(&format!("skiff agent -c {}", config.path().display())).unwrap();
    assert_eq!(agent.server.host, "first");
}

#[test]
fn an_agent_starts_with_the_servers_flag_for_masquerading() {
    let line = "skiff agent --config /dev/null --server https://192.0.2.1:6443 --token t --flannel-ipv6-masq";
    agent_of(line).unwrap();
}

#[test]
fn invalid_settings_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("agent/k3scontroller.kubeconfig")).unwrap();
    for (args, cause) in [
        ("--kubelet-arg", "a value is required"),
        ("--kubelet-arg max-pods=many", "--max-pods"),
        ("--selinux=maybe", "true or false"),
        ("--etcd-s3-timeout 5", "a duration"),
        ("--kube-proxy-arg nodeport-addresses=eth0", "expected primary, or a CIDR range"),
        ("--default-runtime docker", "expected one of runc, crun"),
        ("--write-kubeconfig-group no-such-group", "/etc/group"),
        ("--cluster-inti", "unexpected argument"),
        (&format!("-d {}", dir.path().display()), "belongs to k3s"),
    ] {
        let error = server_of(args).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
