//! The pods that k3s runs in `kube-system`, and for which skiff's built-in services stand in policies. Pure.

use skiff_client::Snapshot;
use skiff_object::StringMap;
use skiff_object::kind::NAMESPACE;
use skiff_object::view::PolicyPeer;
use skiff_object::view::ingress::TRAEFIK_LABELS;

const POD_NAMESPACE: &str = "kube-system";
const COREDNS_LABELS: [(&str, &str); 1] = [("k8s-app", "kube-dns")];

pub struct SystemPod {
    labels: StringMap,
    /// This is `None` while the namespace is not known.
    namespace_labels: Option<StringMap>,
}

impl SystemPod {
    /// `cluster` contains namespaces.
    pub fn coredns(cluster: &Snapshot) -> Self {
        Self::with_labels(cluster, COREDNS_LABELS.into())
    }

    pub fn traefik(cluster: &Snapshot) -> Self {
        Self::with_labels(cluster, TRAEFIK_LABELS.into())
    }

    fn with_labels(cluster: &Snapshot, labels: StringMap) -> Self {
        let namespace = cluster.object(&NAMESPACE.key("", POD_NAMESPACE));
        Self { labels, namespace_labels: namespace.map(|it| it.meta().labels.clone()) }
    }

    /// `namespace` is that of the policy.
    pub fn is_among(&self, namespace: &str, peers: &[PolicyPeer]) -> bool {
        peers.iter().filter(|peer| peer.ip_block.is_none()).any(|peer| {
            let is_in_namespace = match &peer.namespace_selector {
                Some(selector) => self.namespace_labels.as_ref().is_some_and(|labels| selector.matches(labels)),
                None => namespace == POD_NAMESPACE,
            };
            is_in_namespace && peer.pod_selector.as_ref().is_none_or(|selector| selector.matches(&self.labels))
        })
    }
}
