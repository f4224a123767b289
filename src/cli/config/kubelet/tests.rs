//! Settings of the kubelet from flags, `--kubelet-arg` and files.

use std::fs;
use std::time::Duration;

use crate::ServerConfig;
use crate::tests::server_of;

/// `kubelet.yaml` is the main file; the others are drop-ins in the default directory.
fn configured(args: &str, files: &[(&str, &str)]) -> Result<ServerConfig, String> {
    let dir = tempfile::tempdir().unwrap();
    let drop_ins = dir.path().join(super::file::DROP_IN_DIR);
    fs::create_dir_all(&drop_ins).unwrap();
    let main = dir.path().join("kubelet.yaml");
    fs::write(&main, "").unwrap();
    for (name, text) in files {
        fs::write(if *name == "kubelet.yaml" { main.clone() } else { drop_ins.join(name) }, text).unwrap();
    }
    let args = format!("-d {} --kubelet-arg config={} {args}", dir.path().display(), main.display());
    server_of(&args).map_err(|error| format!("{error:#}"))
}

#[test]
fn drop_ins_override_the_file_and_flags_override_both() {
    let main = "kind: KubeletConfiguration\nmaxPods: 1\npodPidsLimit: 1\nseccompDefault: true\ncpuCFSQuota: false
kubeReserved: {cpu: 1, memory: 1Gi}\nallowedUnsafeSysctls: [net.a]\nregisterWithTaints: [{key: a, effect: NoSchedule}]";
    let files = [
        ("kubelet.yaml", main),
        ("20.conf", "\u{feff}maxPods: 3\r\nmemorySwap: {swapBehavior: LimitedSwap}\r\n"),
        ("10.conf", "maxPods: 2\nkubeReserved: {cpu: 2}\nallowedUnsafeSysctls: [net.b*]"),
    ];
    let server = configured("--kubelet-arg pod-max-pids=4 --kubelet-arg seccomp-default=false", &files).unwrap();

    let (node, settings) = (&server.node, &server.node.kubelet);
    assert_eq!((node.pods_max, settings.limits.pod_pids_max, settings.has_default_seccomp), (3, Some(4), false));
    assert!(settings.limits.allows_swap && settings.limits.ignores_cpu_limits);
    assert_eq!(node.resources.reserved.kube, [("cpu", "2"), ("memory", "1Gi")].into());
    assert_eq!(settings.unsafe_sysctls, ["net.b*".parse().unwrap()]);
    assert_eq!(node.taints.len(), 1);
    assert_eq!(server.log.warnings, [""; 0]);
}

#[test]
fn eviction_thresholds_replace_the_defaults_unless_they_are_merged() {
    let file = "evictionHard: {pid.available: 5%}\nevictionSoft: {memory.available: 1Gi}
evictionSoftGracePeriod: {memory.available: 1m}";
    let hard = |more| {
        let node = configured("", &[("kubelet.yaml", file), ("1.conf", more)]).unwrap().node;
        assert_eq!(node.kubelet.eviction.soft[0].1, Duration::from_secs(60));
        node.resources.reserved.eviction_hard.len()
    };
    assert_eq!((hard(""), hard("mergeDefaultEvictionSettings: true")), (1, 6));
}

#[test]
fn shutdown_periods_come_in_both_of_upstreams_forms() {
    let groups = |file| {
        let periods = configured("", &[("1.conf", file)]).unwrap().node.kubelet.shutdown;
        Vec::from_iter(periods.groups().iter().map(|(priority, period)| (*priority, period.as_secs())))
    };
    assert_eq!(groups(""), [(0, 60), (2_000_000_000, 10)]);
    assert_eq!(groups("shutdownGracePeriod: 15s"), [(0, 10), (2_000_000_000, 5)]);
    assert_eq!(groups("shutdownGracePeriod: 0s"), []);
    assert_eq!(groups("shutdownGracePeriodByPodPriority: [{priority: -5, shutdownGracePeriodSeconds: 7}]"), [(-5, 7)]);
}

#[test]
fn what_skiff_lacks_is_named_without_its_value() {
    let file = "failSwapOn: false\nreadOnlyPort: 10255\nfeatureGates: {A: true}\nstaticPodURL: http://u:sesame@h";
    let warnings =
        configured("", &[("kubelet.yaml", file), ("more.yaml", "maxPods: 1")]).unwrap().log.warnings.concat();
    for named in ["readOnlyPort in", "featureGates.A in", "staticPodURL in", "more.yaml"] {
        assert!(warnings.contains(named), "{named}: {warnings}");
    }
    assert!(!warnings.contains("failSwapOn") && !warnings.contains("sesame"));
}

#[test]
fn an_invalid_value_is_refused_with_its_file_and_field() {
    for (text, cause) in [
        ("maxPods: many", "1.conf: field maxPods: invalid value 'many'"),
        ("allowedUnsafeSysctls: [vm.*]", "field allowedUnsafeSysctls: invalid value 'vm.*': expected a name"),
        ("evictionHard: memory.available<1Gi", "field evictionHard: expected a map"),
        ("memorySwap: {swapBehavior: All}", "see --swap-behavior"),
        ("seccompDefault: perhaps", "true or false"),
        ("seccompDefaults: true", "no setting seccompDefaults"),
        ("featureGates: {A: false}", "featureGates.A asks for a protection"),
        ("enableSystemLogHandler: false", "asks for a protection"),
        ("kind: Pod", "expected a KubeletConfiguration"),
        ("a: [", "1.conf"),
        ("evictionSoft: {memory.available: 1Gi}", "needs --eviction-soft-grace-period memory.available="),
        ("cpuManagerPolicy: static", "needs --reserved-cpus"),
        ("imageGCLowThresholdPercent: 90", "at most --image-gc-high-threshold"),
    ] {
        let error = configured("", &[("1.conf", text)]).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn files_that_released_versions_ignored_may_be_missing() {
    let args = "--kubelet-arg config=/missing --image-credential-provider-config /missing";
    assert_eq!(server_of(args).unwrap().log.warnings.len(), 2);
}

fn hard_signals(files: &[(&str, &str)]) -> Vec<&'static str> {
    let hard = configured("", files).unwrap().node.resources.reserved.eviction_hard;
    hard.iter().map(|threshold| threshold.signal.name).collect()
}

#[test]
fn the_zeros_that_kubeadm_writes_are_defaults() {
    let file = "maxPods: 0\nport: 0\nimageMinimumGCAge: 0s\nevictionPressureTransitionPeriod: 0s";
    let node = configured("", &[("kubelet.yaml", file)]).unwrap().node;
    assert_eq!((node.pods_max, node.kubelet_port), (110, 10250));
    assert_eq!(node.kubelet.image_collection.age_min, Duration::from_secs(120));
    assert_eq!(node.kubelet.eviction.transition, Duration::from_secs(300));
}

#[test]
fn thresholds_can_be_turned_off() {
    for hard in ["{}", "{nodefs.available: 100%, memory.available: 0%}", "{containerfs.available: 5%}"] {
        let file = format!("evictionHard: {hard}\nevictionSoft: {{memory.available: 0%}}");
        assert_eq!(hard_signals(&[("kubelet.yaml", &file)]), [""; 0], "{hard}");
    }
}

#[test]
fn a_drop_in_keeps_the_default_thresholds_only_if_asked_to() {
    let drop_in = "evictionHard: {memory.available: 1Gi, imagefs.available: null, imagefs.inodesFree: 0%}";
    assert_eq!(hard_signals(&[("1.conf", drop_in)]), ["memory.available"]);
    assert_eq!(hard_signals(&[("1.conf", "evictionHard: {}")]), hard_signals(&[]));

    let mut signals = hard_signals(&[("1.conf", drop_in), ("2.conf", "mergeDefaultEvictionSettings: true")]);
    signals.sort_unstable();
    assert_eq!(signals, ["memory.available", "nodefs.available", "nodefs.inodesFree"]);
}

#[test]
fn empty_and_absent_values_mean_what_they_mean_to_go() {
    let file = "resolvConf: ''\nmemorySwap: {swapBehavior: LimitedSwap}
shutdownGracePeriodByPodPriority: [{shutdownGracePeriodSeconds: 7}]";
    let node = configured("", &[("kubelet.yaml", file), ("1.conf", "memorySwap: null")]).unwrap().node;
    assert_eq!(node.resolv_conf, Some("/dev/null".into()));
    assert_eq!(node.kubelet.shutdown.groups(), [(0, Duration::from_secs(7))]);
    assert!(!node.kubelet.limits.allows_swap);
}

#[test]
fn contradictions_that_upstream_refuses_are_warnings() {
    for (file, warning) in [
        ("serializeImagePulls: true\nmaxParallelImagePulls: 2", "ignoring serializeImagePulls"),
        ("shutdownGracePeriod: 9s\nshutdownGracePeriodByPodPriority: [{}]", "ignoring shutdownGracePeriod:"),
        ("imageGCHighThresholdPercent: 80", "frees little"),
        ("imageMaximumGCAge: 2m", "is not longer"),
        ("evictionHard: {memory.available: '0'}", "never met"),
    ] {
        let warnings = configured("", &[("kubelet.yaml", file)]).unwrap().log.warnings.concat();
        assert!(warnings.contains(warning), "{file}: {warnings}");
    }
}

#[test]
fn credential_providers_that_cannot_work_as_meant_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("providers.yaml");
    fs::write(dir.path().join("p"), "").unwrap();
    let warnings = |version: &str, images: &str, copies: usize| {
        let version = format!("credentialprovider.kubelet.k8s.io/{version}");
        let entry = format!("- {{name: p, apiVersion: {version}, matchImages: {images}, defaultCacheDuration: 1m}}\n");
        fs::write(&file, format!("providers:\n{}", entry.repeat(copies))).unwrap();
        let flag = "--image-credential-provider";
        let args = format!("{flag}-config {} {flag}-bin-dir {}", file.display(), dir.path().display());
        configured(&args, &[]).unwrap().log.warnings.concat()
    };
    assert_eq!(warnings("v1", "[a.example]", 1), "");
    assert!(warnings("v1", "[]", 1).contains("matchImages is empty"));
    assert!(warnings("v2", "[a.example]", 1).contains("apiVersion is unknown"));
    assert!(warnings("v1", "[a.example]", 2).contains("several credential providers are named p"));
}
