//! Chooses the shim of the handlers runc and crun: skiff's own, or the one that comes with containerd.
//!
//! The choice may differ from one start to the next. Both kinds name their socket after the sandbox, so a
//! later container reaches the shim of its sandbox through either, and only new sandboxes follow a change.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use skiff_cri::paths::{embedded_programs, search_path};

/// The name of both kinds. Shims are found among the processes by it.
pub const PROGRAM: &str = "containerd-shim-runc-v2";
/// Beside `bin` in the embedded runtime. `.ci/runtime.py` has the same name.
const EMBEDDED_DIR: &str = "shim";
/// In the data directory. It holds the shim of a build from source, and nothing else: it comes first in containerd's `PATH`.
const UNPACKED_DIR: &str = "agent/shim";

/// The value of `--runtime-shim`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShimChoice {
    /// The one that the executable carries, alone or in its runtime.
    Skiff,
    Stock,
    /// A build of skiff's shim.
    File(PathBuf),
}

#[derive(Debug, thiserror::Error)]
#[error("expected skiff, stock, or the absolute path of a file named {}, without a colon", PROGRAM)]
pub struct InvalidShim;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MissingShim {
    #[error(
        "this node lacks skiff's shim: install a build of ./install.sh or a release with --runtime-source embedded, or set --runtime-shim stock"
    )]
    NotEmbedded,
    #[error("{} is not a file: build it with './build.sh shim', or set --runtime-shim stock", path.display())]
    NoFile { path: PathBuf },
}

impl FromStr for ShimChoice {
    type Err = InvalidShim;

    fn from_str(text: &str) -> Result<Self, InvalidShim> {
        match text {
            "skiff" => Ok(Self::Skiff),
            "stock" => Ok(Self::Stock),
            // Its folder becomes an entry of containerd's `PATH`.
            _ if text.contains(':') => Err(InvalidShim),
            _ if text.starts_with('/') && text.rsplit('/').next() == Some(PROGRAM) => Ok(Self::File(text.into())),
            _ => Err(InvalidShim),
        }
    }
}

/// The path of skiff's shim if new sandboxes get it, and `None` if they get the stock shim.
pub fn shim_of_node(choice: Option<&ShimChoice>, data_dir: &Path) -> Result<Option<PathBuf>, MissingShim> {
    let unpacked = unpacked_shim(data_dir);
    match choice {
        None | Some(ShimChoice::Skiff) if embedded_programs().is_none() && unpacked.is_file() => Ok(Some(unpacked)),
        _ => own_shim(choice),
    }
}

/// Where a node with the host's containerd keeps skiff's shim.
pub(crate) fn unpacked_shim(data_dir: &Path) -> PathBuf {
    data_dir.join(UNPACKED_DIR).join(PROGRAM)
}

/// Chooses as [`shim_of_node`] does, for a node that has unpacked no shim of a build from source.
pub(crate) fn own_shim(choice: Option<&ShimChoice>) -> Result<Option<PathBuf>, MissingShim> {
    choose(choice, embedded_programs())
}

/// containerd's `PATH`. The host's may be 1.6.20 or older, which ignores `runtime_path` and takes the first shim there.
pub(super) fn containerd_path(own_shim: Option<&Path>) -> String {
    match own_shim.and_then(Path::parent) {
        Some(dir) if embedded_programs().is_none() => format!("{}:{}", dir.display(), search_path()),
        _ => search_path(),
    }
}

fn choose(choice: Option<&ShimChoice>, embedded_programs: Option<&Path>) -> Result<Option<PathBuf>, MissingShim> {
    let embedded = embedded_programs.map(|bin| bin.with_file_name(EMBEDDED_DIR).join(PROGRAM));
    let embedded = embedded.filter(|path| path.is_file());

    match choice {
        None => Ok(embedded),
        Some(ShimChoice::Skiff) => embedded.map(Some).ok_or(MissingShim::NotEmbedded),
        Some(ShimChoice::Stock) => Ok(None),
        Some(ShimChoice::File(path)) if path.is_file() => Ok(Some(path.clone())),
        Some(ShimChoice::File(path)) => Err(MissingShim::NoFile { path: path.clone() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_shim_is_the_default_where_it_exists_and_an_error_where_it_is_missing() {
        let version = tempfile::tempdir().unwrap();
        let bin = version.path().join("bin");
        let path = version.path().join("shim/containerd-shim-runc-v2");
        let file = ShimChoice::File(path.clone());

        assert_eq!(choose(None, None), Ok(None));
        assert_eq!(choose(None, Some(&bin)), Ok(None));
        assert_eq!(choose(Some(&ShimChoice::Skiff), Some(&bin)), Err(MissingShim::NotEmbedded));
        assert_eq!(choose(Some(&file), None), Err(MissingShim::NoFile { path: path.clone() }));

        std::fs::create_dir(version.path().join("shim")).unwrap();
        std::fs::write(&path, "").unwrap();
        assert_eq!(choose(None, Some(&bin)), Ok(Some(path.clone())));
        assert_eq!(choose(Some(&ShimChoice::Stock), Some(&bin)), Ok(None));
        assert_eq!(choose(Some(&file), None), Ok(Some(path)));
    }

    #[test]
    fn the_hosts_containerd_finds_the_own_shim_first() {
        assert_eq!(containerd_path(None), search_path());
        let own = Path::new("/opt/containerd-shim-runc-v2");
        assert_eq!(containerd_path(Some(own)), format!("/opt:{}", search_path()));
    }

    #[test]
    fn a_file_has_an_absolute_path_and_the_name_of_a_shim() {
        for text in ["skiff", "stock", "/opt/containerd-shim-runc-v2"] {
            assert!(text.parse::<ShimChoice>().is_ok(), "{text}");
        }
        for text in ["", "runc", "opt/containerd-shim-runc-v2", "/opt/shim", "/opt/a:b/containerd-shim-runc-v2"] {
            assert!(text.parse::<ShimChoice>().is_err(), "{text}");
        }
    }
}
