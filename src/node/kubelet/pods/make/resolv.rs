//! Builds `/etc/resolv.conf` for a pod's DNS policy.

use std::net::IpAddr;

use k8s_cri::v1::DnsConfig;

use skiff_pod::spec::NodePod;

/// Limits of glibc's resolver, which ignores everything beyond.
const NAMESERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
const SEARCH_CHARS_MAX: usize = 2048;
/// Some versions of glibc abort on a longer search domain.
const DOMAIN_CHARS_MAX: usize = 253;

/// Cluster DNS.
#[derive(Clone, Debug)]
pub struct ClusterDns {
    pub servers: Vec<IpAddr>,
    pub domain: String,
}

/// The DNS configuration of `pod`. `host` is the host's `resolv.conf`.
pub fn dns_config(pod: &NodePod, cluster: &ClusterDns, host: &str) -> DnsConfig {
    within_limits(wanted(pod, cluster, host))
}

/// The reasons and messages of Events for a pod that does not get the DNS configuration that it asks for.
pub fn warnings(pod: &NodePod, cluster: &ClusterDns, host: &str) -> Vec<(&'static str, String)> {
    let wanted = wanted(pod, cluster, host);
    let applied = within_limits(wanted.clone());
    let mut warnings = Vec::new();

    if policy(pod) == "ClusterFirst" && cluster.servers.is_empty() {
        warnings.push(("MissingClusterDNS", "The node knows no cluster DNS; the pod uses its resolvers".into()));
    }
    for (what, wanted, applied) in
        [("name servers", wanted.servers, applied.servers), ("search domains", wanted.searches, applied.searches)]
    {
        if wanted != applied {
            let message = format!("The {what} exceed the resolver's limits; the pod has only: {}", applied.join(" "));
            warnings.push(("DNSConfigForming", message));
        }
    }
    warnings
}

/// Why pods that use the cluster's DNS cannot have all search domains of `host`, the host's `resolv.conf`.
pub(crate) fn excess_of_host(cluster: &ClusterDns, host: &str) -> Option<String> {
    let wanted = wanted(&NodePod::default(), cluster, host);
    let lost = wanted.searches.len() - within_limits(wanted.clone()).searches.len();
    (lost > 0).then(|| {
        format!(
            "pods lose {lost} of its search domains: with the cluster's, they may have {SEARCHES_MAX}, \
             of {DOMAIN_CHARS_MAX} characters each and {SEARCH_CHARS_MAX} in all"
        )
    })
}

fn policy(pod: &NodePod) -> &str {
    match pod.spec.dns_policy.as_str() {
        // `ClusterFirst` means `Default` for pods with `hostNetwork`.
        "ClusterFirst" | "" if pod.spec.host_network => "Default",
        "ClusterFirstWithHostNet" | "" => "ClusterFirst",
        policy => policy,
    }
}

fn wanted(pod: &NodePod, cluster: &ClusterDns, host: &str) -> DnsConfig {
    let host = parse(host);
    let mut config = match policy(pod) {
        "None" => DnsConfig::default(),
        "ClusterFirst" if !cluster.servers.is_empty() => {
            let (namespace, domain) = (pod.namespace(), &cluster.domain);
            let mut searches = vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.clone()];
            append_new(&mut searches, host.searches);
            DnsConfig {
                servers: cluster.servers.iter().map(IpAddr::to_string).collect(),
                searches,
                options: vec!["ndots:5".into()],
            }
        }
        _ => host,
    };

    let own = &pod.spec.dns_config;
    append_new(&mut config.servers, own.nameservers.clone());
    append_new(&mut config.searches, own.searches.clone());
    for option in &own.options {
        let option = match option.value.as_deref() {
            Some(value) if !value.is_empty() => format!("{}:{value}", option.name),
            _ => option.name.clone(),
        };
        set_option(&mut config.options, option);
    }

    // A runtime may take an empty configuration for none, and copy the host's file. This is what an empty file means.
    if config == DnsConfig::default() {
        config.servers.push("127.0.0.1".into());
        config.searches.push(".".into());
    }
    config
}

fn within_limits(mut config: DnsConfig) -> DnsConfig {
    config.servers.truncate(NAMESERVERS_MAX);
    config.searches.retain(|search| search.trim_end_matches('.').len() <= DOMAIN_CHARS_MAX);
    config.searches.truncate(SEARCHES_MAX);
    while config.searches.join(" ").len() > SEARCH_CHARS_MAX {
        config.searches.pop();
    }
    config
}

/// Replaces an option of the same name.
fn set_option(options: &mut Vec<String>, option: String) {
    options.retain(|known| known.split(':').next() != option.split(':').next());
    options.push(option);
}

pub(crate) fn append_new<T: PartialEq>(list: &mut Vec<T>, more: Vec<T>) {
    for item in more {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}

fn parse(text: &str) -> DnsConfig {
    let mut config = DnsConfig::default();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => append_new(&mut config.servers, words.take(1).map(str::to_owned).collect()),
            // The last line counts, as in glibc. With its final dot, a domain could count twice towards the limits.
            Some("search") => {
                let domains = words.map(|word| word.trim_end_matches('.')).filter(|domain| !domain.is_empty());
                config.searches.clear();
                append_new(&mut config.searches, domains.map(str::to_owned).collect());
            }
            Some("options") => words.for_each(|word| set_option(&mut config.options, word.to_owned())),
            _ => (),
        }
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn run(spec: serde_json::Value) -> DnsConfig {
        let pod: NodePod = serde_json::from_value(json!({"metadata": {"namespace": "ns"}, "spec": spec})).unwrap();
        let cluster = ClusterDns { servers: vec!["10.43.0.10".parse().unwrap()], domain: "cluster.local".into() };
        dns_config(&pod, &cluster, "# x\nnameserver 9.9.9.9\nsearch lan home\noptions edns0\n")
    }

    #[test]
    fn the_policy_decides_who_is_asked() {
        let first = run(json!({"dnsPolicy": "ClusterFirst"}));
        assert_eq!(first.servers, ["10.43.0.10"]);
        assert_eq!(first.searches, ["ns.svc.cluster.local", "svc.cluster.local", "cluster.local", "lan", "home"]);
        assert_eq!(first.options, ["ndots:5"]);
        assert_eq!(run(json!({"dnsPolicy": "Default"})).servers, ["9.9.9.9"]);
        assert_eq!(run(json!({"dnsPolicy": "ClusterFirst", "hostNetwork": true})).servers, ["9.9.9.9"]);
        assert_eq!(run(json!({"dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true})).servers, ["10.43.0.10"]);
    }

    #[test]
    fn the_pod_adds_to_its_policy() {
        let config = run(json!({"dnsPolicy": "None", "dnsConfig": {
            "nameservers": ["1.1.1.1"], "searches": ["a.b"], "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]}}));
        assert_eq!((config.servers, config.searches), (vec!["1.1.1.1".to_owned()], vec!["a.b".to_owned()]));
        assert_eq!(config.options, ["ndots:2", "edns0"]);
        assert_eq!(
            run(json!({"dnsPolicy": "ClusterFirst", "dnsConfig": {"options": [{"name": "ndots", "value": "1"}]}}))
                .options,
            ["ndots:1"]
        );
    }

    #[test]
    fn the_host_names_each_domain_and_option_once() {
        let host = parse("search old\nsearch lan. . lan home\noptions ndots:2 timeout:1\noptions ndots:3\n");
        assert_eq!(host.searches, ["lan", "home"]);
        assert_eq!(host.options, ["timeout:1", "ndots:3"]);
    }

    #[test]
    fn a_pod_is_told_what_does_not_fit() {
        let pod: NodePod = serde_json::from_value(json!({"spec": {"dnsPolicy": "ClusterFirst"}})).unwrap();
        let cluster = ClusterDns { servers: Vec::new(), domain: "cluster.local".into() };
        let reasons = |host: &str| -> Vec<&str> { warnings(&pod, &cluster, host).iter().map(|one| one.0).collect() };

        let too_long = format!("search {} lan", "x".repeat(254));
        assert_eq!(dns_config(&pod, &cluster, &too_long).searches, ["lan"]);
        assert_eq!(reasons(&too_long), ["MissingClusterDNS", "DNSConfigForming"]);

        let too_many: String = (1..=4).map(|last| format!("nameserver 192.0.2.{last}\n")).collect();
        assert_eq!(reasons(&too_many), ["MissingClusterDNS", "DNSConfigForming"]);

        // Nine domains and eight spaces.
        let full: String = (0..8).map(|number| format!("{number:0250} ")).collect::<String>() + &"x".repeat(40);
        assert_eq!(reasons(&format!("search {full}")), ["MissingClusterDNS"]);
    }

    #[test]
    fn a_pod_that_inherits_nothing_asks_localhost() {
        let pod: NodePod = serde_json::from_value(json!({"spec": {"dnsPolicy": "Default"}})).unwrap();
        let config = dns_config(&pod, &ClusterDns { servers: Vec::new(), domain: "cluster.local".into() }, "");
        assert_eq!(config.servers, ["127.0.0.1"]);
        assert_eq!(config.searches, ["."]);
    }

    #[test]
    fn the_search_domains_of_the_host_must_leave_room_for_those_of_the_cluster() {
        let cluster = ClusterDns { servers: vec!["10.43.0.10".parse().unwrap()], domain: "cluster.local".into() };
        let excess = |count: usize| {
            let domains: Vec<String> = (0..count).map(|number| format!("d{number}")).collect();
            excess_of_host(&cluster, &format!("search {}", domains.join(" ")))
        };
        assert_eq!(excess(29), None);
        assert!(excess(31).unwrap().starts_with("pods lose 2 "));
    }
}
