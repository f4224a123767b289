//! How long a server stays down before a release that knows nothing of held leases starts in its place. Pure.
//!
//! Servers keep the renewals of Leases in memory, so a crash or a full disk loses them. An earlier release could
//! then give a Lease to a second holder while the first still counts on it. See `docs/development/design/store.md`.

use std::time::Duration;

use skiff_base::version::skiff_release;

/// Longer Leases are renewed durably.
const DURATION_SECS_MAX: u64 = 60;
/// The first release with renewals in memory, on a single server and on several.
const FIRST_RELEASE_ALONE: (u64, u64) = (0, 3);
const FIRST_RELEASE_WITH_PEERS: (u64, u64) = (0, 5);

/// Makes kubectl print the durations of the Leases of leader elections.
pub const LIST_DURATIONS: [&str; 5] = [
    "get",
    "leases",
    "--all-namespaces",
    "--field-selector=metadata.namespace!=kube-node-lease",
    "-ojsonpath={.items[*].spec.leaseDurationSeconds}",
];

/// Whether a server of the version `last` may have lost renewals that one of the version `next` would not make up for.
pub fn are_at_risk(last: &str, next: &str, has_peers: bool) -> bool {
    let first = if has_peers { FIRST_RELEASE_WITH_PEERS } else { FIRST_RELEASE_ALONE };
    skiff_release(last).is_some_and(|last| last >= first) && skiff_release(next).is_some_and(|next| next < first)
}

/// The time after which every lost renewal has run out. `durations` is `None` if the server has not listed them.
pub fn pause(durations: Option<&str>) -> Duration {
    let Some(durations) = durations else { return Duration::from_secs(DURATION_SECS_MAX) };
    let secs = durations.split_whitespace().filter_map(|secs| secs.parse().ok());
    Duration::from_secs(secs.filter(|secs| *secs <= DURATION_SECS_MAX).max().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn risks(last: &str, next: &str, has_peers: bool) -> bool {
        are_at_risk(&format!("v1.36.2+skiff{last}"), &format!("skiff v1.36.2+skiff{next}"), has_peers)
    }

    #[test]
    fn only_a_step_back_to_before_0_3_risks_the_leases_of_a_single_server() {
        assert!(risks("0.3.0", "0.2.0", false) && risks("1.0.0-rc.1", "0.1.0", false));
        assert!(!risks("0.5.0", "0.3.0", false) && !risks("0.2.0", "0.1.0", false));
    }

    #[test]
    fn only_a_step_back_to_before_0_5_risks_the_leases_of_several_servers() {
        assert!(risks("0.5.0", "0.4.0", true) && risks("0.6.0", "0.2.0", true));
        assert!(!risks("0.6.0", "0.5.0", true) && !risks("0.4.0", "0.2.0", true));
    }

    #[test]
    fn the_pause_is_the_longest_lease_that_may_have_lost_a_renewal() {
        assert_eq!([Some("15 3600 30"), Some(""), None].map(|listed| pause(listed).as_secs()), [30, 0, 60]);
    }
}
