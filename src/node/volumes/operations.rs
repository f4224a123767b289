//! Records on disk of the copies and erasures of local volumes that have begun.
//!
//! The provisioner repeats a request until it is done, but a restore or a forced deletion can take its object away. The
//! node then finishes the erasure, or undoes the copy, on its own. It never touches a directory that has its own name.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;

use super::blocking;
use super::copies::Copies;
use super::quota::{self, Projects};
use super::volume_dir::{VolumeDir, id_of, if_exists};
use crate::context::Context;
use skiff_base::health::Fault;

/// In the kubelet's directory. Each file has the path of a volume.
const DIR: &str = "volume-operations";
const SWEEP_PERIOD: Duration = Duration::from_secs(60);

static NOT_ERASED: Fault = Fault::warning(
    "VolumeNotErased",
    "the rest of a deleted volume cannot be erased, and takes space",
    "Unmount what is mounted in it, and check the disk. The node's log names the path.",
)
.after_secs(120);

/// One operation at a time for a volume's directory.
pub async fn lock(ctx: &Context, path: &Path) -> OwnedMutexGuard<()> {
    ctx.volume_locks.lock(&format!("{DIR}/{}", id_of(path))).await
}

pub(super) fn begin(state: &Path, path: &Path) -> io::Result<()> {
    let file = record_of(state, path);
    if file.exists() {
        return Ok(());
    }
    skiff_base::fs::private_dir(&state.join(DIR))
        .and_then(|()| skiff_base::fs::write_atomic(&file, path.as_os_str().as_encoded_bytes(), 0o600))
        .map_err(|error| error.into_parts().2)
}

pub(super) fn end(state: &Path, path: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(record_of(state, path))).map(drop)
}

pub async fn run(ctx: &Context) {
    let state = &ctx.paths.kubelet;
    futures_util::future::join3(
        run_sweeps(ctx),
        super::old_directories::run(state),
        super::old_directories::deleted::run(state),
    )
    .await;
}

/// Removes the abandoned and stopped drafts, for a disk that is short. The periodic sweep logs what fails. Cancel-safe.
pub async fn sweep_now(ctx: &Context) {
    sweep(ctx).await;
}

async fn run_sweeps(ctx: &Context) {
    let mut logged = HashSet::new();
    loop {
        let errors = sweep(ctx).await;
        for error in errors.difference(&logged) {
            tracing::warn!(
                error,
                "cannot erase the rest of a deleted volume or a cancelled copy, in `.erase-*` beside this path; \
                 retrying each minute. Unmount what is mounted in it, and check the disk"
            );
        }
        NOT_ERASED.set("", (!errors.is_empty()).then_some(""));
        logged = errors;
        tokio::time::sleep(SWEEP_PERIOD).await;
    }
}

/// Returns the messages of its failures.
async fn sweep(ctx: &Context) -> HashSet<String> {
    ctx.volume_mirrors.expire();
    ctx.volume_mirrors.end_stopped();
    let paths = match blocking(&ctx.paths.kubelet, recorded).await {
        Ok(paths) => paths,
        Err(error) => return [error.to_string()].into(),
    };

    let mut errors = HashSet::new();
    for path in paths {
        let alone = lock(ctx, &path).await;
        if ctx.volume_mirrors.is_awaited(&path) {
            continue;
        }
        let state = ctx.paths.kubelet.clone();
        let copies = ctx.volume_copies.clone();
        let settled = blocking(&path, move |path| {
            let _alone = alone;
            settle(&state, path, &copies)
        });
        errors.extend(settled.await.err().map(|error| error.to_string()));
    }
    errors
}

fn settle(state: &Path, path: &Path, copies: &Copies) -> io::Result<()> {
    if copies.is_awaited(path) || !copies.cancel(path) {
        return Ok(());
    }
    // Its disk may be mounted later.
    let Some(volume) = VolumeDir::find(path)? else { return Ok(()) };

    volume.erase_leftovers()?;
    if !volume.exists()? {
        quota::release(&path.components().collect::<PathBuf>(), &Projects::in_dir(state));
    }
    end(state, path)
}

fn recorded(state: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in if_exists(fs::read_dir(state.join(DIR)))?.into_iter().flatten() {
        let file = entry?.path();
        let path = if_exists(fs::read(&file))?.map(|bytes| PathBuf::from(&*String::from_utf8_lossy(&bytes)));
        // The name is a checksum too.
        paths.extend(path.filter(|path| record_of(state, path) == file));
    }
    Ok(paths)
}

fn record_of(state: &Path, path: &Path) -> PathBuf {
    state.join(DIR).join(id_of(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_process_erases_what_an_operation_has_left_but_no_volume() {
        let state = tempfile::tempdir().unwrap();
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("./volume");
        for name in ["volume".to_owned(), format!(".copy-{}", id_of(&path)), format!(".erase-{}", id_of(&path))] {
            fs::create_dir_all(base.path().join(name).join("data")).unwrap();
        }
        begin(state.path(), &path).unwrap();

        for path in recorded(state.path()).unwrap() {
            settle(state.path(), &path, &Copies::default()).unwrap();
        }

        assert_eq!(fs::read_dir(base.path()).unwrap().count(), 1);
        assert!(path.join("data").exists() && recorded(state.path()).unwrap().is_empty());
    }
}
