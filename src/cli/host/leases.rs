//! How long a server stays down before a release that knows nothing of held leases starts in its place. Pure.
//!
//! A single server keeps the renewals of Leases in memory, so a crash or a full disk loses them. Releases before 0.3 would
//! then give a Lease to a second holder while the first still counts on it. See `docs/development/design/store.md`.

use std::time::Duration;

use skiff_base::version::skiff_release;

/// Longer Leases are renewed durably.
const DURATION_SECS_MAX: u64 = 60;
/// The first release with renewals in memory.
const FIRST_RELEASE: (u64, u64) = (0, 3);

/// Makes kubectl print the durations of the Leases of leader elections.
pub const LIST_DURATIONS: [&str; 5] = [
    "get",
    "leases",
    "--all-namespaces",
    "--field-selector=metadata.namespace!=kube-node-lease",
    "-ojsonpath={.items[*].spec.leaseDurationSeconds}",
];

/// Whether a server of the version `last` may have lost renewals that one of the version `next` would not make up for.
pub fn are_at_risk(last: &str, next: &str) -> bool {
    skiff_release(last).is_some_and(|last| last >= FIRST_RELEASE)
        && skiff_release(next).is_some_and(|next| next < FIRST_RELEASE)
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

    #[test]
    fn only_a_step_back_to_before_0_3_risks_leases() {
        let risks = |last: &str, next: &str| {
            are_at_risk(&format!("v1.36.2+skiff{last}"), &format!("skiff v1.36.2+skiff{next}"))
        };
        assert!(risks("0.3.0", "0.2.0") && risks("1.0.0-rc.1", "0.1.0"));
        assert!(!risks("0.5.0", "0.3.0") && !risks("0.2.0", "0.1.0"));
    }

    #[test]
    fn the_pause_is_the_longest_lease_that_may_have_lost_a_renewal() {
        assert_eq!([Some("15 3600 30"), Some(""), None].map(|listed| pause(listed).as_secs()), [30, 0, 60]);
    }
}
