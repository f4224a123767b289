//! How many pods a workload may create at once, whatever its `replicas` or `parallelism`.
//!
//! All objects are in memory, and a typo can ask for two billion pods. Nodes limit how many run. This limits how many
//! wait for a node.

use crate::runtime::Plan;
use skiff_client::{EventType, ObjectView};
use skiff_object::View;
use skiff_object::view::Pod;

/// Maximum number and size of the pods in one plan. The rest follow once these are observed.
const PODS_MAX: usize = 500;
const PODS_BYTES_MAX: usize = 2 << 20;
/// Maximum size of a workload's pods that wait for a node: about 5,000 ordinary ones.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// The number of pods of `owner` that fit into one plan.
pub fn per_plan<V: View>(owner: &ObjectView<V>) -> usize {
    // The owner contains the template.
    (PODS_BYTES_MAX / owner.object().bytes_len().max(1)).clamp(1, PODS_MAX)
}

/// How many of its `missing` pods `owner` may create now. If none, an event says why.
pub fn allowed<V: View>(owner: &ObjectView<V>, pods: &[ObjectView<Pod>], missing: usize, plan: &mut Plan) -> usize {
    if missing == 0 {
        return 0;
    }

    let waiting = || pods.iter().filter(|pod| waits_for_node(pod));
    if waiting().map(|pod| pod.object().bytes_len()).sum::<usize>() >= WAITING_BYTES_MAX {
        let message = format!("{} pods wait for a node; more are created when they have one", waiting().count());
        plan.event(owner, EventType::Warning, "TooManyPendingPods", message);
        return 0;
    }
    missing.min(per_plan(owner))
}

/// Not by `spec.nodeName`: a template can name a node that does not exist.
fn waits_for_node(pod: &ObjectView<Pod>) -> bool {
    let is_placed = || pod.condition("PodScheduled").is_some_and(|condition| condition.status == "True");
    pod.status.phase == "Pending" && !is_placed()
}

#[cfg(test)]
mod tests {
    use crate::runtime::Controller;
    use crate::testing::{plan_of, situation};
    use crate::{job, replicaset, statefulset};

    const WORKLOADS: [(&Controller, &str); 3] = [
        (&replicaset::REPLICA_SETS, "rs web replicas=2147483647"),
        (&statefulset::CONTROLLER, "sts web replicas=2147483647 spec.podManagementPolicy=Parallel"),
        (&job::CONTROLLER, "job web spec.parallelism=2147483647 spec.completions=2147483647"),
    ];

    fn plan(controller: &Controller, text: &str) -> String {
        plan_of(controller, situation(text)[0].key(), text)
    }

    #[test]
    fn a_plan_has_a_limited_number_and_size_of_pods() {
        for (controller, workload) in WORKLOADS {
            assert_eq!(plan(controller, workload).matches("create pod/").count(), 500, "{workload}");

            let large = format!("{workload} metadata.annotations.a={}", "x".repeat(1_000_000));
            assert_eq!(plan(controller, &large).matches("create pod/").count(), 2, "{workload}");
        }
    }

    #[test]
    fn no_pods_are_added_while_many_wait_for_a_node() {
        let filler = "x".repeat(1 << 20);
        let pod = |n| format!("\npod web-{n} owner=web status.phase=Pending metadata.annotations.a={filler}");
        let pods: String = (0..16).map(pod).collect();

        for (controller, workload) in WORKLOADS {
            let plan = plan(controller, &format!("{workload}{pods}"));
            assert!(plan.contains("TooManyPendingPods") && !plan.contains("create pod/"), "{workload}");
        }
    }
}
