//! Records on disk of the copies and erasures of local volumes that have begun.
//!
//! The provisioner repeats a request until it is done, but a restore or a forced deletion can take its object away. The
//! node then finishes the erasure, or undoes the copy, on its own. It never touches a directory that has its own name.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;

use super::blocking;
use super::copies::Copies;
use super::path_records::PathRecords;
use super::quota::{self, Projects};
use super::volume_dir::{VolumeDir, id_of};
use crate::context::Context;
use skiff_base::health::Fault;
use skiff_base::service::Scope;

const RECORDS: PathRecords = PathRecords("volume-operations");
const SWEEP_PERIOD: Duration = Duration::from_secs(60);

pub(crate) static NOT_ERASED: Fault = Fault::warning(
    "VolumeNotErased",
    "a deleted volume or an old directory cannot be erased, and takes space",
    "Unmount what is mounted in that directory, clear its flags with `chattr -R -ai`, and check the disk.",
)
.after_secs(30);

/// One operation at a time for a volume's directory.
pub async fn lock(ctx: &Context, path: &Path) -> OwnedMutexGuard<()> {
    ctx.volume_locks.lock(&format!("{}/{}", RECORDS.0, id_of(path))).await
}

pub(super) fn begin(state: &Path, path: &Path) -> io::Result<()> {
    RECORDS.add(state, path)
}

pub(super) fn end(state: &Path, path: &Path) -> io::Result<()> {
    RECORDS.remove(state, path)
}

pub async fn run(ctx: &Context) {
    let state = &ctx.paths.kubelet;
    futures_util::future::join4(
        run_sweeps(ctx),
        super::old_directories::run(state),
        super::old_directories::deleted::run(state),
        super::closed::sweep::run(ctx),
    )
    .await;
}

/// Removes the abandoned and stopped drafts, for a disk that is short. The periodic sweep logs what fails. Cancel-safe.
pub async fn sweep_now(ctx: &Context) {
    sweep(ctx).await;
}

async fn run_sweeps(ctx: &Context) {
    let mut reported: HashMap<String, String> = HashMap::new();
    loop {
        let errors = sweep(ctx).await;
        for (dir, error) in &errors {
            if reported.get(dir) != Some(error) {
                tracing::warn!(dir, error, "cannot erase the rest of a deleted volume or a cancelled copy; retrying");
            }
            NOT_ERASED.raise(dir, error);
        }
        reported.keys().filter(|dir| !errors.contains_key(*dir)).for_each(|dir| NOT_ERASED.clear(dir));
        reported = errors;
        tokio::time::sleep(SWEEP_PERIOD).await;
    }
}

/// Returns the error for each directory that stays.
async fn sweep(ctx: &Context) -> HashMap<String, String> {
    ctx.volume_mirrors.expire();
    ctx.volume_mirrors.end_stopped();
    let paths = match blocking(&ctx.paths.kubelet, |state| RECORDS.all(state)).await {
        Ok(paths) => paths,
        Err(error) => return [(String::new(), error.to_string())].into(),
    };

    let mut errors = HashMap::new();
    for path in paths {
        let alone = lock(ctx, &path).await;
        if ctx.volume_mirrors.is_awaited(&path) {
            continue;
        }
        let state = ctx.paths.kubelet.clone();
        let copies = ctx.volume_copies.clone();
        let failure = Scope::blocking(move || {
            let _alone = alone;
            let error = settle(&state, &path, &copies).err()?;
            Some((rest_of(&path).display().to_string(), error.to_string()))
        });
        errors.extend(failure.await);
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

/// Names the directory in which the failed erasure of `path` has left files. Blocks.
fn rest_of(path: &Path) -> PathBuf {
    VolumeDir::at(path).and_then(|volume| volume.trash()).unwrap_or_else(|_| path.components().collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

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

        for path in RECORDS.all(state.path()).unwrap() {
            settle(state.path(), &path, &Copies::default()).unwrap();
        }

        assert_eq!(fs::read_dir(base.path()).unwrap().count(), 1);
        assert!(path.join("data").exists() && RECORDS.all(state.path()).unwrap().is_empty());
    }
}
