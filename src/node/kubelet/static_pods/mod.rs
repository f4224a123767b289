//! Static pods: those whose manifests are in a folder of the node. They start without a server.
//!
//! The manifest of a running pod is kept in its directory, so that the pod also outlives a restart with a broken file.

mod folder;
mod manifest;
pub mod mirror;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use self::manifest::Manifest;
use crate::context::Context;
use crate::pods::manager::Pods;
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_base::watch::{WRITTEN, Watch};

/// In the data directory, as with k3s.
const DEFAULT_DIR: &str = "agent/pod-manifests";
const RECORD: &str = "static-pod.json";
/// An editor may remove a file before it writes the new one.
const SETTLE: Duration = Duration::from_secs(1);

static INVALID: Fault = Fault::warning(
    "StaticPodIgnored",
    "a manifest of a static pod cannot be used",
    "Correct the manifest. The node's log names the file and its error.",
);

pub async fn run(ctx: &Context, pods: &Arc<Pods>) {
    let path = ctx.config.settings.static_pods.clone().unwrap_or_else(|| {
        let dir = ctx.config.data_dir.join(DEFAULT_DIR);
        // Reading it reports a failure.
        let _ = std::fs::create_dir_all(&dir);
        dir
    });
    let pod_dirs = ctx.paths.pods();
    let mut recorded = Scope::blocking(move || read_records(&pod_dirs)).await;
    let mut current = recorded.clone();
    let mut reported = BTreeSet::new();

    loop {
        let (path, node) = (path.clone(), ctx.config.node_name.clone());
        let (watch, contents) = Scope::blocking(move || (watch(&path), folder::read(&path, &node, &current))).await;
        for problem in contents.problems.difference(&reported) {
            tracing::warn!("static pods: {problem}");
        }
        // An error may quote the manifest.
        INVALID.set("", (!contents.problems.is_empty()).then_some(""));
        (current, reported) = (contents.manifests, contents.problems);

        // A pod that replaces another starts when that has ended.
        loop {
            for changed in pods.set_static(&current, std::mem::take(&mut recorded)).await {
                record(ctx, changed).await;
            }
            tokio::select! {
                () = watch.changed() => break,
                () = pods.static_pod_ended.notified() => (),
            }
        }
        tokio::time::sleep(SETTLE).await;
    }
}

fn watch(path: &Path) -> Watch {
    let mut watch = Watch::new();
    watch.add(path, WRITTEN);
    for link in folder::list(path).unwrap_or_default().into_iter().filter(|file| file.is_symlink()) {
        watch.add(&link, WRITTEN);
    }
    watch
}

async fn record(ctx: &Context, manifest: Arc<Manifest>) {
    let dir = ctx.paths.pod(manifest.uid());
    let write = move || {
        let _ = std::fs::create_dir_all(&dir);
        let json = serde_json::to_vec(&manifest).unwrap_or_default();
        skiff_base::fs::write_atomic(&dir.join(RECORD), &json, 0o600)
    };
    if let Err(error) = Scope::blocking(write).await {
        tracing::warn!(error = %ErrorChain(&error), "cannot keep a copy of a static pod's manifest");
    }
}

fn read_records(pod_dirs: &Path) -> Vec<Manifest> {
    let read = |dir: PathBuf| serde_json::from_slice(&std::fs::read(dir.join(RECORD)).ok()?).ok();
    std::fs::read_dir(pod_dirs).into_iter().flatten().flatten().filter_map(|entry| read(entry.path())).collect()
}
