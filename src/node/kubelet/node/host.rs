//! What is wrong with the machine: the checks of the kubelet, and the condition with the problems of all components.

use std::path::Path;

use rustix::process::{Resource, getrlimit};

use skiff_base::problems::Problems;
use skiff_object::tree::json;
use skiff_object::{Timestamp, Tree, TreePath};

/// Present only while it is true.
pub const CONDITION: &str = "HostProblem";
/// Separates the problems in the condition's message.
pub(crate) const ALSO: &str = ". Also, ";
const CONTROLLERS: &[&str] = &["cpu", "memory", "pids"];
pub const CGROUPS_MISSING: &str = "CgroupsMissing";
pub const OPEN_FILES_LIMITED: &str = "OpenFilesLimited";
/// A busy ingress and 110 pods need about as many.
const OPEN_FILES_MIN: u64 = 8_192;

pub fn check(problems: &Problems) {
    problems.set(CGROUPS_MISSING, cgroup_problem(Path::new("/")));
    problems.set(OPEN_FILES_LIMITED, open_files_problem());
}

/// Examines the cgroups below `root`.
pub fn cgroup_problem(root: &Path) -> Option<String> {
    let cgroups = root.join("sys/fs/cgroup");
    // Version 1 has no such file, but a directory for each controller.
    let unified = std::fs::read_to_string(cgroups.join("cgroup.controllers")).unwrap_or_default();
    let has = |name: &str| unified.split_whitespace().any(|one| one == name) || cgroups.join(name).exists();
    let missing: Vec<&str> = CONTROLLERS.iter().copied().filter(|name| !has(name)).collect();
    match missing.as_slice() {
        [] => None,
        all if all == CONTROLLERS => Some(
            "containers need cgroups; run `mount -t cgroup2 none /sys/fs/cgroup`, or with OpenRC `rc-update add cgroups boot`"
                .into(),
        ),
        [name, ..] => Some(format!(
            "the {name} cgroup is disabled, so such limits have no effect; add cgroup_enable={name} to the kernel command \
             line (on a Raspberry Pi in /boot/firmware/cmdline.txt) and reboot"
        )),
    }
}

/// skiff raises its own limit to the maximum.
pub(crate) fn open_files_problem() -> Option<String> {
    let limit = getrlimit(Resource::Nofile).maximum.filter(|limit| *limit < OPEN_FILES_MIN)?;
    Some(format!(
        "only {limit} files can be open; set LimitNOFILE=1048576 in the systemd unit, or run `ulimit -Hn 1048576` before skiff"
    ))
}

/// Puts the problems, each a reason and a message, into a node's `status`.
pub fn report(problems: &[(&str, String)], status: &mut Tree, now: Timestamp) {
    let Some(conditions) = status.at_mut("conditions").and_then(Tree::as_array_mut) else { return };
    let before = conditions.iter().position(|one| one.text("type") == CONDITION).map(|at| conditions.remove(at));
    let Some((reason, _)) = problems.first() else { return };

    let messages: Vec<&str> = problems.iter().map(|(_, message)| message.as_str()).collect();
    let since = before.and_then(|mut before| before.unset("lastTransitionTime")).unwrap_or_else(|| now.into());
    let condition = json!({
        "type": CONDITION, "status": "True", "reason": *reason, "message": messages.join(ALSO),
        "lastHeartbeatTime": now, "lastTransitionTime": since,
    });
    // kubectl users look for Ready in the last place.
    conditions.insert(0, condition);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_comes_and_goes_with_its_problems() {
        let healthy = json!({"conditions": [{"type": "Ready"}]});
        let mut status = healthy.clone();
        report(&[("A", "one".into())], &mut status, Timestamp::from_secs(0));
        report(&[("A", "one".into()), ("B", "two".into())], &mut status, Timestamp::from_secs(60));
        let condition = &status.items("conditions")[0];
        assert_eq!(
            (condition.text("message"), condition.text("lastTransitionTime")),
            ("one. Also, two", "1970-01-01T00:00:00Z")
        );

        report(&[], &mut status, Timestamp::from_secs(90));
        assert_eq!(status, healthy);
    }
}
