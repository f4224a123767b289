//! Removes the pods of a node, by the rules of `kubectl drain`.

use serde::Deserialize;

use skiff_client::{DeleteOptions, ObjectView, Snapshot};
use skiff_controllers::runtime::plan::Step;
use skiff_object::kind::POD;
use skiff_object::tree::json;
use skiff_object::view::{LabelSelector, Pod};
use skiff_object::{Timestamp, TreePath};

const MIRROR: &str = "kubernetes.io/config.mirror";

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Drain {
    force: bool,
    disable_eviction: bool,
    ignore_daemon_sets: Option<bool>,
    delete_emptydir_data: Option<bool>,
    delete_local_data: Option<bool>,
    grace_period: Option<i64>,
    skip_wait_for_delete_timeout: i64,
    pod_selector: LabelSelector,
}

impl Drain {
    /// The pods that have yet to leave `node`, whose drain began at `since`. Fails if one of them must not be removed.
    pub(crate) fn remaining(
        &self,
        snap: &Snapshot,
        node: &str,
        since: Timestamp,
    ) -> Result<Vec<ObjectView<Pod>>, String> {
        let mut pods = snap.pods_on_node(node);
        // The replacement of a pod that tolerates the cordon may come back, again and again.
        // A time in the future is from a clock that was ahead.
        let is_later =
            |pod: &ObjectView<Pod>| pod.meta().creation_timestamp.is_some_and(|at| since < at && at <= snap.now());
        pods.retain(|pod| !is_later(pod) && !self.skips(snap, pod));
        pods.sort_by_cached_key(name);
        match pods.iter().find_map(|pod| Some((pod, self.objection(pod)?))) {
            Some((pod, objection)) => Err(format!("pod {} {objection}", name(pod))),
            None => Ok(pods),
        }
    }

    /// An eviction, which the API server refuses if it would violate a PodDisruptionBudget.
    pub(crate) fn removal(&self, pod: &ObjectView<Pod>) -> Step {
        let grace_period_seconds = self.grace_period.filter(|secs| *secs >= 0);
        let options = DeleteOptions { grace_period_seconds, ..DeleteOptions::of_uid(pod.uid()) };
        let (kind, key) = (POD.clone(), pod.key().clone());
        if self.disable_eviction {
            return Step::Delete { kind, key, options, step_events: None };
        }
        let body = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"namespace": pod.namespace(), "name": pod.name()},
            "deleteOptions": options.to_tree(),
        });
        Step::Post { kind, key, subresource: "eviction", body }
    }

    fn skips(&self, snap: &Snapshot, pod: &ObjectView<Pod>) -> bool {
        let (meta, patience) = (pod.meta(), self.skip_wait_for_delete_timeout);
        pod.is_terminal()
            || meta.annotation(MIRROR).is_some()
            || !self.pod_selector.matches(&meta.labels)
            || (is_daemon(pod) && self.ignore_daemon_sets != Some(false))
            || meta.deletion_timestamp().is_some_and(|at| patience > 0 && snap.now().secs_since(at) > patience)
    }

    fn objection(&self, pod: &ObjectView<Pod>) -> Option<&'static str> {
        let keeps_data = [self.delete_emptydir_data, self.delete_local_data].contains(&Some(false));
        if pod.is_deleting() {
            None
        } else if is_daemon(pod) {
            Some("belongs to a DaemonSet: set spec.drain.ignoreDaemonSets")
        } else if pod.meta().controller().is_none() && !self.force {
            Some("has no controller: set spec.drain.force to delete it")
        } else if keeps_data && pod.object().tree().items("spec.volumes").iter().any(|it| it.at("emptyDir").is_some()) {
            Some("has an emptyDir volume: set spec.drain.deleteEmptydirData to delete it")
        } else {
            None
        }
    }
}

pub fn name(pod: &ObjectView<Pod>) -> String {
    format!("{}/{}", pod.namespace(), pod.name())
}

fn is_daemon(pod: &ObjectView<Pod>) -> bool {
    pod.meta().controller().is_some_and(|owner| owner.kind == "DaemonSet")
}
