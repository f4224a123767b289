//! The kubelet's counters and histograms, with upstream's names.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use skiff_base::metrics::{self, Samples};

/// Maximum number of series of a metric, since label values come from pods.
const SERIES_MAX: usize = 2_000;

/// A counter.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Counted {
    name: &'static str,
    help: &'static str,
    labels: &'static [&'static str],
}

macro_rules! counted {
    ($($constant:ident = $name:literal [$($label:literal),*] $help:literal;)*) => {
        $(pub static $constant: Counted = Counted { name: $name, help: $help, labels: &[$($label),*] };)*
    };
}

counted! {
    STARTED_PODS = "kubelet_started_pods_total" [] "Cumulative number of pods started";
    FAILED_PODS = "kubelet_started_pods_errors_total" [] "Cumulative number of errors when starting pods";
    STARTED_USER_NAMESPACES = "kubelet_started_user_namespaced_pods_total" []
        "Number of attempts to start a pod with a user namespace.";
    FAILED_USER_NAMESPACES = "kubelet_started_user_namespaced_pods_errors_total" []
        "Number of errors when starting a pod with a user namespace, or its containers.";
    STARTED_CONTAINERS = "kubelet_started_containers_total" ["container_type"]
        "Cumulative number of containers started";
    FAILED_CONTAINERS = "kubelet_started_containers_errors_total" ["container_type", "code"]
        "Cumulative number of errors when starting containers";
    TERMINATED_CONTAINERS = "kubelet_terminated_containers_total" ["container_type", "exit_code", "reason"]
        "Cumulative number of container terminations.";
    PROBES = "prober_probe_total" ["probe_type", "result", "container", "pod", "namespace", "pod_uid"]
        "Cumulative number of a liveness, readiness or startup probe for a container by result.";
    HOOKS_WITHOUT_TLS = "kubelet_lifecycle_handler_http_fallbacks_total" []
        "The number of times lifecycle handlers successfully fell back to http from https.";
    EVICTIONS = "kubelet_evictions" ["eviction_signal"] "Cumulative number of pod evictions by eviction signal";
    ENSURED_IMAGES = "kubelet_image_manager_ensure_image_requests_total" ["pull_policy", "present_locally", "pull_required"]
        "Number of ensure-image requests processed by the kubelet.";
    PULL_CHECKS = "kubelet_imagemanager_image_mustpull_checks_total" ["result"]
        "Counter for how many times kubelet checked whether credentials need to be re-verified to access an image";
    COLLECTED_IMAGES = "kubelet_image_garbage_collected_total" ["reason"]
        "Total number of images garbage collected by the kubelet, whether through disk usage or image age.";
}

metrics::metrics! { Kubelet:
    pub CGROUP_SECONDS: Histogram = "kubelet_cgroup_manager_duration_seconds" ["operation_type"]
        "Duration of changes to a pod's cgroup, in seconds.";
    pub RELIST_SECONDS: Histogram = "kubelet_pleg_relist_duration_seconds" []
        "Duration of reading a pod's state from the container runtime, in seconds.";
    pub POD_START_SECONDS: Histogram = "kubelet_pod_start_duration_seconds" []
        "Time from first seeing a pod until its first container has started, in seconds.";
    pub POD_WORKER_SECONDS: Histogram = "kubelet_pod_worker_duration_seconds" ["operation_type"]
        "Duration of a pod's actions other than termination, in seconds.";
}

/// A histogram of durations.
#[derive(Debug)]
pub struct Timed {
    name: &'static str,
    help: &'static str,
    labels: &'static [&'static str],
    /// Upper bounds of the buckets in seconds.
    bounds: &'static [f64],
}

/// Prometheus' default buckets.
const USUAL_BOUNDS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

pub(crate) static PROBE_TIMES: Timed = Timed {
    name: "prober_probe_duration_seconds",
    help: "Duration in seconds for a probe response.",
    labels: &["probe_type", "container", "pod", "namespace"],
    bounds: USUAL_BOUNDS,
};
pub(crate) static PULL_TIMES: Timed = Timed {
    name: "kubelet_image_pull_duration_seconds",
    help: "Duration in seconds to pull an image.",
    labels: &["image_size_in_bytes"],
    bounds: &[
        1.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 180.0, 240.0, 300.0, 360.0, 480.0, 600.0, 900.0, 1200.0, 1800.0,
        2700.0, 3600.0,
    ],
};

/// The series of a metric, by their label values.
type ByLabels<T> = BTreeMap<Vec<String>, T>;

/// The metrics of the kubelet.
#[derive(Debug, Default)]
pub struct Counts {
    counters: Mutex<BTreeMap<&'static Counted, ByLabels<u64>>>,
    times: Mutex<BTreeMap<&'static str, (&'static Timed, ByLabels<Times>)>>,
}

/// One series of a histogram.
#[derive(Debug, Default)]
struct Times {
    /// Cumulative counts by bucket.
    buckets: Vec<u64>,
    count: u64,
    seconds: f64,
}

fn owned(values: &[&str]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}

impl Counts {
    /// Increments a counter. `values` are the label values in order.
    pub fn add(&self, what: &'static Counted, values: &[&str]) {
        debug_assert_eq!(what.labels.len(), values.len(), "{} has other labels", what.name);
        let mut families = self.counters.lock();
        let series = families.entry(what).or_default();
        let key = owned(values);
        if series.len() < SERIES_MAX || series.contains_key(&key) {
            *series.entry(key).or_default() += 1;
        }
    }

    /// Observes a duration.
    pub fn time(&self, what: &'static Timed, values: &[&str], took: Duration) {
        debug_assert_eq!(what.labels.len(), values.len(), "{} has other labels", what.name);
        let mut families = self.times.lock();
        let (_, series) = families.entry(what.name).or_insert_with(|| (what, BTreeMap::new()));
        let key = owned(values);
        if series.len() >= SERIES_MAX && !series.contains_key(&key) {
            return;
        }
        let times = series.entry(key).or_default();
        times.buckets.resize(what.bounds.len(), 0);
        let seconds = took.as_secs_f64();
        let fitting = times.buckets.iter_mut().zip(what.bounds).filter(|(_, bound)| seconds <= **bound);
        fitting.for_each(|(bucket, _)| *bucket += 1);
        times.count += 1;
        times.seconds += seconds;
    }

    /// Deletes the series with these label values.
    pub fn forget(&self, values: &[&str]) {
        let stays = |key: &Vec<String>| !values.iter().all(|value| key.iter().any(|known| known == value));
        for series in self.counters.lock().values_mut() {
            series.retain(|key, _| stays(key));
        }
        for (_, series) in self.times.lock().values_mut() {
            series.retain(|key, _| stays(key));
        }
    }

    /// Writes all metrics.
    pub fn write(&self, text: &mut String) {
        for (what, series) in self.counters.lock().iter() {
            let mut samples = Samples::new(text, what.name, "counter", what.help);
            for (values, count) in series {
                samples.add_encoded(&encoded(what.labels, values), count);
            }
        }
        for (what, series) in self.times.lock().values() {
            let mut samples = Samples::new(text, what.name, "histogram", what.help);
            for (values, times) in series {
                let buckets = what.bounds.iter().copied().zip(times.buckets.iter().copied());
                samples.add_histogram(&encoded(what.labels, values), buckets, times.count, times.seconds);
            }
        }
    }
}

fn encoded(labels: &[&str], values: &[String]) -> String {
    metrics::encode(&labels.iter().copied().zip(values.iter().map(String::as_str)).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_written_with_their_labels() {
        let counts = Counts::default();
        for kind in ["container", "init_container", "container"] {
            counts.add(&STARTED_CONTAINERS, &[kind]);
        }
        let mut text = String::new();
        counts.write(&mut text);
        assert!(text.contains("# TYPE kubelet_started_containers_total counter\n"));
        assert!(text.contains("kubelet_started_containers_total{container_type=\"container\"} 2\n"), "{text}");
    }
    #[test]
    fn durations_are_counted_in_every_bucket_that_holds_them() {
        let counts = Counts::default();
        for millis in [30, 2000] {
            counts.time(&PROBE_TIMES, &["Liveness", "c", "p", "ns"], Duration::from_millis(millis));
        }
        let written = || {
            let mut text = String::new();
            counts.write(&mut text);
            text
        };
        let text = written();
        for line in ["_bucket{LABELS,le=\"0.025\"} 0", "_bucket{LABELS,le=\"0.05\"} 1", "_bucket{LABELS,le=\"+Inf\"} 2"]
        {
            let labels = "probe_type=\"Liveness\",container=\"c\",pod=\"p\",namespace=\"ns\"";
            assert!(text.contains(&line.replace("LABELS", labels)), "{line}: {text}");
        }
        counts.forget(&["ns", "other"]);
        assert_eq!(written(), text);
        counts.forget(&["ns", "p"]);
        assert!(!written().contains("Liveness"));
    }
}
