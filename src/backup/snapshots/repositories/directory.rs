//! A directory as the destination, which may be a network mount that is missing or hangs.
//!
//! Only [`Directory::prepare`] creates the folder `volumes`, and all else fails without it. So a bare mount point is
//! neither filled nor taken for an empty destination. A file has its name only when it is complete and on disk.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::storage::VOLUMES;
use super::{Error, SMALL_BYTES_MAX};
use crate::SPARE_BYTES;
use crate::s3::{Depth, Listing};
use skiff_base::hex::hex;
use skiff_base::mounts;
use skiff_base::service::Scope;
use skiff_security::random_bytes;

/// The blocking threads that a hung mount can take.
const THREADS_MAX: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(300);
/// For files that are being written. No cluster has this name.
const PARTIAL: &str = "volumes/_partial";
const PARTIAL_AGE_MAX_SECS: i64 = 24 * 3600;
/// A prune writes the whole index anew before it deletes anything. This is the index of about 20 million chunks.
const INDEX_RESERVE_BYTES_MAX: u64 = 1 << 30;

/// Names are relative to `root`.
#[derive(Clone)]
pub(crate) struct Directory {
    pub root: PathBuf,
    threads: Arc<Semaphore>,
}

impl Directory {
    pub fn new(root: PathBuf) -> Self {
        Self { root, threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }

    /// Makes this a destination, unless it is one.
    pub async fn prepare(&self) -> Result<(), Error> {
        self.blocking(|root| {
            if root.join(VOLUMES).is_dir() {
                return Ok(());
            }
            check_mounted(root)?;

            let device = |path: &Path| fs::metadata(path).map(|data| data.dev()).ok();
            if device(root) == device(Path::new("/")) {
                tracing::warn!(directory = %root.display(), "volume backups go to this machine's root file system");
            }
            create_folder(&root.join(VOLUMES)).map_err(|source| Error::File { path: root.to_owned(), source })
        })
        .await
    }

    /// Fails unless this is a destination.
    pub async fn check(&self) -> Result<(), Error> {
        self.blocking(check_present).await
    }

    /// Fails unless files could be written here.
    pub async fn check_writable(&self) -> Result<(), Error> {
        self.blocking(|root| {
            let used = Some(root.join(VOLUMES)).filter(|folder| folder.is_dir());
            let path = used.map_or_else(|| check_mounted(root).map(|()| root.to_owned()), Ok)?;
            rustix::fs::access(&path, rustix::fs::Access::WRITE_OK)
                .map_err(|it| Error::File { path, source: it.into() })
        })
        .await
    }

    /// Deletes what crashes have left.
    pub(crate) async fn sweep(&self, now_secs: i64) -> Result<(), Error> {
        self.at(PARTIAL, move |_, folder| {
            for entry in entries(folder)? {
                if entry.metadata().is_ok_and(|data| now_secs - data.mtime() > PARTIAL_AGE_MAX_SECS) {
                    absent_as_none(fs::remove_file(entry.path()))?;
                }
            }
            Ok(())
        })
        .await
    }

    /// The file and its size.
    pub async fn open(&self, name: &str) -> Result<Option<(Arc<File>, u64)>, Error> {
        self.at(name, |_, path| {
            let Some(file) = absent_as_none(File::open(path))? else { return Ok(None) };
            let bytes = file.metadata()?.len();
            Ok(Some((Arc::new(file), bytes)))
        })
        .await
    }

    pub async fn read_at(&self, file: Arc<File>, offset: u64, len: usize) -> Result<Bytes, Error> {
        self.blocking(move |root| {
            let mut chunk = vec![0; len];
            file.read_exact_at(&mut chunk, offset).map_err(|source| Error::File { path: root.to_owned(), source })?;
            Ok(chunk.into())
        })
        .await
    }

    pub async fn put(&self, name: &str, body: Bytes) -> Result<(), Error> {
        self.at(name, move |root, path| write(root, path, |file| file.write_all(&body))).await
    }

    pub(crate) async fn copy_in(&self, name: &str, source: PathBuf, bytes: u64) -> Result<(), Error> {
        self.check_space(bytes).await?;
        self.at(name, move |root, path| write(root, path, |file| io::copy(&mut File::open(source)?, file).map(drop)))
            .await
    }

    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        self.at(name, |_, path| match absent_as_none(fs::remove_file(path))? {
            // restic deletes an index before its packs. A power cut must keep that order.
            Some(()) => sync_parent(path),
            None => Ok(()),
        })
        .await
    }

    pub async fn rename(&self, name: &str, new_name: &str) -> Result<(), Error> {
        let target = self.root.join(new_name);
        self.at(name, move |root, path| {
            create_parents(root, &target)?;
            absent_as_none(fs::rename(path, &target))?;
            sync_parent(&target)
        })
        .await
    }

    pub async fn list(&self, folder: &str, depth: Depth) -> Result<Listing, Error> {
        self.at(folder, move |_, folder| {
            let mut listing = list(folder)?;
            // restic's layout has one level of folders.
            if depth == Depth::Descendants {
                for child in std::mem::take(&mut listing.folders) {
                    let Listing { files, stamps, .. } = list(&folder.join(&child))?;
                    listing.stamps.extend(stamps);
                    listing.files.extend(files.into_iter().map(|(name, bytes)| (format!("{child}/{name}"), bytes)));
                }
            }
            Ok(listing)
        })
        .await
    }

    /// Leaves room for what a prune writes before it deletes, and for a store on the same disk.
    pub(crate) async fn check_space(&self, bytes: u64) -> Result<(), Error> {
        if bytes <= SMALL_BYTES_MAX {
            return Ok(());
        }
        let (free, floor_bytes) = self.at("", |root, _| Ok((crate::free_bytes(root), floor_bytes(root)))).await?;
        let needed = bytes + SPARE_BYTES + floor_bytes;
        match free {
            Some(free) if free < needed => Err(Error::NoSpace { path: self.root.clone(), free, needed }),
            _ => Ok(()),
        }
    }

    /// Works like [`Self::check_space`], but also leaves a hundredth of the disk for the index, which grows with the packs.
    pub(crate) async fn check_space_for_pack(&self, bytes: u64) -> Result<(), Error> {
        if bytes <= SMALL_BYTES_MAX {
            return Ok(());
        }
        let disk = self.at("", |root, _| Ok(rustix::fs::statvfs(root).ok())).await?;
        let disk_bytes = disk.map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
        self.check_space(bytes + (disk_bytes / 100).min(INDEX_RESERVE_BYTES_MAX)).await
    }

    /// Returns the space above the eviction threshold, or `None` if the file system does not tell.
    pub async fn free_bytes(&self) -> Result<Option<u64>, Error> {
        self.at("", |root, _| Ok(crate::free_bytes(root).map(|free| free.saturating_sub(floor_bytes(root))))).await
    }

    /// Runs `work` with the root and the path of `name`.
    async fn at<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let path = self.root.join(name);
        self.blocking(move |root| {
            check_present(root)?;
            let done = work(root, &path);
            // What was not found may have been unmounted meanwhile.
            check_present(root)?;
            done.map_err(|source| Error::File { path, source })
        })
        .await
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let root = self.root.clone();
        let threads = self.threads.clone();
        let run = async move {
            let permit = threads.acquire_owned().await;
            // The thread has the permit, since it outlasts a timeout.
            Scope::blocking(move || {
                let _permit = permit;
                work(&root)
            })
            .await
        };
        tokio::time::timeout(TIMEOUT, run).await.unwrap_or_else(|_| Err(Error::Hung(self.root.clone())))
    }
}

fn check_mounted(root: &Path) -> Result<(), Error> {
    // Without these tables, nothing says that a mount is expected.
    let fstab = fs::read_to_string("/etc/fstab").unwrap_or_default();
    if let Ok(table) = mounts::read()
        && let Some(point) = missing_mount(root, &fstab, &table)
    {
        return Err(Error::NotMounted(point));
    }
    if root.is_dir() { Ok(()) } else { Err(Error::NoDirectory(root.to_owned())) }
}

fn check_present(root: &Path) -> Result<(), Error> {
    let path = root.join(VOLUMES);
    match absent_as_none(fs::metadata(&path)) {
        Ok(Some(_)) => Ok(()),
        Ok(None) => Err(Error::NoBackups(path)),
        Err(source) => Err(Error::File { path, source }),
    }
}

/// A mount point of `fstab` that `path` lies below, and that the mount table lacks.
fn missing_mount(path: &Path, fstab: &str, table: &str) -> Option<PathBuf> {
    let lines = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points = lines.filter_map(|line| line.split_whitespace().nth(1));
    let mut points = points.map(|point| PathBuf::from(point.replace("\\040", " ")));

    // The table has the targets of links.
    let is_mounted = |point: &Path| {
        let target = fs::canonicalize(point).unwrap_or_else(|_| point.to_owned());
        mounts::parse(table).any(|mount| mount.point == target)
    };
    points.find(|point| point.parent().is_some() && path.starts_with(point) && !is_mounted(point))
}

fn write(root: &Path, path: &Path, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let partial = root.join(PARTIAL).join(hex(&random_bytes::<16>()));
    create_parents(root, &partial)?;
    create_parents(root, path)?;

    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial)?;
    let filled = fill(&mut file).and_then(|()| file.sync_all());
    // SMB does not rename an open file.
    drop(file);

    if let Err(error) = filled.and_then(|()| fs::rename(&partial, path)) {
        let _ = fs::remove_file(&partial);
        return Err(error);
    }
    sync_parent(path)
}

/// Creates those below `volumes`, and never that folder itself.
fn create_parents(root: &Path, path: &Path) -> io::Result<()> {
    let volumes = root.join(VOLUMES);
    let is_missing = |folder: &&Path| folder.starts_with(&volumes) && **folder != *volumes && !folder.is_dir();
    let missing: Vec<&Path> = path.ancestors().skip(1).take_while(is_missing).collect();
    missing.into_iter().rev().try_for_each(create_folder)
}

fn create_folder(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => sync_parent(path),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    match File::open(path.parent().unwrap_or(path))?.sync_all() {
        // Some network file systems cannot sync a directory.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

fn list(folder: &Path) -> io::Result<Listing> {
    let mut listing = Listing::default();
    for entry in entries(folder)? {
        let name = entry.file_name().to_string_lossy().into_owned();
        match absent_as_none(fs::metadata(entry.path()))? {
            Some(data) if data.is_dir() => listing.folders.push(name),
            Some(data) => {
                listing.files.push((name, data.len()));
                // In milliseconds, since a network file system may show a finer time only while it caches the file.
                listing.stamps.push(data.mtime().wrapping_mul(1000).wrapping_add(data.mtime_nsec() / 1_000_000) as u64);
            }
            None => (),
        }
    }
    Ok(listing)
}

fn entries(folder: &Path) -> io::Result<Vec<fs::DirEntry>> {
    absent_as_none(fs::read_dir(folder))?.into_iter().flatten().collect()
}

/// With less free space than this, the node evicts pods. It is 0 for a disk that the node does not watch.
fn floor_bytes(root: &Path) -> u64 {
    skiff_base::room::disk_floor(root).map_or(0, |floor| floor.bytes)
}

fn absent_as_none<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_of_fstab_is_expected() {
        let fstab = "# nas:/old /skiff-nas/site nfs\n/dev/a / ext4\nnas:/b /skiff-nas nfs nofail\n";
        let mounted = "40 1 0:50 / /skiff-nas rw - nfs nas:/b rw\n";
        assert_eq!(missing_mount(Path::new("/skiff-nas/site"), fstab, ""), Some("/skiff-nas".into()));
        assert_eq!(missing_mount(Path::new("/skiff-nas/site"), fstab, mounted), None);
        assert_eq!(missing_mount(Path::new("/skiff-nas2"), fstab, ""), None);
    }
}
