//! Keeps `noexec`, `nosuid` and `nodev` of a pod's volumes in its containers.
//!
//! The kubelet applies a volume's `mountOptions` to its own mount, since the CRI has no field for them. crun mounts that
//! again with only the options of the spec, so the spec has to repeat them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rustix::fs::{StatVfsMountFlags as Flags, statvfs};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::error::{Doing, Result};
use crate::{bundle, rootfs};

const RESTRICTIONS: [(Flags, &str); 3] =
    [(Flags::NOEXEC, "noexec"), (Flags::NOSUID, "nosuid"), (Flags::NODEV, "nodev")];

#[derive(Deserialize, Serialize)]
struct Mount {
    #[serde(default)]
    source: PathBuf,
    #[serde(default)]
    options: Vec<String>,
    #[serde(flatten)]
    rest: serde_json::Map<String, serde_json::Value>,
}

/// Rewrites the bundle's spec if a volume has a restriction that its options lack.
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
    for mount in mounts.iter_mut().flatten().filter(|mount| is_volume(&mount.source)) {
        let found = statvfs(&mount.source).doing(format_args!("read the flags of {}", mount.source.display()))?;
        has_changed |= mount.restrict(found.f_flag);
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

impl Mount {
    /// Returns whether it has added an option.
    fn restrict(&mut self, flags: Flags) -> bool {
        let before = self.options.len();
        for (flag, option) in RESTRICTIONS {
            if flags.contains(flag) && !self.options.iter().any(|known| known == option) {
                self.options.push(option.into());
            }
        }
        self.options.len() > before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directories_of_the_kubelet_are_volumes() {
        assert!(is_volume(Path::new("/data/kubelet/pods/1/volumes/kubernetes.io~local-volume/disk")));
        assert!(is_volume(Path::new("/data/kubelet/pods/1/volume-subpaths/disk/main/0")));
        assert!(!is_volume(Path::new("/run/volumes")));
    }

    #[test]
    fn a_mount_gains_each_restriction_once_and_loses_nothing() {
        let text = r#"{"source":"/a","options":["rbind","nodev"],"destination":"/b"}"#;
        let mut mount: Mount = serde_json::from_str(text).unwrap();
        assert!(!mount.restrict(Flags::NODEV | Flags::NOATIME));
        assert!(mount.restrict(Flags::NODEV | Flags::NOEXEC));
        assert_eq!(serde_json::to_string(&mount).unwrap(), text.replace(r#""nodev""#, r#""nodev","noexec""#));
    }
}
