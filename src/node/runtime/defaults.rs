//! Which defaults a node has. They are chosen at its first start, so that an upgrade changes none of them.

use std::path::Path;

use skiff_base::fs::{FileError, private_dir, write_atomic};

/// In the data directory. Only its existence counts.
const MARKER: &str = "agent/light-defaults";
/// One of these is in the data directory of every node that has run.
const TRACES: [&str; 3] =
    ["agent/kubelet/pods", "agent/network", "agent/containerd/io.containerd.metadata.v1.bolt/meta.db"];

/// The defaults of settings whose change would affect the pods of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defaults {
    /// Of a node that first ran with version 0.2 or earlier: runc, and the same reservations on every machine.
    Fixed,
    /// crun, and reservations that follow the machine's size.
    Light,
}

impl Defaults {
    /// What a start would use. Changes nothing.
    pub fn of(data_dir: &Path) -> Self {
        let has_run = TRACES.iter().any(|trace| data_dir.join(trace).exists());
        if has_run && !data_dir.join(MARKER).exists() { Self::Fixed } else { Self::Light }
    }

    /// Must be called before the node writes to the data directory. Blocks.
    pub fn record(data_dir: &Path) -> Result<(), FileError> {
        let marker = data_dir.join(MARKER);
        if marker.exists() || Self::of(data_dir) == Self::Fixed {
            return Ok(());
        }
        private_dir(&data_dir.join("agent"))?;
        write_atomic(&marker, b"", 0o644)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_a_start(data_dir: &Path) -> Defaults {
        Defaults::record(data_dir).unwrap();
        std::fs::create_dir_all(data_dir.join("agent/network")).unwrap();
        Defaults::of(data_dir)
    }

    #[test]
    fn a_new_node_gets_the_light_defaults_and_keeps_them() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Defaults::of(dir.path()), Defaults::Light);
        assert_eq!([after_a_start(dir.path()), after_a_start(dir.path())], [Defaults::Light; 2]);
    }

    #[test]
    fn an_upgrade_changes_no_default() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("agent/kubelet/pods")).unwrap();
        assert_eq!(after_a_start(dir.path()), Defaults::Fixed);
    }
}
