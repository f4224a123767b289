//! What fail-over requires of the members.

use super::{Feature, MemberDirectory};
use skiff_store::Store;

/// With fewer votes, the death of one server ends all leases, and nobody is left to start their pods elsewhere.
const VOTES_MIN: usize = 3;

/// Says why this cluster cannot have fail-over now, and what to do.
pub fn failover_obstacle(store: &Store, directory: &MemberDirectory) -> Option<String> {
    let votes = store.members().borrow().voters.len();
    if votes < VOTES_MIN {
        return Some(format!("it needs {VOTES_MIN} votes, and the cluster has {votes}; add servers or a witness"));
    }

    Feature::FAILOVER.check(store, directory).err().map(|closed| closed.to_string())
}
