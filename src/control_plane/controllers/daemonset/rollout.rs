//! DaemonSet rolling updates: deletes old pods a few at a time or, with `maxSurge`, creates new ones first.

use super::{Changes, GENERATION_ANNOTATION, GENERATION_LABEL, HASH_LABEL, NodeState, oldest_first};
use crate::shared::pods::is_available;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::Tree;
use skiff_object::view::{DaemonSet, IntOrPercent, Pod, RollingUpdate};

/// The inputs of a rolling update.
pub struct Rollout<'a> {
    pub snap: &'a Snapshot,
    pub set: &'a ObjectView<DaemonSet>,
    pub template: &'a Tree,
    /// The hash of the current template.
    pub hash: &'a str,
    /// The hashes of further revisions with that template, as another version or a restore leaves them.
    pub equal_hashes: Vec<&'a str>,
}

impl Rollout<'_> {
    /// Whether the pod has the current template.
    ///
    /// Its hash does not show that if revisions were lost, or the API has gained a default. Then the generation of the
    /// template does, unless the pod is from an earlier set, which has counted its own.
    pub(crate) fn is_new(&self, pod: &ObjectView<Pod>) -> bool {
        let generation = self.set.meta().annotation(GENERATION_ANNOTATION);
        let has_generation = generation.is_some() && pod.meta().label(GENERATION_LABEL) == generation;
        let is_own = pod.meta().creation_timestamp >= self.set.meta().creation_timestamp;
        let hash = pod.meta().label(HASH_LABEL);
        hash.is_some_and(|hash| hash == self.hash || self.equal_hashes.contains(&hash)) || (has_generation && is_own)
    }

    pub fn is_available(&self, pod: &ObjectView<Pod>) -> bool {
        is_available(pod, self.set.spec.min_ready_seconds, self.snap.now())
    }

    pub(crate) fn may_surge(&self) -> bool {
        self.surge(1) > 0
    }

    fn surge(&self, nodes: usize) -> usize {
        limit(self.set, nodes, |rolling| rolling.max_surge.as_ref())
    }

    fn has_available_pod(&self, node: &NodeState) -> bool {
        node.pods.iter().any(|pod| !pod.is_deleting() && self.is_available(pod))
    }

    /// Terminated pods are deleted after their back-off.
    fn old_pod<'n>(&self, node: &'n NodeState) -> Option<&'n ObjectView<Pod>> {
        node.pods.iter().find(|pod| pod.is_active() && !self.is_new(pod))
    }

    /// The excess pods on a node: all but the oldest. With `maxSurge`, the oldest of each template stays until the new
    /// pod is available or the old one is not ready.
    pub(crate) fn excess<'p>(&self, alive: &[&'p ObjectView<Pod>]) -> Vec<&'p ObjectView<Pod>> {
        let sorted = oldest_first(alive);
        if !self.may_surge() {
            return sorted.into_iter().skip(1).collect();
        }
        let (new, old): (Vec<_>, Vec<_>) = sorted.into_iter().partition(|pod| self.is_new(pod));
        let replaced = match (new.first(), old.first()) {
            (Some(new), Some(old)) => !old.is_ready() || self.is_available(new),
            _ => false,
        };
        new.into_iter().skip(1).chain(old.into_iter().skip(usize::from(!replaced))).collect()
    }
}

/// Resolves `maxSurge` or `maxUnavailable` for this number of nodes.
fn limit(set: &DaemonSet, nodes: usize, of: fn(&RollingUpdate) -> Option<&IntOrPercent>) -> usize {
    let strategy = &set.spec.update_strategy;
    let rolling = strategy.rolling_update.as_ref().filter(|_| strategy.kind != "OnDelete");
    let count = rolling.and_then(of).and_then(|value| value.of(nodes as i64, true));
    count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0)
}

/// Updates the next nodes to the current template. A node whose taint admits no new pod loses its old one.
pub fn update<'n>(nodes: &'n [NodeState], rollout: &Rollout) -> Changes<'n> {
    if rollout.set.spec.update_strategy.kind == "OnDelete" {
        return Changes::default();
    }
    let desired = nodes.iter().filter(|node| node.wanted).count();
    let involved: Vec<&NodeState> = nodes.iter().filter(|node| node.wanted || !node.pods.is_empty()).collect();
    if rollout.surge(desired) > 0 {
        add_beside(&involved, desired, rollout)
    } else {
        replace(&involved, desired, rollout)
    }
}

/// Deletes old pods within `maxUnavailable`. New ones are created once they are gone.
fn replace<'n>(nodes: &[&'n NodeState], desired: usize, rollout: &Rollout) -> Changes<'n> {
    // A percentage of no nodes is none: then the last pods stay, since nothing could replace them.
    let max = limit(rollout.set, desired, |rolling| rolling.max_unavailable.as_ref()).max(usize::from(desired > 0));
    let unavailable = nodes.iter().filter(|node| !rollout.has_available_pod(node)).count();

    // Deleting an unavailable pod does not reduce availability.
    let old = nodes.iter().filter_map(|&node| rollout.old_pod(node));
    let (available, mut delete): (Vec<_>, Vec<_>) = old.partition(|pod| rollout.is_available(pod));
    delete.extend(available.into_iter().take(max.saturating_sub(unavailable)));
    Changes { delete, create_on: Vec::new() }
}

/// Creates new pods beside old ones, within `maxSurge`.
fn add_beside<'n>(nodes: &[&'n NodeState], desired: usize, rollout: &Rollout) -> Changes<'n> {
    let mut changes = Changes::default();
    let mut surging = 0;
    let mut candidates = Vec::new();
    let mut misplaced = Vec::new();
    for &node in nodes {
        let Some(old) = rollout.old_pod(node) else { continue };

        // A new pod that was rejected counts until its back-off has deleted it.
        if node.pods.iter().any(|pod| !pod.is_deleting() && rollout.is_new(pod)) {
            surging += 1;
            continue;
        }
        match (node.wanted, rollout.is_available(old)) {
            (true, true) => candidates.push(node.name.as_str()),
            (true, false) => changes.create_on.push(&node.name),
            (false, true) => misplaced.push(old),
            (false, false) => changes.delete.push(old),
        }
    }
    changes.create_on.extend(candidates.into_iter().take(rollout.surge(desired).saturating_sub(surging)));

    // A surge promises full availability, so a misplaced pod serves until one elsewhere does.
    let available = nodes.iter().filter(|node| rollout.has_available_pod(node)).count();
    changes.delete.extend(misplaced.into_iter().take(available.saturating_sub(desired)));
    changes
}

#[cfg(test)]
mod tests {
    use crate::daemonset::CONTROLLER;
    use crate::testing::plan_of;
    use skiff_object::kind::DAEMON_SET;

    /// The creates and deletes of pods in the plan, without what follows the name.
    fn steps(situation: &str) -> Vec<String> {
        let plan = plan_of(&CONTROLLER, &DAEMON_SET.key("default", "d"), situation);
        let steps = plan.lines().filter(|line| line.contains(" pod/"));
        steps.map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" ")).collect()
    }

    const SURGE: &str = r#"
        ds d spec.updateStrategy={"type":"RollingUpdate","rollingUpdate":{"maxSurge":1,"maxUnavailable":0}}
        node n1
        node n2
        pod a owner=d node=n1 ready
        pod b owner=d node=n2 ready
    "#;
    const NEW: &str = "pod c owner=d node=n1 labels=app:d,controller-revision-hash:7cdf7fdbdb";

    #[test]
    fn a_surge_puts_new_daemons_beside_old_ones() {
        assert_eq!(steps(SURGE), ["create pod/d-*"]);
        assert_eq!(steps(&format!("{SURGE}\n {NEW}")), [""; 0], "the new one is not ready yet");
        assert_eq!(steps(&format!("{SURGE}\n {NEW} ready")), ["delete pod/a"]);
    }

    #[test]
    fn without_surge_an_old_daemon_goes_first() {
        let replace = SURGE.replace(r#""maxSurge":1,"maxUnavailable":0"#, r#""maxUnavailable":1"#);
        assert_eq!(steps(&replace), ["delete pod/a"]);
    }

    #[test]
    fn a_surge_does_not_wait_for_a_terminating_pod_unless_it_is_switched_off() {
        let terminating = SURGE.replace("n1 ready", "n1 ready deleting");
        assert_eq!(steps(&terminating), ["create pod/d-*"]);
        assert_eq!(steps(&terminating.replace("RollingUpdate", "OnDelete")), [""; 0]);
    }

    #[test]
    fn a_surge_goes_on_when_the_new_pod_becomes_available() {
        let situation = format!("{}\n {NEW} age=9 ready=5", SURGE.replace("ds d", "ds d spec.minReadySeconds=20"));
        assert!(plan_of(&CONTROLLER, &DAEMON_SET.key("default", "d"), &situation).ends_with("again after 15s\n"));
    }

    #[test]
    fn an_update_removes_old_pods_from_tainted_nodes() {
        let tainted = r#"node n1 spec.taints=[{"key":"k","effect":"NoSchedule"}]"#;
        let set = "ds d spec.updateStrategy.rollingUpdate.maxUnavailable";
        let with_limit = |limit: &str| steps(&format!("{set}={limit}\n {tainted}\n pod a owner=d node=n1 ready"));
        assert_eq!(with_limit("1"), ["delete pod/a"]);
        assert_eq!(with_limit("50%"), [""; 0]);

        let surge = SURGE.replace("node n1", tainted);
        assert_eq!(steps(&surge), ["create pod/d-*", "delete pod/a"]);
        assert_eq!(steps(&surge.replace("n2 ready", "n2")), ["create pod/d-*"], "only the misplaced pod serves");
    }

    #[test]
    fn an_update_waits_for_the_deletion_of_duplicates() {
        let pods = "pod a owner=d node=n1 age=90\n pod b owner=d node=n1 ready\n pod c owner=d node=n2 ready";
        assert_eq!(steps(&format!("ds d\n node n1\n node n2\n {pods}")), ["delete pod/b"]);
    }

    #[test]
    fn a_pod_of_the_current_template_generation_stays_whatever_its_hash() {
        let with_age = |age: u8| {
            steps(&format!(
                "ds d annotations=deprecated.daemonset.template.generation:1\n node n1
                 pod a owner=d node=n1 ready age={age} labels=app:d,pod-template-generation:1"
            ))
        };
        assert_eq!(with_age(30), [""; 0]);
        assert_eq!(with_age(90), ["delete pod/a"], "it is from an earlier set");
    }
}
