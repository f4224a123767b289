//! What fail-over requires of the members.

use super::{MemberDirectory, version};
use skiff_store::Store;

/// With fewer votes, the death of one server ends all leases, and nobody is left to start their pods elsewhere.
const VOTES_MIN: usize = 3;
/// An earlier release would take the taint of a fenced node for an administrator's word that the machine is off.
const FIRST_RELEASE: (u64, u64) = (0, 5);

/// Says why this cluster cannot have fail-over now, and what to do.
pub fn failover_obstacle(store: &Store, directory: &MemberDirectory) -> Option<String> {
    let votes = store.members().borrow().voters.len();
    if votes < VOTES_MIN {
        return Some(format!("it needs {VOTES_MIN} votes, and the cluster has {votes}; add servers or a witness"));
    }

    let mut servers = directory.all_stored();
    servers.retain(|member| !member.is_removed && !member.is_witness);
    let earlier = version::earlier_than(FIRST_RELEASE, &servers);
    (!earlier.is_empty()).then(|| format!("these servers have to be upgraded first: {}", earlier.join(", ")))
}
