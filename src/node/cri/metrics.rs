//! Metrics of CRI calls, with upstream's names.

use std::sync::Arc;

use skiff_base::metrics;

metrics::metrics! { Kubelet:
    RUNTIME_CALLS: Counter = "kubelet_runtime_operations_total" ["operation_type"] "Number of CRI calls.";
    RUNTIME_ERRORS: Counter = "kubelet_runtime_operations_errors_total" ["operation_type"] "Number of failed CRI calls.";
    RUNTIME_SECONDS: Histogram = "kubelet_runtime_operations_duration_seconds" ["operation_type"]
        "Duration of CRI calls, in seconds.";
}

/// Measures a CRI call: `RuntimeCall::start(name).end(call.await)`.
pub struct RuntimeCall {
    errors: Arc<metrics::Counter>,
    _timer: metrics::Timer,
}

impl RuntimeCall {
    pub fn start(method: &str) -> Self {
        let operation = method.replace("pod_sandbox", "podsandbox");
        RUNTIME_CALLS.with(&[&operation]).add(1);
        Self { errors: RUNTIME_ERRORS.with(&[&operation]), _timer: RUNTIME_SECONDS.timer(&[&operation]) }
    }

    pub fn end<T, E>(self, result: Result<T, E>) -> Result<T, E> {
        self.errors.add(u64::from(result.is_err()));
        result
    }
}
