//! Warns of Services and NetworkPolicies that select CoreDNS's pods. The built-in DNS server has none. It refuses nothing.

use super::Attributes;
use super::plugin::Plugin;
use skiff_object::Status;
use skiff_object::tree::{Tree, TreePath};

const NAMESPACE: &str = "kube-system";
const LABEL: &str = "k8s-app";
const VALUE: &str = "kube-dns";

const OF_SERVICE: &str = "the built-in DNS server has no pods, so the selector k8s-app=kube-dns does not lead to it: \
                          use the Service kube-system/kube-dns";
const OF_POLICY: &str = "the built-in DNS server has no pods, so a rule for k8s-app=kube-dns does not allow DNS: \
                         add a rule for port 53 without \"to\"";

/// Which selectors miss the cluster's DNS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterDns {
    /// None: the administrator runs a server.
    External,
    /// Those of Services. skiff's own enforcement of policies takes the selector for the DNS server.
    BuiltIn,
    /// Also those of policies.
    BuiltInWithExternalCni,
}

pub struct DnsSelectors;

impl Plugin for DnsSelectors {
    fn validate(&self, on: &Attributes<'_>, object: Option<&Tree>, warnings: &mut Vec<String>) -> Result<(), Status> {
        if let Some(object) = object.filter(|_| on.subresource.is_empty()) {
            warnings.extend(warning(on.config.cluster_dns, on.namespace, object).map(str::to_owned));
        }
        Ok(())
    }
}

/// `object` is a Service or a NetworkPolicy, which have none of these fields in common.
fn warning(dns: ClusterDns, namespace: &str, object: &Tree) -> Option<&'static str> {
    if dns != ClusterDns::External && namespace == NAMESPACE && has_label(object, "spec.selector") {
        return Some(OF_SERVICE);
    }
    let mut peers = object.items("spec.egress").iter().flat_map(|rule| rule.items("to"));
    (dns == ClusterDns::BuiltInWithExternalCni && peers.any(selects_dns)).then_some(OF_POLICY)
}

fn selects_dns(peer: &Tree) -> bool {
    let names_dns = |term: &Tree| {
        let has_value = term.items("values").iter().any(|value| value.as_str() == Some(VALUE));
        term.text("key") == LABEL && term.text("operator") == "In" && has_value
    };
    has_label(peer, "podSelector.matchLabels") || peer.items("podSelector.matchExpressions").iter().any(names_dns)
}

fn has_label(object: &Tree, path: &str) -> bool {
    object.at(path).is_some_and(|labels| labels.text(LABEL) == VALUE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    fn in_each_cluster(namespace: &str, object: &Tree) -> [Option<&'static str>; 3] {
        let clusters = [ClusterDns::External, ClusterDns::BuiltIn, ClusterDns::BuiltInWithExternalCni];
        clusters.map(|dns| warning(dns, namespace, object))
    }

    #[test]
    fn a_service_for_the_pods_of_coredns_gets_a_warning() {
        let service = json!({"spec": {"selector": {"k8s-app": "kube-dns"}}});
        assert_eq!(in_each_cluster("kube-system", &service), [None, Some(OF_SERVICE), Some(OF_SERVICE)]);
        assert_eq!(in_each_cluster("default", &service), [None; 3]);
    }

    #[test]
    fn a_policy_gets_one_only_if_another_plugin_enforces_it() {
        let by_label =
            json!({"spec": {"egress": [{"to": [{"podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}]}]}});
        let by_term = json!({"spec": {"egress": [{"to": [{"podSelector": {
            "matchExpressions": [{"key": "k8s-app", "operator": "In", "values": ["kube-dns"]}]
        }}]}]}});
        for policy in [by_label, by_term] {
            assert_eq!(in_each_cluster("default", &policy), [None, None, Some(OF_POLICY)]);
        }

        let other = json!({"spec": {"egress": [{"to": [{"podSelector": {"matchLabels": {"k8s-app": "web"}}}]}]}});
        assert_eq!(in_each_cluster("default", &other), [None; 3]);
    }
}
