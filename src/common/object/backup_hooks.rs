//! The annotations with which a pod asks for a command before and after the backup of a volume.

use std::time::Duration;

use crate::StringMap;
use crate::time::go_duration;

/// Set by the API server when somebody who may not exec into the pod changes its hooks. None of them runs then.
pub const UNTRUSTED: &str = "volume.skiff.io/untrusted-hooks";

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// The annotation with a command, and the prefix of those with its options. The first that has a command counts.
const PRE: &[(&str, &str)] = &[
    ("volume.skiff.io/pre-backup", "volume.skiff.io/pre-backup-"),
    ("pre.hook.backup.velero.io/command", "pre.hook.backup.velero.io/"),
    ("hook.backup.velero.io/command", "hook.backup.velero.io/"),
];
const POST: &[(&str, &str)] = &[
    ("volume.skiff.io/post-backup", "volume.skiff.io/post-backup-"),
    ("post.hook.backup.velero.io/command", "post.hook.backup.velero.io/"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    /// `None` is the first of the pod.
    pub container: Option<String>,
    pub command: Vec<String>,
    pub timeout: Duration,
    pub continues_on_error: bool,
}

impl Hook {
    pub fn pre(annotations: &StringMap) -> Option<Self> {
        Self::read(annotations, PRE)
    }

    pub fn post(annotations: &StringMap) -> Option<Self> {
        Self::read(annotations, POST)
    }

    /// As in Velero, a command that is no JSON array names a program, and an invalid option has its default.
    fn read(annotations: &StringMap, names: &[(&str, &str)]) -> Option<Self> {
        let get = |key: &str| annotations.get(key).filter(|value| !value.is_empty());
        let (command, prefix) = names.iter().find_map(|(key, prefix)| Some((get(key)?, prefix)))?;
        let option = |name: &str| get(&format!("{prefix}{name}"));

        let nanos = option("timeout").and_then(|text| u64::try_from(go_duration(text).ok()?).ok());
        Some(Self {
            container: option("container").map(str::to_owned),
            command: serde_json::from_str(command).unwrap_or_else(|_| vec![command.to_owned()]),
            timeout: nanos.filter(|nanos| *nanos > 0).map_or(TIMEOUT_DEFAULT, Duration::from_nanos),
            continues_on_error: option("on-error") == Some("Continue"),
        })
    }
}

/// Whether an annotation is a part of a hook.
pub fn is_hook_key(key: &str) -> bool {
    PRE.iter().chain(POST).any(|(command, prefix)| key == *command || key.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_belong_to_the_command_that_counts() {
        let mut annotations = StringMap::from([
            ("hook.backup.velero.io/command", "/bin/flush all"),
            ("hook.backup.velero.io/timeout", "2m"),
            ("hook.backup.velero.io/on-error", "Continue"),
            ("hook.backup.velero.io/container", "db"),
        ]);
        let legacy = Hook::pre(&annotations).unwrap();
        assert_eq!(legacy.command, ["/bin/flush all"]);
        assert!(legacy.timeout.as_secs() == 120 && legacy.continues_on_error && legacy.container.is_some());

        annotations.insert("volume.skiff.io/pre-backup", r#"["sh", "-c", "sync"]"#);
        annotations.insert("volume.skiff.io/pre-backup-timeout", "soon");
        let own = Hook::pre(&annotations).unwrap();
        assert_eq!(own.command, ["sh", "-c", "sync"]);
        assert!(own.timeout == TIMEOUT_DEFAULT && !own.continues_on_error && own.container.is_none());

        assert!(Hook::post(&annotations).is_none() && annotations.keys().all(is_hook_key));
    }
}
