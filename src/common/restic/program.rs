//! The restic of this machine: where it is, and whether skiff can use its version.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use parking_lot::Mutex;

use crate::{Error, Version};

/// A service may have a short `PATH`.
const USUAL_FOLDERS: [&str; 4] = ["/usr/local/bin", "/usr/bin", "/bin", "/opt/bin"];

/// The version that was read last. `skiff status` and every operation ask for it.
static KNOWN: Mutex<Option<(FileIdentity, Version)>> = Mutex::new(None);

pub struct Program {
    pub path: PathBuf,
    pub version: Version,
}

/// The identity changes when the program is upgraded.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileIdentity {
    device: u64,
    inode: u64,
    changed_secs: i64,
    changed_nanos: i64,
}

/// Finds the program at `SKIFF_RESTIC`, or else in `PATH` and the usual folders.
pub fn find() -> Option<PathBuf> {
    let is_program =
        |path: &PathBuf| path.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
    if let Some(named) = std::env::var_os("SKIFF_RESTIC").filter(|named| !named.is_empty()) {
        return std::path::absolute(named).ok().filter(is_program);
    }

    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).filter(|folder| folder.is_absolute());
    folders.chain(USUAL_FOLDERS.map(PathBuf::from)).map(|folder| folder.join("restic")).find(is_program)
}

/// Fails if restic is missing or too old. Blocks while it runs a program that it has not seen before.
pub fn installed() -> Result<Program, Error> {
    let path = find().ok_or(Error::Missing)?;
    let version = version_of(&path).map_err(Error::io("run `restic version`"))?;
    if version.is_too_old() { Err(Error::TooOld { path, version }) } else { Ok(Program { path, version }) }
}

fn version_of(path: &Path) -> std::io::Result<Version> {
    let meta = path.metadata()?;
    let identity = FileIdentity {
        device: meta.dev(),
        inode: meta.ino(),
        changed_secs: meta.ctime(),
        changed_nanos: meta.ctime_nsec(),
    };
    if let Some((_, version)) = KNOWN.lock().filter(|(known, _)| *known == identity) {
        return Ok(version);
    }

    let output = Command::new(path).arg("version").env_clear().stdin(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(std::io::Error::other(output.status.to_string()));
    }
    let version = Version::parse(&String::from_utf8_lossy(&output.stdout));
    *KNOWN.lock() = Some((identity, version));
    Ok(version)
}
