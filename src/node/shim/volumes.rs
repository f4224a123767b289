//! Keeps `noexec`, `nosuid` and `nodev` of a pod's volumes in its containers.
//!
//! The kubelet applies a volume's `mountOptions` to its own mount, since the CRI has no field for them. crun mounts that
//! again with only the options of the spec, so the spec has to repeat them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::error::{Doing, Result};
use crate::{bundle, rootfs};

const RESTRICTIONS: [&str; 3] = ["noexec", "nosuid", "nodev"];

#[derive(Deserialize, Serialize)]
struct Mount {
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    options: Option<Vec<String>>,
    #[serde(flatten)]
    rest: serde_json::Map<String, serde_json::Value>,
}

/// Rewrites the bundle's spec if a volume has a restriction that its options lack, or one that crun cannot apply.
pub async fn keep_restrictions(bundle: &Path) -> Result<()> {
    let path = bundle.join(bundle::SPEC);
    // The runtime reports a missing spec. A volume on the network may take long to answer.
    if path.exists() { rootfs::blocking(move || rewrite(&path)).await } else { Ok(()) }
}

fn rewrite(path: &Path) -> Result<()> {
    let mut spec: BTreeMap<String, Box<RawValue>> = bundle::read_json(path)?;
    let Some(raw) = spec.get_mut("mounts") else { return Ok(()) };
    let mut mounts: Option<Vec<Mount>> = serde_json::from_str(raw.get()).doing("parse the container's mounts")?;

    let mut has_changed = false;
    for mount in mounts.iter_mut().flatten() {
        has_changed |= mount.drop_needless_recursion();
        let Some(source) = mount.source.as_deref().filter(|source| is_volume(source)) else { continue };
        let found = mount_options(source).doing(format_args!("read the mount options of {}", source.display()))?;
        has_changed |= mount.restrict(&found);
    }
    if !has_changed {
        return Ok(());
    }

    *raw = to_raw_value(&mounts).doing("encode the container's mounts")?;
    bundle::write(path, &serde_json::to_vec(&spec).doing("encode the spec")?)
}

/// Every volume with `mountOptions` is below the directory of its pod. Other paths stay as the runtime mounts them.
fn is_volume(source: &Path) -> bool {
    let names: Vec<_> = source.iter().map(|name| name.to_str()).collect();
    names.windows(3).any(|names| matches!(names, [Some("pods"), _, Some("volumes" | "volume-subpaths")]))
}

/// Reads the mount table, since `statfs` would ask the file system, whose server may fail or stall.
fn mount_options(path: &Path) -> io::Result<String> {
    let handle = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let details = fs::read_to_string(format!("/proc/self/fdinfo/{}", handle.as_raw_fd()))?;
    let id = details.lines().find_map(|line| line.strip_prefix("mnt_id:")).map(str::trim);

    // The table of a chroot lacks the mount that holds its root. That is not a mount of the kubelet.
    let table = fs::read("/proc/self/mountinfo")?;
    let table = String::from_utf8_lossy(&table);
    let line = table.lines().find(|line| line.split(' ').next() == id);
    Ok(line.and_then(|line| line.split(' ').nth(5)).unwrap_or_default().to_owned())
}

impl Mount {
    /// Nothing is mounted below a file, and crun before 1.16 fails on one with `rro`. Returns whether it has replaced that.
    fn drop_needless_recursion(&mut self) -> bool {
        let Some(option) = self.options.iter_mut().flatten().find(|option| *option == "rro") else { return false };
        let is_file = self.source.as_ref().is_some_and(|source| fs::metadata(source).is_ok_and(|it| !it.is_dir()));
        if is_file {
            *option = "ro".into();
        }
        is_file
    }

    /// Returns whether it has added an option.
    fn restrict(&mut self, host_options: &str) -> bool {
        let options = self.options.get_or_insert_default();
        let before = options.len();
        for option in host_options.split(',').filter(|option| RESTRICTIONS.contains(option)) {
            if !options.iter().any(|known| known == option) {
                options.push(option.into());
            }
        }
        options.len() > before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_may_be_a_directory_stays_recursively_read_only() {
        for (source, expected) in [("/dev/null", "ro"), ("/dev", "rro"), ("/missing", "rro")] {
            let options = Some(vec!["rbind".into(), "rro".into()]);
            let mut mount = Mount { source: Some(source.into()), options, rest: serde_json::Map::new() };
            assert_eq!(mount.drop_needless_recursion(), expected == "ro");
            assert_eq!(mount.options.unwrap(), ["rbind", expected]);
        }
    }

    #[test]
    fn only_the_directories_of_the_kubelet_are_volumes() {
        assert!(is_volume(Path::new("/data/kubelet/pods/1/volumes/kubernetes.io~local-volume/disk")));
        assert!(is_volume(Path::new("/data/kubelet/pods/1/volume-subpaths/disk/main/0")));
        assert!(!is_volume(Path::new("/run/volumes")));
    }

    #[test]
    fn a_source_or_options_may_be_null() {
        let mut mount: Mount = serde_json::from_str(r#"{"source":null,"options":null}"#).unwrap();
        assert!(mount.restrict("nosuid"));
        assert_eq!(serde_json::to_string(&mount).unwrap(), r#"{"options":["nosuid"]}"#);
    }

    #[test]
    fn a_mount_gains_each_restriction_once_and_loses_nothing() {
        let text = r#"{"source":"/a","options":["rbind","nodev"],"destination":"/b"}"#;
        let mut mount: Mount = serde_json::from_str(text).unwrap();
        assert!(!mount.restrict("rw,nodev,noatime"));
        assert!(mount.restrict("rw,nodev,noexec"));
        assert_eq!(serde_json::to_string(&mount).unwrap(), text.replace(r#""nodev""#, r#""nodev","noexec""#));
    }
}
