//! Gives a volume or a snapshot its deleted directory back if its object exists again, as after the restore of a snapshot
//! of the cluster. Otherwise the node would erase the only copy of a bound claim.

use std::path::Path;

use super::{Failure, Provisioner, reclaim};
use skiff_client::Snapshot;
use skiff_client::volumes::local::path_of;
use skiff_object::{Status, TreePath};
use skiff_volume_api::mirror::{Action, DeletedVolume};

impl Provisioner {
    pub(super) async fn revive_volumes(&self, node: &str) -> Result<(), Failure> {
        let failed = |status: Status| Failure::Error(status.message);
        let deleted: Vec<DeletedVolume> = self.ask_mirror(node, "", Action::ListDeleted).await.map_err(failed)?;

        let mut result = Ok(());
        for deleted in deleted.iter().filter(|it| is_wanted(&self.cache.snapshot(), node, it)) {
            let revived = self.ask_mirror::<()>(node, &deleted.directory.path, Action::Undelete).await;
            result = result.and(revived.map_err(failed));
        }
        result
    }
}

fn is_wanted(snap: &Snapshot, node: &str, deleted: &DeletedVolume) -> bool {
    let former = Path::new(deleted.former_path());
    let has_volume = reclaim::on_node(snap, node).any(|volume| {
        let is_same = volume.name() == deleted.volume.text("metadata.name")
            && path_of(&volume).is_some_and(|path| Path::new(&path) == former);
        // Its deletion may be under way.
        is_same && !volume.meta().is_deleting() && !reclaim::is_unwanted(snap, &volume)
    });
    has_volume || reclaim::kept_snapshots(snap).iter().any(|handle| Path::new(&handle.path) == former)
}
