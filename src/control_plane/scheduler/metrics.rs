//! The scheduler's metrics, with upstream's names.

use std::time::Duration;

use skiff_base::metrics::metrics;

metrics! { ApiServer:
    ATTEMPTS: Counter = "scheduler_schedule_attempts_total" ["profile", "result"] "Number of scheduling attempts.";
    ATTEMPT_SECONDS: Histogram = "scheduler_scheduling_attempt_duration_seconds" ["profile", "result"]
        "Duration of node selection and binding, in seconds.";
    pub ALGORITHM_SECONDS: Histogram = "scheduler_scheduling_algorithm_duration_seconds" []
        "Duration of node selection, in seconds.";
    pub POD_SECONDS: Histogram = "scheduler_pod_scheduling_sli_duration_seconds" []
        "Time from a pod's first scheduling attempt until it is bound, in seconds.";
}

/// `result` is `scheduled`, `unschedulable` or `error`.
pub fn attempt(profile: &str, result: &str, took: Duration) {
    ATTEMPTS.with(&[profile, result]).add(1);
    ATTEMPT_SECONDS.with(&[profile, result]).observe(took);
}
