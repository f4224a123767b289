//! Recognizes an SELinux policy that keeps containerd out of skiff's directories.
//!
//! containerd cannot write its log then either, so nothing else tells why it exits.

use std::path::PathBuf;

use skiff_cri::paths::find_program;

pub const CONFINES_CONTAINERD: &str = "SelinuxConfinesContainerd";
/// Of the reference policy, which Debian uses. `container-selinux` has another type, whose domain is unconfined.
const CONFINED_TYPE: &str = "dockerd_exec_t";
/// Each of them would enter the confined domain by itself.
const PROGRAMS: [&str; 4] = ["containerd", "containerd-shim-runc-v2", "runc", "crun"];

/// The cause and the remedy, if this machine enforces such a policy.
pub fn problem() -> Option<String> {
    let enforce = std::fs::read_to_string("/sys/fs/selinux/enforce").ok()?;
    let mut label = [0; 256];
    let length = rustix::fs::getxattr(find_program("containerd")?, "security.selinux", &mut label).ok()?;

    let programs: Vec<PathBuf> = PROGRAMS.into_iter().filter_map(find_program).collect();
    confines(&enforce, &String::from_utf8_lossy(&label[..length])).then(|| remedy(&programs))
}

/// `label` is `user:role:type`, followed by a level if the policy has levels, and by a zero byte.
fn confines(enforce: &str, label: &str) -> bool {
    enforce.trim() == "1" && label.split([':', '\0']).nth(2) == Some(CONFINED_TYPE)
}

fn remedy(programs: &[PathBuf]) -> String {
    let programs: Vec<_> = programs.iter().map(|path| path.to_string_lossy()).collect();
    format!(
        "SELinux keeps containerd out of skiff's directories; to exempt it and its containers from the policy, run \
         `chcon -t bin_t {}`",
        programs.join(" ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_enforced_reference_policy_confines_containerd() {
        assert!(confines("1", "system_u:object_r:dockerd_exec_t:s0\0"));
        assert!(confines("1", "system_u:object_r:dockerd_exec_t\0"));

        assert!(!confines("0", "system_u:object_r:dockerd_exec_t:s0\0"));
        assert!(!confines("1", "system_u:object_r:bin_t:s0\0"));
        assert!(!confines("1", "system_u:object_r:container_runtime_exec_t:s0\0"));
    }

    #[test]
    fn the_remedy_is_one_command_for_all_programs() {
        let text = remedy(&["/usr/bin/containerd".into(), "/usr/sbin/runc".into()]);
        assert!(text.ends_with("run `chcon -t bin_t /usr/bin/containerd /usr/sbin/runc`"), "{text}");
    }
}
