//! The fields of a KubeletConfiguration that skiff can ignore. They tune upstream's kubelet, or name a protection that
//! skiff always has, or loosen one. Any other field without an equivalent stops the start, and so does a typing mistake.

/// With all fields below them. Some values of these still [ask for a protection](crate::protections::unmet_by_kubelet).
const FIELDS: &str = "address apiVersion authentication authorization cgroupRoot cgroupsPerQOS clusterDNS clusterDomain \
    configMapAndSecretChangeDetectionStrategy containerLogMaxWorkers containerLogMonitorInterval containerRuntimeEndpoint \
    contentType cpuCFSQuotaPeriod cpuManagerPolicyOptions cpuManagerReconcilePeriod enableContentionProfiling \
    enableControllerAttachDetach enableDebugFlagsHandler enableDebuggingHandlers enableProfilingHandler enableServer \
    enableSystemLogHandler enableSystemLogQuery enforceNodeAllocatable eventBurst eventRecordQPS failCgroupV1 failSwapOn \
    featureGates fileCheckFrequency hairpinMode healthzBindAddress healthzPort httpCheckFrequency \
    imagePullCredentialsVerificationPolicy imageServiceEndpoint iptablesDropBit iptablesMasqueradeBit \
    kernelMemcgNotification kubeAPIBurst kubeAPIQPS kubeReservedCgroup kubeletCgroups localStorageCapacityIsolation logging \
    makeIPTablesUtilChains maxOpenFiles memoryManagerPolicy memoryReservationPolicy memoryThrottlingFactor \
    nodeLeaseDurationSeconds nodeStatusMaxImages nodeStatusReportFrequency oomScoreAdj podCIDR podLogsDir podsPerCore \
    preloadedImagesVerificationAllowlist qosReserved readOnlyPort registerNode registryBurst registryPullQPS reservedMemory \
    rotateCertificates runOnce runtimeRequestTimeout serverTLSBootstrap showHiddenMetricsForVersion staticPodURL \
    staticPodURLHeader streamingConnectionIdleTimeout syncFrequency systemCgroups systemReservedCgroup tlsCertFile \
    tlsCipherSuites tlsMinVersion tlsPrivateKeyFile topologyManagerPolicy topologyManagerPolicyOptions topologyManagerScope \
    tracing userNamespaces volumePluginDir volumeStatsAggPeriod";

pub fn is_harmless(field: &str) -> bool {
    FIELDS.split(' ').any(|known| field.split('.').next() == Some(known))
}
