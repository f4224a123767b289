//! Writes the files of the runtime, and tells its programs where their loader and libraries are.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};
use ruzstd::decoding::StreamingDecoder;

use super::payload::{Payload, PayloadError};
use skiff_base::fs::is_disk_full;

/// Lines of `FILE OFFSET PATH`: where a program has room for a path in the runtime's directory.
const RELOCATIONS: &str = "relocations";
/// That room, without `/PATH`. `.ci/runtime.py` has the same length.
pub(super) const DIR_LEN_MAX: usize = 512;
/// What a first start needs for the unpacked runtime, which has about 100 MB.
pub(super) const FREE_BYTES_MIN: u64 = 120_000_000;
/// Written last: the directory that the programs were prepared for, then a line of `SIZE FILE` for each file.
const INVENTORY: &str = "inventory";

#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    #[error(transparent)]
    Payload(#[from] PayloadError),
    #[error("no room for the container runtime in {}: free 120 MB there, or set --data-dir", dir.display())]
    DiskFull { dir: PathBuf },
    #[error("cannot unpack the container runtime into {}", dir.display())]
    Write { dir: PathBuf, source: io::Error },
    #[error(
        "{} is mounted noexec, so neither the container runtime nor containers can run from it: remount it with exec, or set --data-dir",
        dir.display()
    )]
    NoExec { dir: PathBuf },
    #[error("the container runtime cannot run from {}: set a --data-dir of under 480 bytes, without ':' or '$'", dir.display())]
    UnfitPath { dir: PathBuf },
}

impl UnpackError {
    pub(super) fn writing(dir: &Path) -> impl FnOnce(io::Error) -> Self {
        let dir = dir.to_owned();
        move |source| if is_disk_full(&source) { Self::DiskFull { dir } } else { Self::Write { dir, source } }
    }
}

/// Fails if programs could not run from `dir`, which need not exist.
pub(super) fn check_target(dir: &Path) -> Result<(), UnpackError> {
    let path = dir.as_os_str().as_bytes();
    // The loader splits its search path at the one, and expands variables after the other.
    if path.len() > DIR_LEN_MAX || path.iter().any(|byte| b":$\n".contains(byte)) {
        return Err(UnpackError::UnfitPath { dir: dir.to_owned() });
    }

    let mut file_systems = dir.ancestors().filter_map(|dir| Some((dir, statvfs(dir).ok()?)));
    match file_systems.next() {
        Some((dir, stat)) if stat.flags().contains(FsFlags::ST_NOEXEC) => Err(UnpackError::NoExec { dir: dir.into() }),
        _ => Ok(()),
    }
}

/// Writes the runtime durably into the new directory `draft`, prepared for being renamed to `target`.
pub(super) fn unpack(payload: &Payload, draft: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir(draft)?;
    let decoder = StreamingDecoder::new(payload.archive()?).map_err(io::Error::other)?;

    let mut inventory = [target.as_os_str().as_bytes(), b"\n"].concat();
    for entry in tar::Archive::new(decoder).entries()? {
        let mut entry = entry?;
        let name = entry.path()?.into_owned();
        let path = inside(draft, &name)?;
        if entry.header().entry_type().is_dir() {
            fs::create_dir(&path)?;
            continue;
        }

        let mode = entry.header().mode()? & 0o755;
        let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path)?;
        let mut writer = io::BufWriter::with_capacity(1 << 18, file);
        let size = io::copy(&mut entry, &mut writer)?;
        writer.flush()?;
        writeln!(inventory, "{size} {}", name.display())?;
    }

    for line in fs::read_to_string(draft.join(RELOCATIONS))?.lines() {
        relocate(draft, target, line)?;
    }
    fs::write(draft.join(INVENTORY), inventory)?;
    sync_tree(draft)
}

/// Whether `dir` was unpacked for its present path, and no file has gone or changed its size since.
pub(super) fn is_complete(dir: &Path) -> bool {
    let Ok(inventory) = fs::read(dir.join(INVENTORY)) else { return false };
    let Some(files) = inventory.strip_prefix(dir.as_os_str().as_bytes()).and_then(|rest| rest.strip_prefix(b"\n"))
    else {
        return false;
    };

    String::from_utf8_lossy(files).lines().all(|line| {
        let Some((size, name)) = line.split_once(' ') else { return false };
        fs::metadata(dir.join(name)).is_ok_and(|file| size.parse() == Ok(file.len()))
    })
}

fn relocate(draft: &Path, target: &Path, line: &str) -> io::Result<()> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, format!("invalid relocation '{line}'"));
    let [program, offset, path] = line.split(' ').collect::<Vec<_>>()[..] else { return Err(invalid()) };
    let offset = offset.parse().map_err(|_| invalid())?;

    let mut text = target.join(path).as_os_str().as_bytes().to_vec();
    text.resize(DIR_LEN_MAX + 1 + path.len(), 0);
    OpenOptions::new().write(true).open(inside(draft, Path::new(program))?)?.write_all_at(&text, offset)
}

fn inside(dir: &Path, name: &Path) -> io::Result<PathBuf> {
    if name.components().all(|part| matches!(part, Component::Normal(_))) {
        return Ok(dir.join(name));
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("{} leads out of the directory", name.display())))
}

fn sync_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            sync_tree(&entry?.path())?;
        }
    }
    File::open(path)?.sync_all()
}
