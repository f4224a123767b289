//! Metrics endpoints, with upstream's metric names.

use crate::config::ServingTls;
use crate::context::Context;
use crate::pods::manager::Pods;
use crate::pods::seen::State;
use crate::usage::Used;
use crate::usage::stats::{PodStats, StatsSnapshot};
use skiff_base::metrics::{self, Endpoint, Samples};
use skiff_object::Timestamp;
use skiff_volumes::metrics::ClaimUse;

const NANOS: f64 = 1e9;

/// `/metrics`: the kubelet and the other components of the node. Blocks.
pub fn own(ctx: &Context, pods: &Pods, claims: &[ClaimUse]) -> String {
    let mut text = String::new();
    let node = ctx.config.node_name.as_str();
    Samples::new(&mut text, "kubelet_node_name", "gauge", "The node's name. The count is always 1.")
        .add(&[("node", node)], 1);
    let all = pods.all();
    let running = all.iter().filter(|(_, seen)| seen.sandboxes.iter().any(|sandbox| sandbox.is_ready)).count();
    Samples::new(&mut text, "kubelet_running_pods", "gauge", "Number of pods that have a running pod sandbox")
        .add(&[], running);
    let mut states = [("created", 0), ("exited", 0), ("running", 0), ("unknown", 0)];
    for instance in all.iter().flat_map(|(_, seen)| &seen.instances) {
        let index = match instance.state {
            State::Created => 0,
            State::Exited(_) => 1,
            State::Running { .. } => 2,
            State::Unknown => 3,
        };
        states[index].1 += 1;
    }
    let mut samples =
        Samples::new(&mut text, "kubelet_running_containers", "gauge", "Number of containers currently running");
    for (state, count) in states {
        samples.add(&[("container_state", state)], count);
    }
    let (intents, records) = ctx.images.pull_records.count();
    for (name, help, count) in [
        ("kubelet_imagemanager_ondisk_pullintents", "Number of ImagePullIntents stored on disk.", intents),
        ("kubelet_imagemanager_ondisk_pulledrecords", "Number of ImagePulledRecords stored on disk.", records),
    ] {
        Samples::new(&mut text, name, "gauge", help).add(&[], count);
    }
    ctx.counts.write(&mut text);
    ctx.volumes.mounts.write(claims, &mut text);
    metrics::render(Endpoint::Kubelet, &mut text);
    Samples::new(&mut text, "kubernetes_build_info", "gauge", "Version of the kubelet.")
        .add(&[("git_version", &ctx.config.version)], 1);
    certificates(&mut text, &ctx.config.tls, ctx.now().as_secs());
    text
}

/// `/metrics/slis`: whether the container runtime responds.
pub async fn slis(ctx: &Context) -> String {
    let (mut text, is_healthy) = (String::new(), ctx.cri.version("v1").await.is_ok());
    Samples::new(&mut text, "kubernetes_healthcheck", "gauge", "Result of a health check.")
        .add(&[("name", "container-runtime"), ("type", "healthz")], u8::from(is_healthy));
    text
}

/// Lifetime and renewal errors of the kubelet's certificates.
fn certificates(text: &mut String, tls: &ServingTls, now_secs: i64) {
    let of = [
        (
            Some(&tls.serving),
            "kubelet_certificate_manager_server_ttl_seconds",
            "kubelet_server_expiration_renew_errors",
            "Seconds that the kubelet's serving certificate is good for, negative once it is over.",
        ),
        (
            tls.client.as_ref(),
            "kubelet_certificate_manager_client_ttl_seconds",
            "kubelet_certificate_manager_client_expiration_renew_errors",
            "Seconds that the kubelet's client certificate is good for, negative once it is over.",
        ),
    ];
    for (current, ttl, errors, help) in of {
        let Some(current) = current else { continue };
        Samples::new(text, ttl, "gauge", help).add(&[], current.ends_secs().saturating_sub(now_secs));
        Samples::new(text, errors, "counter", "Counter of certificate renewal errors.").add(&[], current.failures());
    }
}

/// `/metrics/resource`: resource usage of pods and containers, with timestamps so that rates are exact.
pub fn resource(measured: &StatsSnapshot) -> String {
    let mut text = String::new();
    let mut per_container = |name, kind, help, value: &dyn Fn(&PodStats, &Used) -> Option<String>| {
        let mut samples = Samples::new(&mut text, name, kind, help);
        for pod in &measured.pods {
            for one in &pod.containers {
                let labels = [("container", &*one.container), ("namespace", &*one.namespace), ("pod", &*one.pod)];
                if let Some(value) = value(pod, one) {
                    samples.add(&labels, value);
                }
            }
        }
    };
    per_container(
        "container_cpu_usage_seconds_total",
        "counter",
        "[STABLE] Cumulative cpu time consumed by the container in core-seconds",
        &|_, one| Some(timed(one.cpu_nanos as f64 / NANOS, one.at())),
    );
    per_container(
        "container_memory_working_set_bytes",
        "gauge",
        "[STABLE] Current working set of the container in bytes",
        &|_, one| Some(timed(one.memory_bytes as f64, one.at())),
    );
    per_container(
        "container_start_time_seconds",
        "gauge",
        "[STABLE] Start time of the container since unix epoch in seconds",
        &|pod, one| Some((pod.started_at(one)?.as_nanos() as f64 / NANOS).to_string()),
    );
    let node = [
        (
            "node_cpu_usage_seconds_total",
            "counter",
            "[STABLE] Cumulative cpu time consumed by the node in core-seconds",
            measured.node.cpu_nanos as f64 / NANOS,
        ),
        (
            "node_memory_working_set_bytes",
            "gauge",
            "[STABLE] Current working set of the node in bytes",
            measured.node.working_set_bytes as f64,
        ),
    ];
    for (name, kind, help, value) in node {
        Samples::new(&mut text, name, kind, help).add(&[], timed(value, measured.at));
    }
    let mut per_pod = |name, kind, help, value: &dyn Fn(&PodStats) -> f64| {
        let mut samples = Samples::new(&mut text, name, kind, help);
        for one in &measured.pods {
            samples.add(&[("namespace", one.pod.namespace()), ("pod", one.pod.name())], timed(value(one), measured.at));
        }
    };
    per_pod(
        "pod_cpu_usage_seconds_total",
        "counter",
        "[STABLE] Cumulative cpu time consumed by the pod in core-seconds",
        &|one| one.group.cpu_nanos as f64 / NANOS,
    );
    per_pod("pod_memory_working_set_bytes", "gauge", "[STABLE] Current working set of the pod in bytes", &|one| {
        one.group.working_set_bytes as f64
    });
    Samples::new(
        &mut text,
        "resource_scrape_error",
        "gauge",
        "[STABLE] 1 if there was an error while getting container metrics, 0 otherwise",
    )
    .add(&[], 0);
    text
}

/// A value and its timestamp in milliseconds.
fn timed(value: f64, at: Timestamp) -> String {
    format!("{value} {}", at.as_nanos() / 1_000_000)
}
