//! The shim that a build from source carries in its executable, for use with the host's containerd.
//!
//! It is unpacked to one file, which an upgrade replaces as a package replaces the stock shim: running shims go on, and
//! containerd's configuration stays the same. That file is also the record that the node uses skiff's shim.

use std::io::Read;
use std::path::Path;

use super::payload::{Payload, PayloadError};
use super::unpack::{UnpackError, check_target};
use super::{CONTAINERD_STATE, EXECUTABLE};
use crate::containerd::shim::{ShimChoice, shim_of_node, unpacked_shim};
use skiff_base::error::ErrorChain;
use skiff_base::fs::{FileError, private_dir, write_atomic};
use skiff_cri::paths::Paths;

#[derive(Debug, thiserror::Error)]
enum UnpackShimError {
    #[error(transparent)]
    Payload(#[from] PayloadError),
    #[error(transparent)]
    Write(#[from] FileError),
    #[error(transparent)]
    Target(#[from] UnpackError),
}

/// Whether the executable of this process carries a shim.
pub fn carries_shim() -> bool {
    matches!(Payload::find_shim(Path::new(EXECUTABLE)), Ok(Some(_)))
}

/// Whether new pods get skiff's shim, also if the next start has yet to unpack it.
pub(crate) fn will_use_shim(data_dir: &Path, choice: Option<&ShimChoice>) -> bool {
    matches!(shim_of_node(choice, data_dir), Ok(Some(_))) || (is_wanted(data_dir, choice) && carries_shim())
}

/// Unpacks the executable's shim if the node is to use it. Blocks.
///
/// A failure is only logged, since the node works with the shim that it has unpacked before, or with containerd's.
pub fn prepare_shim(data_dir: &Path, choice: Option<&ShimChoice>) {
    if let Err(error) = prepare_from(Path::new(EXECUTABLE), data_dir, choice) {
        tracing::error!(error = %ErrorChain(&error), "cannot unpack skiff's shim");
    }
}

fn prepare_from(executable: &Path, data_dir: &Path, choice: Option<&ShimChoice>) -> Result<(), UnpackShimError> {
    if !is_wanted(data_dir, choice) {
        return Ok(());
    }
    let Some(payload) = Payload::find_shim(executable)? else { return Ok(()) };

    let file = unpacked_shim(data_dir);
    let dir = file.parent().unwrap_or(data_dir);
    // Programs must be able to run from the directory, and it becomes an entry of containerd's `PATH`.
    check_target(dir)?;

    payload.verify()?;
    let mut program = Vec::new();
    payload.archive().and_then(|mut it| it.read_to_end(&mut program)).map_err(PayloadError::from)?;

    private_dir(dir)?;
    Ok(write_atomic(&file, &program, 0o755)?)
}

fn is_wanted(data_dir: &Path, choice: Option<&ShimChoice>) -> bool {
    match choice {
        Some(ShimChoice::Skiff) => true,
        Some(ShimChoice::Stock | ShimChoice::File(_)) => false,
        // A node that has run with containerd's shim keeps that one.
        None => unpacked_shim(data_dir).exists() || !Paths::of(data_dir).containerd.join(CONTAINERD_STATE).exists(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::tests::{appended, elf};
    use super::*;

    fn build(shim: &str) -> Vec<u8> {
        appended("skiff-shim-1", shim.as_bytes())
    }

    /// Returns the content of the shim that new pods get, or the error.
    fn start(data_dir: &Path, executable: &[u8], choice: Option<ShimChoice>) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, executable).unwrap();
        let prepared = prepare_from(file.path(), data_dir, choice.as_ref());

        let state = Paths::of(data_dir).containerd.join(CONTAINERD_STATE);
        fs::create_dir_all(state.parent().unwrap()).unwrap();
        fs::write(state, "").unwrap();

        let shim = shim_of_node(choice.as_ref(), data_dir).unwrap();
        let shim = shim.map_or("stock".to_owned(), |path| fs::read_to_string(path).unwrap());
        match prepared {
            Ok(()) => shim,
            Err(error) => format!("{shim}, after: {error}"),
        }
    }

    #[test]
    fn a_new_node_gets_the_shim_and_an_upgrade_replaces_it_without_touching_running_ones() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(start(dir.path(), &build("one"), None), "one");
        let mut running = fs::File::open(unpacked_shim(dir.path())).unwrap();

        assert_eq!(start(dir.path(), &build("two"), None), "two");
        let mut old = String::new();
        running.read_to_string(&mut old).unwrap();
        assert_eq!(old, "one");

        assert_eq!(start(dir.path(), &elf(), None), "two", "a binary without a shim");
        assert_eq!(start(dir.path(), &build("two"), Some(ShimChoice::Stock)), "stock");
        assert!(unpacked_shim(dir.path()).exists(), "containerd drops the containers of a shim whose file is gone");
    }

    #[test]
    fn a_node_that_has_run_keeps_the_stock_shim_until_it_is_asked() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(start(dir.path(), &elf(), None), "stock");
        assert_eq!(start(dir.path(), &build("one"), None), "stock");
        assert_eq!(start(dir.path(), &build("one"), Some(ShimChoice::Skiff)), "one");
        assert_eq!(start(dir.path(), &build("two"), None), "two");
    }

    #[test]
    fn a_damaged_shim_is_never_unpacked() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(start(dir.path(), &build("one"), None), "one");

        let mut damaged = build("two");
        *damaged.last_mut().unwrap() ^= 1;
        assert!(start(dir.path(), &damaged, None).starts_with("one, after: the container runtime in"));
        damaged.pop();
        assert!(start(dir.path(), &damaged, None).starts_with("one, after: skiff's executable is truncated"));
    }

    #[test]
    fn a_directory_that_would_split_the_search_path_gets_the_stock_shim() {
        let dir = tempfile::tempdir().unwrap();
        assert!(
            start(&dir.path().join("a:b"), &build("one"), None)
                .starts_with("stock, after: the container runtime cannot")
        );
    }

    #[test]
    fn a_shim_is_not_taken_for_a_runtime() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, build("one")).unwrap();
        assert!(Payload::find(file.path()).unwrap().is_none());
    }
}
