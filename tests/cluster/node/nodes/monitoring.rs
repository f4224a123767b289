//! The metrics that kube-prometheus and the dashboard read.

use serde_json::Value;

use super::site::Site;

/// Pages, and metrics that are above zero on them.
const EXPECTED: [(&str, &str); 4] = [
    (
        "/metrics",
        "apiserver_client_certificate_expiration_seconds_sum workqueue_adds_total
         workqueue_queue_duration_seconds_count rest_client_requests_total scheduler_schedule_attempts_total
         scheduler_pod_scheduling_sli_duration_seconds_sum",
    ),
    (
        "/api/v1/nodes/n1/proxy/metrics",
        "kubelet_runtime_operations_duration_seconds_sum kubelet_pod_start_duration_seconds_sum
         kubelet_pleg_relist_duration_seconds_sum storage_operation_duration_seconds_sum volume_manager_total_volumes
         kubeproxy_network_programming_duration_seconds_sum coredns_dns_responses_total process_resident_memory_bytes
         skiff_log_history_bytes skiff_log_forward_lines_total",
    ),
    (
        "/api/v1/nodes/n1/proxy/metrics/cadvisor",
        "container_memory_usage_bytes container_network_receive_bytes_total container_network_transmit_packets_total
         container_spec_cpu_shares container_start_time_seconds container_last_seen",
    ),
    ("/api/v1/nodes/n1/proxy/metrics/slis", "kubernetes_healthcheck"),
];

/// `pod` runs on the server.
pub fn components_report_their_work(site: &Site, pod: &str) {
    let get = |path: &str| site.try_kubectl(&format!("get --raw {path}")).unwrap_or_default();
    site.kubectl(&format!("run scheduled --restart=Never --image={} -- true", super::IMAGE));
    site.wait("DNS", |site| site.exec(pod, "nslookup kubernetes.default.svc.cluster.local").contains("Name:"));
    for (path, names) in EXPECTED {
        site.wait(names, |_| {
            let page = get(path);
            names
                .split_whitespace()
                .all(|name| page.lines().any(|line| line.starts_with(name) && !line.ends_with(" 0")))
        });
    }
    for (path, pointer) in [
        ("/api/v1/nodes/n1/proxy/stats/summary", "/node/cpu/usageNanoCores"),
        ("/api/v1/nodes/n1/proxy/stats/summary", "/node/network/rxBytes"),
        ("/api/v1/nodes/n1/proxy/stats/summary", "/node/systemContainers/1/memory/workingSetBytes"),
        ("/apis/metrics.k8s.io/v1beta1/nodes/n1?history", "/0/0/2"),
    ] {
        site.wait(pointer, |_| {
            let document: Value = serde_json::from_str(&get(path)).unwrap_or_default();
            document.pointer(pointer).and_then(Value::as_u64) > Some(0)
        });
    }
}
