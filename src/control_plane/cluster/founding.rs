//! Keeps a server that has had a cluster from founding an empty one. Its agents trust its CAs, and would end their pods.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::cluster::peer_discovery;
use crate::datastore;
use crate::settings::MemberSettings;
use skiff_base::fs;
use skiff_store::Store;

/// In `server`, and so outside of the store.
const MARKER: &str = "has-cluster";

/// Records that the server in `server_dir` has a cluster, if its store has objects.
pub fn note(server_dir: &Path, store: &Store) {
    fs::create_marker((!store.state().is_empty()).then(|| marker(server_dir)));
}

/// Fails if the server has had a cluster, and its embedded store has just founded a new one.
pub fn refuse_empty(server_dir: &Path, store: &Store) -> Result<()> {
    // Only a leader has certainly applied its whole log.
    if !store.leads() || !store.state().is_empty() {
        return Ok(());
    }

    // A restore beside the other servers would split the cluster.
    ensure!(
        peer_discovery::last_known(server_dir).is_empty() || !has_had_cluster(server_dir),
        "the store in {dir}/db has lost its cluster, which has other servers: run `skiff member remove` for this server \
         on one of them, move {dir} away, and start with --server",
        dir = server_dir.display()
    );
    refuse_without_store(server_dir)
}

/// Fails if the server has had a cluster, and has neither its store nor other servers to get it from. Changes nothing.
pub fn refuse_lost_store(config: &MemberSettings) -> Result<()> {
    let server_dir = config.data_dir.join("server");
    let knows_others = config.server.is_some()
        || server_dir.join("joined.json").exists()
        || !peer_discovery::last_known(&server_dir).is_empty();
    if config.has_state_in_etcd || datastore::has_embedded(&server_dir) || knows_others {
        return Ok(());
    }
    datastore::refuse_external(&server_dir)?;
    refuse_without_store(&server_dir)
}

/// Fails if the server, whose embedded store is gone, has had a cluster.
pub(crate) fn refuse_without_store(server_dir: &Path) -> Result<()> {
    let cause = format!("the store in {} has lost its cluster", server_dir.join("db").display());
    refuse(server_dir, &cause, "mount its disk, or run `skiff snapshot restore FILE`")
}

/// Fails with `cause` and `remedy` if the server has had a cluster.
pub(crate) fn refuse(server_dir: &Path, cause: &str, remedy: &str) -> Result<()> {
    ensure!(
        !has_had_cluster(server_dir),
        "{cause}, and an empty one would end all pods: {remedy}. To start with an empty cluster instead, delete {}",
        marker(server_dir).display()
    );
    Ok(())
}

pub(crate) fn has_had_cluster(server_dir: &Path) -> bool {
    marker(server_dir).exists()
}

fn marker(server_dir: &Path) -> PathBuf {
    server_dir.join(MARKER)
}
