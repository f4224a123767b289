//! The table of checks, with each check's minimum version and the check that it overrides.

use super::policy::{Level, Standard};
use super::subject::{Subject, Violation};
use super::{baseline as b, restricted as r};
use skiff_object::sysctl::SAFE_SYSCTLS;

type Check = fn(&Subject<'_>) -> Option<Violation>;

/// One check as of a version.
struct VersionedCheck {
    id: &'static str,
    level: Level,
    /// The first minor version that it applies to. A later row with the same ID supersedes it.
    from: u32,
    /// The baseline check that it overrides at the restricted level.
    instead_of: &'static str,
    check: Check,
}

const fn baseline(id: &'static str, from: u32, check: Check) -> VersionedCheck {
    VersionedCheck { id, level: Level::Baseline, from, instead_of: "", check }
}

const fn restricted(id: &'static str, from: u32, instead_of: &'static str, check: Check) -> VersionedCheck {
    VersionedCheck { id, level: Level::Restricted, from, instead_of, check }
}

/// In the order in which violations are reported.
const CHECKS: &[VersionedCheck] = &[
    baseline("appArmorProfile", 0, b::app_armor_profile),
    baseline("capabilities_baseline", 0, b::capabilities),
    baseline("hostNamespaces", 0, b::host_namespaces),
    baseline("hostPathVolumes", 0, b::host_path_volumes),
    baseline("hostPorts", 0, b::host_ports),
    baseline("hostProbesAndHostLifecycle", 34, b::probe_hosts),
    baseline("privileged", 0, b::privileged),
    baseline("procMount", 0, b::proc_mount),
    baseline("procMount", 35, |pod| unless_user_namespace(pod, b::proc_mount)),
    baseline("seLinuxOptions", 0, |pod| b::se_linux_options(pod, &b::SE_LINUX_TYPES[..4])),
    baseline("seLinuxOptions", 31, |pod| b::se_linux_options(pod, b::SE_LINUX_TYPES)),
    baseline("seccompProfile_baseline", 0, b::seccomp_annotations),
    baseline("seccompProfile_baseline", 19, b::seccomp_profile),
    baseline("sysctls", 0, |pod| b::sysctls(pod, &SAFE_SYSCTLS[..5])),
    baseline("sysctls", 27, |pod| b::sysctls(pod, &SAFE_SYSCTLS[..6])),
    baseline("sysctls", 29, |pod| b::sysctls(pod, &SAFE_SYSCTLS[..10])),
    baseline("sysctls", 32, |pod| b::sysctls(pod, &SAFE_SYSCTLS)),
    baseline("windowsHostProcess", 0, b::windows_host_process),
    restricted("allowPrivilegeEscalation", 8, "", r::allow_privilege_escalation),
    restricted("allowPrivilegeEscalation", 25, "", |pod| unless_windows(pod, r::allow_privilege_escalation)),
    restricted("capabilities_restricted", 22, "capabilities_baseline", r::capabilities),
    restricted("capabilities_restricted", 25, "capabilities_baseline", |pod| unless_windows(pod, r::capabilities)),
    restricted("procMount_restricted", 35, "procMount", b::proc_mount),
    restricted("restrictedVolumes", 0, "hostPathVolumes", r::volumes),
    restricted("runAsNonRoot", 0, "", r::run_as_non_root),
    restricted("runAsNonRoot", 35, "", |pod| unless_user_namespace(pod, r::run_as_non_root)),
    restricted("runAsUser", 23, "", r::run_as_user),
    restricted("runAsUser", 35, "", |pod| unless_user_namespace(pod, r::run_as_user)),
    restricted("seccompProfile_restricted", 19, "seccompProfile_baseline", r::seccomp_profile),
    restricted("seccompProfile_restricted", 25, "seccompProfile_baseline", |pod| {
        unless_windows(pod, r::seccomp_profile)
    }),
];

fn unless_windows(pod: &Subject<'_>, check: Check) -> Option<Violation> {
    if pod.is_windows() { None } else { check(pod) }
}

fn unless_user_namespace(pod: &Subject<'_>, check: Check) -> Option<Violation> {
    if pod.has_user_namespace { None } else { check(pod) }
}

/// A pod's violations of a standard.
#[derive(Debug)]
pub struct Violations {
    pub reasons: String,
    /// The reasons, each with the offending containers and values.
    pub details: String,
}

/// `None` if the pod meets the standard.
pub fn violations(standard: &Standard, pod: &Subject<'_>) -> Option<Violations> {
    let found: Vec<Violation> = rows(standard).iter().filter_map(|row| (row.check)(pod)).collect();
    let detail = |found: &Violation| match found.detail.as_str() {
        "" => found.reason.clone(),
        detail => format!("{} ({detail})", found.reason),
    };
    let joined = |shown: &dyn Fn(&Violation) -> String| found.iter().map(shown).collect::<Vec<_>>().join(", ");
    (!found.is_empty()).then(|| Violations { reasons: joined(&|found| found.reason.clone()), details: joined(&detail) })
}

fn rows(standard: &Standard) -> Vec<&'static VersionedCheck> {
    let version = standard.version.unwrap_or(u32::MAX);
    let holds = |row: &&VersionedCheck| row.level <= standard.level && row.from <= version;
    let is_newest = |row: &&VersionedCheck| {
        !CHECKS.iter().any(|other| other.id == row.id && other.from > row.from && holds(&other))
    };
    let held: Vec<&VersionedCheck> = CHECKS.iter().filter(holds).filter(is_newest).collect();
    let replaced: Vec<&str> = held.iter().map(|row| row.instead_of).collect();
    held.into_iter().filter(|row| !replaced.contains(&row.id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::{Tree, json};

    fn violation_details(level: Level, version: Option<u32>, pod: &Tree) -> String {
        violations(&Standard { level, version }, &Subject::of(pod)).map_or(String::new(), |found| found.details)
    }

    #[test]
    fn a_minimal_pod_passes_baseline_and_violates_restricted() {
        let pod = json!({"spec": {"containers": [{"name": "c"}]}});
        assert_eq!(violation_details(Level::Baseline, None, &pod), "");
        assert_eq!(
            violation_details(Level::Restricted, None, &pod),
            "allowPrivilegeEscalation != false (container \"c\" must set securityContext.allowPrivilegeEscalation=false), \
             unrestricted capabilities (container \"c\" must set securityContext.capabilities.drop=[\"ALL\"]), \
             runAsNonRoot != true (pod or container \"c\" must set securityContext.runAsNonRoot=true), \
             seccompProfile (pod or container \"c\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")"
        );
    }

    #[test]
    fn restricted_checks_override_baseline_checks() {
        let pod = json!({"spec": {"containers": [], "volumes": [{"name": "v", "hostPath": {"path": "/"}}]}});
        assert_eq!(violation_details(Level::Baseline, None, &pod), "hostPath volumes (volume \"v\")");
        let restricted = "restricted volume types (volume \"v\" uses restricted volume type \"hostPath\")";
        assert_eq!(violation_details(Level::Restricted, None, &pod), restricted);
    }

    #[test]
    fn user_namespaces_relax_the_checks_from_version_35() {
        let security = json!({"runAsUser": 0, "runAsNonRoot": false, "procMount": "Unmasked"});
        let pod = json!({"spec": {"hostUsers": false, "containers": [{"name": "c", "securityContext": security}]}});
        let baseline = "procMount (container \"c\" must not set securityContext.procMount to \"Unmasked\")";
        assert_eq!(violation_details(Level::Baseline, Some(34), &pod), baseline);
        assert_eq!(violation_details(Level::Baseline, None, &pod), "");

        let violated = |version| {
            let details = violation_details(Level::Restricted, version, &pod);
            ["procMount (", "runAsNonRoot != true (", "runAsUser=0 ("].map(|reason| details.contains(reason))
        };
        assert_eq!(violated(Some(34)), [true, true, true]);
        assert_eq!(violated(None), [true, false, false]);
    }

    #[test]
    fn checks_depend_on_the_policy_version() {
        let pod = json!({"spec": {"containers": [], "securityContext": {
            "runAsUser": 0, "sysctls": [{"name": "net.ipv4.tcp_rmem"}],
        }}});
        assert_eq!(violation_details(Level::Baseline, Some(31), &pod), "forbidden sysctls (net.ipv4.tcp_rmem)");
        assert_eq!(violation_details(Level::Baseline, Some(32), &pod), "");
        assert!(violation_details(Level::Restricted, None, &pod).contains("pod must not set runAsUser=0"));
        assert!(!violation_details(Level::Restricted, Some(22), &pod).contains("runAsUser"));
    }
}
