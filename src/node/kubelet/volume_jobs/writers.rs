//! The pods of this node that can write to a claim. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::pods::seen::Seen;
use skiff_pod::spec::NodePod;
use skiff_volumes::claims::claim_name;

/// A pod is one from before its first container starts until its last has ended.
pub(super) struct Writers(pub Vec<(Arc<NodePod>, Arc<Seen>)>);

impl Writers {
    pub fn among(mut pods: Vec<(Arc<NodePod>, Arc<Seen>)>, namespace: &str, claim: &str) -> Self {
        pods.retain(|(pod, seen)| {
            pod.namespace() == namespace && can_write(pod, claim) && !(pod.is_terminal() && seen.is_quiet())
        });
        Self(pods)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has_other_pods_than(&self, earlier: &Self) -> bool {
        self.0.iter().any(|(pod, _)| !earlier.0.iter().any(|(known, _)| known.uid() == pod.uid()))
    }

    /// The IDs of the running containers.
    pub fn containers(&self) -> BTreeSet<&str> {
        self.0.iter().flat_map(|(_, seen)| seen.running()).map(|instance| instance.id.as_str()).collect()
    }
}

/// Read-only mounts of containers do not count, since an ephemeral container can add a writable one at any time.
fn can_write(pod: &NodePod, claim: &str) -> bool {
    pod.spec.volumes.iter().any(|volume| {
        let is_read_only = volume.persistent_volume_claim.as_ref().is_some_and(|source| source.read_only);
        !is_read_only && claim_name(pod, volume).as_deref() == Some(claim)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str, namespace: &str, source: &str, phase: &str) -> (Arc<NodePod>, Arc<Seen>) {
        let text = format!(
            r#"{{"metadata": {{"name": "p", "namespace": "{namespace}", "uid": "{uid}"}},
                "spec": {{"volumes": [{{"name": "v", "persistentVolumeClaim": {{{source}}}}}]}},
                "status": {{"phase": "{phase}"}}}}"#
        );
        (Arc::new(NodePod::parse(text.as_bytes()).unwrap()), Arc::default())
    }

    #[test]
    fn a_pod_writes_before_it_has_started_but_not_after_its_end() {
        let db = r#""claimName": "db""#;
        let mut pods = vec![
            pod("ended", "shop", db, "Succeeded"),
            pod("foreign", "blog", db, "Running"),
            pod("other", "shop", r#""claimName": "cache""#, "Running"),
            pod("reader", "shop", r#""claimName": "db", "readOnly": true"#, "Running"),
        ];
        let before = Writers::among(pods.clone(), "shop", "db");
        assert!(before.is_empty());

        pods.push(pod("new", "shop", db, "Pending"));
        assert!(Writers::among(pods, "shop", "db").has_other_pods_than(&before));
    }
}
