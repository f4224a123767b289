//! Tests of flags, variables and configuration files.

use std::path::Path;

use super::*;

pub fn server_of(args: &str) -> Result<ServerConfig> {
    let file = tempfile::tempdir().unwrap();
    std::fs::write(file.path().join("c.yaml"), "").unwrap();
    server_with(args, &file.path().join("c.yaml"))
}

pub(super) fn server_with(args: &str, file: &Path) -> Result<ServerConfig> {
    let config = format!("--config={}", file.display());
    let args = ["skiff", "server", config.as_str()].into_iter().chain(args.split_whitespace());
    match parse(args.map(OsString::from))? {
        Command::Server(flags) => flags.read(),
        other => panic!("{other:?}"),
    }
}

pub(super) fn agent_of(line: &str) -> Result<AgentConfig> {
    match parse(line.split(' ').map(OsString::from))? {
        Command::Agent(flags) => flags.read(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_clap_definition_is_valid() {
    crate::commands::all().debug_assert();
}

#[test]
fn defaults_match_k3s() {
    let config = server_of("").unwrap();
    assert_eq!(config.port, 6443);
    assert_eq!(config.network.cluster_cidrs, ["10.42.0.0/16".parse::<IpNet>().unwrap()]);
    assert_eq!(config.network.cluster_dns, ["10.43.0.10".parse::<IpAddr>().unwrap()]);
    assert_eq!(config.network.api_service_ip().to_string(), "10.43.0.1");
    assert_eq!(config.network.node_ports, 30000..=32767);
    assert_eq!(config.kubeconfig, Path::new("/etc/skiff/skiff.yaml"));
    assert!(config.run_node && config.run_controllers && config.run_scheduler);
}

#[test]
fn a_custom_data_dir_contains_its_kubeconfig() {
    assert_eq!(server_of("--data-dir /srv/two").unwrap().kubeconfig, Path::new("/srv/two/skiff.yaml"));
}

#[test]
fn flags_override_the_config_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("config.yaml");
    std::fs::write(&file, "https-listen-port: 7000\ntls-san: [a.example, b.example]\ndisable-agent: true\n").unwrap();
    std::fs::create_dir(folder.path().join("config.yaml.d")).unwrap();
    std::fs::write(folder.path().join("config.yaml.d/10.yaml"), "tls-san+: c.example\nserver: https://ignored:1\n")
        .unwrap();
    let config = server_with("--https-listen-port 7001", &file).unwrap();
    assert_eq!(config.port, 7001);
    assert_eq!(config.tls_sans, ["a.example", "b.example", "c.example"]);
    assert!(!config.run_node);
}

#[test]
fn errors_name_the_flag_the_value_and_the_expected_form() {
    for (args, flag, value, right) in [
        ("--https-listen-port 0", "--https-listen-port", "0", "1..=65535"),
        ("--service-node-port-range 9-1", "--service-node-port-range", "9-1", "30000-32767"),
        ("--write-kubeconfig-mode 9", "--write-kubeconfig-mode", "9", "600"),
        ("--node-taint a=b:Never", "--node-taint", "a=b:Never", "NoExecute"),
        ("--node-name Über", "--node-name", "Über", "lower-case"),
        ("--cluster-cidr 10.0.0.0/8,11.0.0.0/8", "--cluster-cidr", "11.0.0.0/8", "IPv6"),
        ("--service-cidr 10.42.9.0/24", "--service-cidr", "10.42.9.0/24", "overlaps"),
        ("--flannel-backend ipsec", "--flannel-backend", "ipsec", "wireguard-native"),
        ("--flannel-iface no-such0", "--flannel-iface", "no-such0", "ip address"),
        ("--log-level loud", "--log-level", "loud", "debug"),
        ("--advertise-address 127.0.0.1", "--advertise-address", "127.0.0.1", "--bind-address 127.0.0.1"),
        ("--advertise-address ::", "--advertise-address", "::", "expected an address of this machine"),
    ] {
        let message = server_of(args).unwrap_err().to_string();
        assert!(message.contains(flag) && message.contains(value) && message.contains(right), "{args}: {message}");
    }
}

#[test]
fn an_interface_that_is_down_has_its_last_addresses() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("server")).unwrap();
    std::fs::write(dir.path().join("server/iface-addresses"), "192.0.2.7").unwrap();

    let config = server_of(&format!("--flannel-iface no-such0 --data-dir {}", dir.path().display())).unwrap();
    assert_eq!(config.advertise_address.to_string(), "192.0.2.7");
    assert!(config.log.warnings.iter().any(|warning| warning.contains("no-such0")));
}

#[test]
fn network_flags_are_those_of_k3s() {
    let config = server_of("").unwrap();
    assert_eq!((config.network.backend, config.network.has_policies), (Backend::Vxlan, true));
    assert!(!config.node.has_fixed_ips && config.bind_address.is_ipv4());
    let config = server_of("--flannel-backend wireguard-native --disable-network-policy --flannel-iface lo").unwrap();
    assert_eq!((config.network.backend, config.network.has_policies), (Backend::Wireguard, false));
    assert!(config.node.ips[0].is_loopback());
    let both = "--cluster-cidr 10.42.0.0/16,fd00:42::/56 --service-cidr 10.43.0.0/16,fd00:43::/112";
    let config = server_of(&format!("{both} --node-ip 192.0.2.1,2001:db8::1")).unwrap();
    assert_eq!(config.network.cluster_dns, ["10.43.0.10", "fd00:43::a"].map(|ip| ip.parse::<IpAddr>().unwrap()));
    assert!(config.node.has_fixed_ips && config.bind_address.is_ipv6());
}

#[test]
fn a_server_without_agent_may_advertise_loopback() {
    let config = server_of("--bind-address 127.0.0.1 --advertise-address 127.0.0.1").unwrap();
    assert!(config.advertise_address.is_loopback());
}

#[test]
fn config_files_saved_on_windows_are_read() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("config.yaml");
    let text = "https-listen-port: 7000 \r\ntls-san:\r\n  - a.example\r\n";
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes);
    std::fs::write(&file, [0xff, 0xfe].into_iter().chain(utf16).collect::<Vec<_>>()).unwrap();
    std::fs::create_dir(folder.path().join("config.yaml.d")).unwrap();
    std::fs::write(folder.path().join("config.yaml.d/10.YAML"), "\u{feff}tls-san+: b.example\r\n").unwrap();
    std::fs::write(folder.path().join("token"), "\u{feff}open-sesame\r\n").unwrap();
    let config = server_with(&format!("--token-file {}", folder.path().join("token").display()), &file).unwrap();
    assert_eq!((config.port, config.tls_sans.join(" ")), (7000, "a.example b.example".to_owned()));
    assert_eq!(config.token.unwrap().0, "open-sesame");
}

fn server_from(text: &str) -> Result<ServerConfig> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("config.yaml");
    std::fs::write(&file, text).unwrap();
    server_with("", &file)
}

#[test]
fn unknown_and_repeated_keys_are_warnings() {
    let config = server_from("max-pods: 1\ncluster-cird: {a: b}\nmax-pods: 2\n").unwrap();
    let warnings: Vec<_> = config.log.warnings.iter().map(|text| text.split_once("config.yaml: ").unwrap().1).collect();
    let unknown = "line 2: ignoring the unknown key 'cluster-cird'; did you mean 'cluster-cidr'?";
    assert_eq!(warnings, [unknown, "line 3: 'max-pods' replaces its value of line 1"]);
    assert_eq!(config.node.pods_max, 2);
}

#[test]
fn values_are_read_as_k3s_reads_them() {
    let text = "node-name: Pi\ntls-san: 'NAS.local, b,'\nnode-label: [disk]\nserver: ''\nnode-ip:\nt: open-sesame\nmax-pods: [1, 2]\n---";
    let config = server_from(text).unwrap();
    assert_eq!((config.node.name.as_str(), config.tls_sans.join(" ")), ("pi", "nas.local b".to_owned()));
    assert_eq!(config.node.labels, [NodeLabel { key: "disk".into(), value: String::new() }]);
    assert_eq!((config.server, config.token.unwrap().0, config.node.pods_max), (None, "open-sesame".to_owned(), 2));
}

#[test]
fn errors_in_files_name_the_file_and_the_line() {
    for (text, cause) in [
        ("debug: false\n\ncluster-cidr: nonsense", "'nonsense'"),
        ("kubelet-arg:\n- port=1\n- max-pods=many", "'many'"),
        ("\n\nservice-cidr: 10.42.9.0/24", "overlaps"),
        ("\n\ndisable-agent: maybe", "true or false"),
        ("\n\nnode-label: {a: b}", "a single value"),
        ("\n\na: b: c", "not YAML"),
        ("node-label:\n- a=b\n- node-role.kubernetes.io/worker=true", "kubectl label node"),
    ] {
        let error = server_from(text).unwrap_err().to_string();
        assert!(error.contains("config.yaml: line 3: ") && error.contains(cause), "{error}");
    }
}

#[test]
fn only_a_server_may_label_itself_as_the_control_plane() {
    let label = "--node-label node-role.kubernetes.io/control-plane=true,topology.kubernetes.io/zone=a";
    assert!(server_of(label).is_ok());
    let agent = format!("skiff agent -c /dev/null -s https://first {label}");
    assert!(agent_of(&agent).unwrap_err().to_string().contains("control-plane=true"));
}

#[test]
fn oidc_flags_are_validated_together() {
    let message = |args: &str| server_of(args).unwrap_err().to_string();
    assert!(message("--oidc-client-id x").contains("must be specified together"));
    let issuer = "--oidc-issuer-url https://i --oidc-client-id x";
    assert!(message(&format!("{issuer} --oidc-signing-algs HS256")).contains("RS256"));
    assert!(message(&format!("{issuer} --oidc-required-claim a")).contains("KEY=VALUE"));
    assert!(message("--oidc-issuer-url http://i --oidc-client-id x").contains("URL scheme must be https"));
    assert!(message(&format!("{issuer} --service-account-issuer https://i")).contains("must not overlap"));
    let config = server_of(issuer).unwrap();
    assert_eq!(config.authentication.config.issuers[0].audiences, ["x"]);
    assert!(config.authentication.config.anonymous.enabled);
    assert!(!server_of("--anonymous-auth false").unwrap().authentication.config.anonymous.enabled);
}

#[test]
fn api_audiences_default_to_the_issuers() {
    let config = server_of("--cluster-domain example.org").unwrap();
    assert_eq!(config.tokens.issuers, ["https://kubernetes.default.svc.example.org"]);
    assert_eq!(config.tokens.audiences, config.tokens.issuers);
    let config = server_of("--service-account-issuer https://a --service-account-issuer https://b --api-audiences x,y");
    let config = config.unwrap();
    assert_eq!(config.tokens.issuers, ["https://a", "https://b"]);
    assert_eq!(config.tokens.audiences, ["x", "y"]);
}

#[test]
fn authentication_config_excludes_the_oidc_flags() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("authn.yaml");
    let text =
        "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\nanonymous: {enabled: false}\n";
    std::fs::write(&file, text).unwrap();
    let args = format!("--authentication-config {}", file.display());
    assert!(!server_of(&args).unwrap().authentication.config.anonymous.enabled);
    for more in ["--oidc-client-id x", "--anonymous-auth true"] {
        assert!(server_of(&format!("{args} {more}")).is_err(), "{more}");
    }
}

#[test]
fn an_audit_policy_requires_a_backend() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("policy.yaml");
    std::fs::write(&file, "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n").unwrap();
    let args = format!("--audit-policy-file {}", file.display());
    assert!(server_of(&args).unwrap_err().to_string().contains("--audit-log-path"));
    let config = server_of(&format!("{args} --audit-log-path - --audit-log-maxsize 7")).unwrap();
    assert_eq!(config.audit.unwrap().log.unwrap().1.megabytes, 7);
    assert!(server_of("--audit-log-path x").is_err());
}

#[test]
fn authorization_modes_are_validated() {
    let names = |config: ServerConfig| -> Vec<String> {
        config.authorization.config.authorizers.into_iter().map(|entry| entry.name).collect()
    };
    assert_eq!(names(server_of("").unwrap()), ["node", "rbac"]);
    let with_webhook = "--authorization-mode RBAC,Webhook --authorization-webhook-config-file /w.conf";
    assert_eq!(names(server_of(with_webhook).unwrap()), ["rbac", "default"]);
    let message = |args: &str| format!("{:#}", server_of(args).unwrap_err());
    assert!(message("--authorization-mode Magic").contains("authorization-mode \"Magic\" is not a valid mode"));
    assert!(message("--authorization-mode RBAC,RBAC").contains("mode specified more than once"));
    assert!(message("--authorization-mode Webhook").contains("authorization config file not passed"));
    assert!(message("--authorization-webhook-config-file /w.conf").contains("without mode Webhook"));
    assert!(message(&format!("{with_webhook} --authorization-webhook-version v2")).contains("supported versions are"));
    assert!(message("--authorization-config /nowhere --authorization-mode RBAC").contains("can not be specified when"));
    assert!(
        message("--authentication-token-webhook-config-file /nowhere").contains("cannot read --authentication-token")
    );
}

#[test]
fn abac_requires_its_policy_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("policies.jsonl");
    std::fs::write(&file, "{\"user\": \"ann\"}\n").unwrap();
    let given = format!("--authorization-policy-file {}", file.display());
    let config = server_of(&format!("--authorization-mode RBAC,ABAC {given}")).unwrap();
    assert!(config.authorization.config.authorizers[1].policies.is_some());
    for (args, message) in [
        ("--authorization-mode ABAC", "policy file not passed"),
        (given.as_str(), "cannot specify --authorization-policy-file without mode ABAC"),
    ] {
        assert!(server_of(args).unwrap_err().to_string().contains(message), "{args}");
    }
    std::fs::write(&file, "{").unwrap();
    assert!(server_of(&format!("--authorization-mode ABAC {given}")).unwrap_err().to_string().contains("line 1"));
}

#[test]
fn always_allow_limits_anonymous_requests_to_health_checks() {
    let allows = |more: &str, path: &str| {
        let config = server_of(&format!("--authorization-mode AlwaysAllow {more}")).unwrap();
        config.authentication.config.anonymous.allows(path)
    };
    assert!(allows("", "/readyz") && !allows("", "/api/v1/secrets"));
    assert!(allows("--anonymous-auth true", "/api/v1/secrets"));
    assert!(!allows("--anonymous-auth false", "/readyz"));
}

#[test]
fn admission_plugins_without_effect_are_named() {
    let args = "--kube-apiserver-arg enable-admission-plugins=NodeRestriction,ExtendedResourceToleration";
    let warnings = server_of(&format!("{args} --disable-admission-plugins ResourceQuota")).unwrap().log.warnings;
    assert!(
        matches!(&warnings[..], [a, b] if a.contains("ExtendedResourceToleration") && b.contains("ResourceQuota")),
        "{warnings:?}"
    );
    let message = |args: &str| server_of(args).unwrap_err().to_string();
    assert!(message("--enable-admission-plugins PodNodeSelector").contains("would admit what it rejects"));
    assert!(message("--enable-admission-plugins Typo").contains("invalid value 'Typo'"));
    assert!(message(&format!("{args} --disable-admission-plugins NodeRestriction")).contains("in both"));
}
