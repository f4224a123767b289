//! Tells which directories the provisioner has made on this node, also while no pod mounts them.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use crate::closed::sweep;
use crate::context::Context;
use crate::local_usage::LocalClaim;
use crate::{mount_points, old_directories};
use skiff_base::service::Scope;

/// Each path stands for the directory of that name, and for those beside it that have a volume's usual name.
pub struct Provisioned(Vec<PathBuf>);

/// Returns whether the node has a volume on any of its disks, mounted or not. Blocks.
pub fn has_any(state: &Path) -> bool {
    state.join(mount_points::DIR).read_dir().is_ok_and(|mut records| records.next().is_some())
}

impl Provisioned {
    /// Touches only the kubelet's directory. Records that cannot be read are reported by the sweep.
    pub async fn read(ctx: &Context) -> Self {
        let state = ctx.paths.kubelet.clone();
        Self(Scope::blocking(move || sweep::paths(&state)).await.unwrap_or_default())
    }

    pub fn parents(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().filter_map(|path| path.parent())
    }

    pub fn has(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        (name.starts_with("pvc-") && !name.starts_with("pvc-old-")) || self.0.iter().any(|known| known == path)
    }

    /// Lists the volumes in `parent`, without those that a move or a restore has left behind. Blocks.
    pub fn claims_in(&self, state: &Path, parent: &Path) -> Vec<LocalClaim> {
        let old = old_directories::paths(state).unwrap_or_default();
        let paths = parent.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        paths.filter(|path| self.has(path) && !old.contains(path)).map(|path| claim_at(&path)).collect()
    }
}

/// The usual name ends in `_NAMESPACE_CLAIM`. The usual `pathPattern` ends in `NAMESPACE/CLAIM`.
fn claim_at(path: &Path) -> LocalClaim {
    let mut components = path.iter().rev().map(OsStr::to_string_lossy);
    let name = components.next().unwrap_or_default();
    match name.split('_').collect::<Vec<_>>()[..] {
        [_, .., namespace, claim] => LocalClaim::new(namespace, claim, path),
        _ => LocalClaim::new(&components.next().unwrap_or_default(), &name, path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_named_after_its_claim() {
        for path in ["/s/pvc-1_shop_orders", "/s/pvc-1_moved_shop_orders", "/s/shop/orders"] {
            let claim = claim_at(path.as_ref());
            assert_eq!([claim.namespace, claim.name], ["shop", "orders"], "{path}");
        }
    }
}
