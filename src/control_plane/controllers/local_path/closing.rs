//! Tells a node where its volumes are, so that it keeps its other users from them. The node does not know the volumes
//! that no pod has, and earlier releases have left them open.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::config::Config;
use super::visits::TIMEOUT;
use super::{Failure, Provisioner, reclaim, volume};
use skiff_client::Snapshot;
use skiff_client::volumes::Volume;
use skiff_client::volumes::local::{is_provisioned, path_of};
use skiff_object::local_volume::{Action, LocalVolume};
use skiff_volume_api::replicated;

/// No volume has this name. It stands for all in a directory that the node knows by their names.
const ANY: &str = "pvc-";

impl Provisioner {
    pub(super) async fn close_volumes(&self, node: &str) -> Result<(), Failure> {
        for path in paths_to_close(&self.cache.snapshot(), &self.config(), node) {
            let request = LocalVolume::new(Action::Close, path.display().to_string());
            let answer = tokio::time::timeout(TIMEOUT, self.ask_node(node, &request)).await;
            answer.map_err(|_| Failure::Error("timed out".into()))??;
        }
        Ok(())
    }
}

fn paths_to_close(snap: &Snapshot, config: &Config, node: &str) -> BTreeSet<PathBuf> {
    // The hourly visit of one node is enough for a file system that all share.
    let has_shared = volume::ready_node(snap).as_deref() == Some(node);
    let bases = config.bases(node).into_iter().filter(|base| !base.is_shared || has_shared);
    let mut paths = BTreeSet::from_iter(bases.map(|base| Path::new(&base.path).join(ANY)));

    let snapshots = reclaim::kept_snapshots(snap).into_iter();
    let here = snapshots.filter(|handle| handle.node == node || (handle.node.is_empty() && has_shared));
    paths.extend(here.map(|handle| Path::new(&handle.path).with_file_name(ANY)));

    let volumes = reclaim::on_node(snap, node).filter(|it| it.required_nodes().is_some() || has_shared);
    let own =
        BTreeSet::from_iter(volumes.filter_map(|volume| Some((own_path(&volume)?, format!("{}_", volume.name())))));
    let mut outer: Option<&Path> = None;
    for (path, usual_prefix) in &own {
        // A volume in another one is closed with that, and nothing in the outer one may move.
        if outer.is_some_and(|outer| path.starts_with(outer)) {
            continue;
        }
        outer = Some(path);
        let has_usual_name = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(usual_prefix));
        paths.insert(if has_usual_name { path.with_file_name(ANY) } else { path.clone() });
    }
    paths
}

/// Returns `None` unless the provisioner has made the directory. An unsafe `pathPattern` may have led to a user's own.
fn own_path(volume: &Volume) -> Option<PathBuf> {
    let path = path_of(volume).filter(|_| is_provisioned(volume) && replicated::name_of(volume).is_none())?;
    let claim = volume.spec.claim_ref.as_ref().map(|claim| format!("/{}/{}/", claim.namespace, claim.name));
    let is_own = path.contains(volume.name())
        || volume.spec.persistent_volume_reclaim_policy == "Delete"
        || claim.is_some_and(|claim| format!("{path}/").contains(&claim));
    is_own.then(|| path.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::snapshot;

    #[test]
    fn a_node_is_told_of_the_provisioners_directories_but_not_of_those_of_users() {
        let volume = |name: &str, path: &str, policy: &str| {
            format!(
                "pv {name} annotations=pv.kubernetes.io/provisioned-by:rancher.io/local-path spec.local.path={path} \
                 spec.persistentVolumeReclaimPolicy={policy} spec.claimRef={{\"namespace\":\"shop\",\"name\":\"db\"}}\n"
            )
        };
        let snap = snapshot(
            &[
                "node n1 ready\n pv by-hand spec.local.path=/home/user\n".into(),
                volume("pvc-1", "/former/pvc-1_shop_db", "Retain"),
                volume("pvc-2", "/srv/shop/db", "Retain"),
                volume("pvc-3", "/srv/shop/db/inner", "Delete"),
                volume("pvc-4", "/srv/movies", "Retain"),
            ]
            .concat(),
        );

        let paths = paths_to_close(&snap, &Config::usual("/srv"), "n1");
        assert_eq!(paths, ["/former/pvc-", "/srv/pvc-", "/srv/shop/db"].map(PathBuf::from).into());
    }
}
