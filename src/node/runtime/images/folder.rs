//! Imports the archives in `<data-dir>/agent/images`, at start and when inotify reports a change. Then it
//! pulls the images of the [`lists`].
//!
//! A state file lists the images of each archive. An unchanged archive whose images exist is not read again, and image
//! garbage collection keeps the images for as long as their archive is there.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::context::Context;
use super::unpacking::Unpacking;
use super::{archive, lists, naming};
use crate::containerd::store::{ImageError, Store};
use skiff_base::error::ErrorChain;
use skiff_base::fs;
use skiff_base::health::Fault;
use skiff_base::watch::{Watch, WatchFlags};

/// The last three are found only to be reported as unsupported.
const EXTENSIONS: &[&str] = &["tar", "gz", "tgz", "zst", "zstd", "tzst", "xz", "bz2", "lz4"];
/// Pauses after containerd failed, for example on a full disk. They double.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(3600);

static NOT_IMPORTED: Fault = Fault::warning(
    "ImagesNotImported",
    "an archive of images cannot be imported",
    "Replace or remove the file. The node's log has the error.",
)
.after_secs(30);

/// Tells the node that its list of images is outdated.
pub static IMPORTED: Notify = Notify::const_new();

/// Says that an image of an archive or a list may be missing.
pub(super) static LOOK_AGAIN: Notify = Notify::const_new();

/// By file name.
type State = BTreeMap<String, Imported>;

#[derive(Clone, PartialEq, Deserialize, Serialize)]
struct Imported {
    /// Changes with the file.
    stamp: String,
    images: Vec<String>,
}

pub async fn run(ctx: &Context) {
    let dir = ctx.data_dir.join("agent/images");
    let mut retry = RETRY_MIN;
    loop {
        // If this fails, the directory is awaited.
        let _ = std::fs::create_dir_all(&dir);
        let mut watch = Watch::new();
        watch.add(&dir, WatchFlags::CLOSE_WRITE);
        let is_done = import_all(ctx, &dir).await && !watch.is_polling();

        // A change interrupts the pulls, so that a slow registry does not delay an archive.
        let failed = async {
            if Box::pin(lists::pull_all(ctx, &dir)).await && is_done {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(retry).await;
        };
        tokio::select! {
            // Polling would interrupt every long pull.
            () = watch.changed(), if !watch.is_polling() => retry = RETRY_MIN,
            () = LOOK_AGAIN.notified() => retry = RETRY_MIN,
            () = failed => retry = (retry * 2).min(RETRY_MAX),
        }
    }
}

/// Full names of the images that garbage collection must keep.
pub fn pinned(ctx: &Context) -> HashSet<String> {
    let listed = lists::names(&ctx.data_dir.join("agent/images"));
    read_state(ctx).into_values().flat_map(|imported| imported.images).chain(listed).collect()
}

fn state_file(ctx: &Context) -> PathBuf {
    ctx.data_dir.join("agent/imported-images.json")
}

fn read_state(ctx: &Context) -> State {
    serde_json::from_slice(&std::fs::read(state_file(ctx)).unwrap_or_default()).unwrap_or_default()
}

/// Returns `false` if trying again may help.
async fn import_all(ctx: &Context, dir: &Path) -> bool {
    let _importing = ctx.image_import.lock().await;
    let (old, mut new, mut is_done) = (read_state(ctx), State::new(), true);
    let mut failed = Vec::new();
    for (file, path) in archives(dir) {
        let Some(stamp) = stamp_of(ctx, &path) else { continue };
        if let Some(imported) = old.get(&file) {
            new.insert(file.clone(), imported.clone());
            if imported.stamp == stamp && are_present(ctx, &imported.images).await {
                continue;
            }
        }
        match import(ctx, &path).await {
            Ok(images) => {
                tracing::info!(file, ?images, "imported an image archive");
                new.insert(file, Imported { stamp, images });
                IMPORTED.notify_one();
            }
            // It is still being written, and inotify will report its end.
            Err(_) if stamp_of(ctx, &path) != Some(stamp) => (),
            Err(error) => {
                is_done &= matches!(error, ImageError::Source(_));
                tracing::error!("cannot import {}: {error}", path.display());
                failed.push(path.display().to_string());
            }
        }
    }
    NOT_IMPORTED.set_parts(&failed);
    if new != old
        && let Err(error) = fs::write_atomic(&state_file(ctx), &serde_json::to_vec(&new).unwrap_or_default(), 0o600)
    {
        tracing::warn!(error = %ErrorChain(&error), "cannot record the imported images");
        return false;
    }
    is_done
}

fn archives(dir: &Path) -> BTreeMap<String, PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let is_archive = |(name, path): &(String, PathBuf)| {
        let extension = path.extension().unwrap_or_default();
        !name.starts_with('.') && EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known))
    };
    entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path())).filter(is_archive).collect()
}

fn stamp_of(ctx: &Context, path: &Path) -> Option<String> {
    let meta = path.metadata().ok().filter(|meta| meta.is_file() && meta.len() > 0)?;
    let registry = ctx.sources.now().default_registry.clone().unwrap_or_default();
    Some(format!("{} {}.{} {registry}", meta.len(), meta.ctime(), meta.ctime_nsec()))
}

async fn are_present(ctx: &Context, images: &[String]) -> bool {
    let store = Store::new(ctx.cri.channel());
    for name in images {
        if !matches!(store.target(name).await, Ok(Some(_))) {
            return false;
        }
    }
    true
}

async fn import(ctx: &Context, path: &Path) -> Result<Vec<String>, ImageError> {
    let snapshotter = ctx.snapshotter.as_deref().ok_or_else(|| ImageError::of("the runtime is not containerd"))?;
    let file = std::fs::File::open(path).map_err(ImageError::of)?;
    let unpacking = Unpacking::begin(ctx).await;
    let store = Store::leased(ctx.cri.channel(), ctx.now()).await?;
    let importing = async {
        let mut names = Vec::new();
        for (name, target) in unpacking.step(archive::load(&store, file, path)).await? {
            tracing::info!(image = %name, "unpacking an imported image");
            if !target.is_native() || !unpacking.step(store.unpack(&ctx.cri, &target, snapshotter)).await? {
                tracing::warn!("skipping {name} in {}: it is built for another platform", path.display());
                continue;
            }
            let second = ctx.sources.now().default_registry.as_deref().map(|registry| name.with_registry(registry));
            for name in [name].into_iter().chain(second) {
                naming::publish(ctx, &store, &name, &target).await?;
                names.push(name.to_string());
            }
        }
        Ok(names)
    };
    let imported = importing.await;
    store.release().await;
    unpacking.end(ctx).await;
    imported
}
