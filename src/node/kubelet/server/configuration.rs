//! `/configz`: the configuration as a KubeletConfiguration.

use std::collections::BTreeMap;

use crate::cgroups::tree::Cgroups;
use crate::config::Taint;
use crate::context::Context;
use crate::evict::signals::{Threshold, bytes};
use crate::node::HEARTBEATS_PER_WRITE;
use crate::node::lease::HEARTBEATS_PER_LEASE;
use skiff_base::duration::show_secs as go_duration;
use skiff_object::Tree;
use skiff_object::tree::json;

pub fn of(ctx: &Context) -> Tree {
    let config = &ctx.config;
    let reserved = &config.reserved;
    let settings = &config.settings;
    let eviction = &settings.eviction;
    let images = settings.image_collection;
    let soft_grace: BTreeMap<&str, String> =
        eviction.soft.iter().map(|(threshold, grace)| (threshold.signal.name, go_duration(*grace))).collect();
    let period = |(priority, period): &(i64, std::time::Duration)| json!({ "priority": priority, "shutdownGracePeriodSeconds": period.as_secs() });
    let shutdown: Vec<Tree> = settings.shutdown.groups().iter().map(period).collect();

    json!({ "kubeletconfig": {
        "kind": "KubeletConfiguration",
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "address": config.listen.ip().to_string(),
        "port": config.listen.port(),
        "authentication": { "anonymous": { "enabled": false }, "webhook": { "enabled": true } },
        "authorization": { "mode": "Webhook" },
        "cgroupDriver": ctx.cgroups.as_ref().map_or("", |cgroups| cgroups.driver().as_str()),
        "cgroupRoot": ctx.cgroups.as_ref().map_or_else(String::new, Cgroups::root_path),
        "clusterDNS": config.cluster_dns.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "clusterDomain": config.cluster_domain,
        "allowedUnsafeSysctls": settings.unsafe_sysctls.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "containerLogMaxFiles": settings.log_rotation.files_max,
        "containerLogMaxSize": bytes(settings.log_rotation.bytes_max),
        "cpuCFSQuota": !settings.limits.ignores_cpu_limits,
        "cpuManagerPolicy": if ctx.cpus.is_some() { "static" } else { "none" },
        "crashLoopBackOff": { "maxContainerRestartPeriod": go_duration(settings.restart_delay_max) },
        "evictionHard": by_signal(&reserved.eviction_hard),
        "evictionMaxPodGracePeriod": i32::try_from(eviction.soft_grace_seconds).unwrap_or(-1),
        "evictionMinimumReclaim": by_signal(&eviction.reclaim),
        "evictionPressureTransitionPeriod": go_duration(eviction.transition),
        "evictionSoft": by_signal(eviction.soft.iter().map(|(threshold, _)| threshold)),
        "evictionSoftGracePeriod": soft_grace,
        "imageGCHighThresholdPercent": images.high_percent,
        "imageGCLowThresholdPercent": images.low_percent,
        "imageMaximumGCAge": go_duration(images.unused_max.unwrap_or_default()),
        "imageMinimumGCAge": go_duration(images.age_min),
        "kubeReserved": reserved.kube,
        "maxPods": config.pods_max,
        "nodeStatusReportFrequency": go_duration(HEARTBEATS_PER_WRITE * settings.heartbeat_interval),
        "nodeStatusUpdateFrequency": go_duration(settings.heartbeat_interval),
        "nodeLeaseDurationSeconds": HEARTBEATS_PER_LEASE * settings.heartbeat_interval.as_secs(),
        "podLogsDir": ctx.paths.pod_logs.display().to_string(),
        "maxParallelImagePulls": settings.parallel_pulls_max,
        "memorySwap": { "swapBehavior": if settings.limits.allows_swap { "LimitedSwap" } else { "NoSwap" } },
        "podPidsLimit": settings.limits.pod_pids_max.unwrap_or(-1),
        "protectKernelDefaults": settings.protects_kernel_defaults,
        "providerID": config.cloud.provider_id,
        "registerWithTaints": config.taints.iter().map(taint).collect::<Vec<_>>(),
        "resolvConf": config.host_resolv_conf.display().to_string(),
        "seccompDefault": settings.has_default_seccomp,
        "serializeImagePulls": settings.parallel_pulls_max == 1,
        "shutdownGracePeriodByPodPriority": shutdown,
        "singleProcessOOMKill": settings.limits.kills_one_process,
        "staticPodPath": settings.static_pods.as_ref().map(|path| path.to_string_lossy()),
        "systemReserved": reserved.system,
    }})
}

fn taint(taint: &Taint) -> Tree {
    json!({ "key": taint.key, "value": taint.value, "effect": taint.effect })
}

fn by_signal<'a>(thresholds: impl IntoIterator<Item = &'a Threshold>) -> BTreeMap<&'static str, String> {
    thresholds.into_iter().map(|threshold| (threshold.signal.name, threshold.least.to_string())).collect()
}
