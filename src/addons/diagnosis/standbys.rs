//! Pods that are not ready on purpose, so that a Service sends only to the active one of their workload.

use crate::containers::READINESS_PROBE_FAILS;
use crate::output::has_any;
use crate::pods;
use crate::problem::Problem;
use crate::reader::Reader;
use crate::workloads::are_siblings;
use skiff_object::kind::POD;
use skiff_object::{ObjectRef, Tree, TreePath};

const ACTIVE_ROLES: [&str; 4] = ["active", "leader", "master", "primary"];
/// A standby answers or writes these words. "Leader" is no sign, since a pod that has lost its leader writes that too.
const PASSIVE_ROLES: [&str; 2] = ["passive", "standby"];
pub const REVISION_LABEL: &str = "controller-revision-hash";

/// Whether the `problem` of an unready pod is only that it waits for its turn.
pub fn is_standby(reader: &Reader<'_>, pod: &ObjectRef, tree: &Tree, problem: &Problem) -> bool {
    if problem.reason != READINESS_PROBE_FAILS {
        return false;
    }

    // It has the answer to the probe and the end of the log.
    let failure = &problem.chain[0].message;
    let mut probes = tree.items("spec.containers").iter().filter_map(|container| container.at("readinessProbe"));
    if !has_any(failure, &PASSIVE_ROLES) && !probes.any(asks_for_role) {
        return false;
    }

    // A ready pod of the same template shows that the probe can succeed.
    let is_active = |other: &ObjectRef| {
        are_siblings(reader, pod, other)
            && other.meta().label(REVISION_LABEL) == pod.meta().label(REVISION_LABEL)
            && reader.may_scan(other)
            && pods::is_ready(other)
    };
    reader.list(&POD, pod.key().namespace()).unwrap_or_default().iter().any(is_active)
}

/// Whether its path or its command ends with a role, like `/leader`. A script may have one in its name for other reasons.
fn asks_for_role(probe: &Tree) -> bool {
    let text = probe.items("exec.command").last().and_then(Tree::as_str).unwrap_or(probe.text("httpGet.path"));
    let last = text.split(|it: char| !it.is_ascii_alphabetic()).rfind(|word| !word.is_empty());
    last.is_some_and(|word| ACTIVE_ROLES.contains(&word))
}
