//! Finds what a restic snapshot of a volume lacks, or a restore would not bring back as it is.
//!
//! Sockets are not among the findings: they hold no data, and many databases keep one in their volume.

use std::collections::HashSet;
use std::fs::{self, DirEntry, File, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{SeekFrom, llistxattr, seek};
use rustix::io::Errno;

use super::Source;
use super::source::visit_of;
use skiff_base::beneath::Dir;
use skiff_base::text::abbreviate;

/// The kernel's limit for the names of a file's attributes.
const NAMES_BYTES_MAX: usize = 64 << 10;
const PATH_BYTES_MAX: usize = 120;
/// restic's smallest chunk. A restore skips only the zeros with which a chunk begins, and the chunk that reaches into a
/// hole ends after at most this much of it.
const CHUNK_BYTES_MIN: u64 = 512 << 10;
/// A hole of this size has a whole chunk of zeros. restic fills all holes of a file that has no such chunk.
const HOLE_BYTES_MIN: u64 = 2 * CHUNK_BYTES_MIN;
/// A machine's kernel gives these to all files by its own policy.
const HOST_LABELS: [&[u8]; 4] = [b"security.selinux", b"security.SMACK64", b"security.ima", b"security.evm"];

/// What the node's version of restic can do.
#[derive(Clone, Copy)]
pub struct Abilities {
    pub keeps_holes: bool,
    pub keeps_raw_links: bool,
    /// Otherwise, a restore gives up all attributes of a file at a label that it may not set.
    pub skips_labels: bool,
}

/// What becomes of an extended attribute. restic runs without `CAP_SYS_ADMIN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Kept,
    /// restic does not see it, or cannot store its name.
    NotSaved,
    NotRestored,
    /// The restored file gets that of its machine.
    HostLabel,
}

#[derive(Debug, Default)]
pub struct Omissions {
    mounts: Finding,
    unsaved_attributes: Finding,
    unrestored_attributes: Finding,
    /// Files that have attributes beside one in `security.*`.
    labelled: Finding,
    /// Links, pipes and devices with several names, each of which restic restores by itself.
    hard_links: Finding,
    /// Links whose text is not UTF-8.
    raw_links: Finding,
    sparse: Finding,
    holes: Holes,
    link_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Holes {
    bytes: u64,
    /// This much is sure to be a hole again after a restore with restic 0.15 or later.
    kept_bytes: u64,
}

#[derive(Debug, Default)]
struct Finding {
    count: u64,
    /// Relative to the volume.
    first: PathBuf,
}

impl Omissions {
    pub fn of(source: &Source) -> io::Result<Self> {
        let mut found = Self::default();
        for path in source.mount_points()? {
            found.mounts.note(|| path);
        }

        let root = fs::read_link(source.dir().handle())?;
        let mut names = vec![0; NAMES_BYTES_MAX];
        found.inspect_attributes(&source.dir().handle().join("."), &mut names, &|| ".".into())?;
        let mut linked = HashSet::new();
        source.dir().walk(&mut |dir, entry| {
            let meta = entry.metadata()?;
            if meta.is_file() && meta.nlink() > 1 && !linked.insert((meta.dev(), meta.ino())) {
                found.link_bytes = found.link_bytes.saturating_add(meta.len());
            } else {
                found.inspect(&root, dir, entry, &meta, &mut names)?;
            }
            visit_of(dir, entry, &meta)
        })?;
        Ok(found)
    }

    /// Returns how much less room the restored files take than their sizes add up to, if restic keeps holes.
    pub fn hole_bytes(&self) -> u64 {
        self.holes.kept_bytes
    }

    /// Returns by how much the sizes of all names exceed those of all files.
    pub fn link_bytes(&self) -> u64 {
        self.link_bytes
    }

    /// One sentence for each kind.
    pub fn warnings(&self, restic: Abilities) -> Vec<String> {
        let holes = format!(
            "a restore with restic before 0.15 fills {} MiB of holes, and needs room for that: sparse files",
            self.holes.bytes >> 20
        );
        let findings = [
            (&self.mounts, true, "the backup lacks what is mounted in the volume: mount points"),
            (
                &self.unsaved_attributes,
                true,
                "the backup lacks extended attributes in trusted.* or with names that are not UTF-8: files",
            ),
            (
                &self.unrestored_attributes,
                true,
                "a restore leaves out attributes in security.* other than capabilities: files",
            ),
            (
                &self.labelled,
                !restic.skips_labels,
                "a restore with restic before 0.18 can lose the ACLs, capabilities and other attributes of a file that has one in security.*: files",
            ),
            (&self.hard_links, true, "the backup lacks the hard links between links, pipes or devices: names"),
            (
                &self.raw_links,
                !restic.keeps_raw_links,
                "restic before 0.16 damages link targets that are not UTF-8: links",
            ),
            (&self.sparse, !restic.keeps_holes, holes.as_str()),
        ];

        let mut warnings = Vec::new();
        for (Finding { count, first }, applies, text) in findings {
            if applies && *count > 0 {
                let first = format!("{first:?}");
                warnings.push(format!("{text}: {count}, such as {}", abbreviate(&first, PATH_BYTES_MAX)));
            }
        }
        warnings
    }

    fn inspect(
        &mut self,
        root: &Path,
        dir: &Dir,
        entry: &DirEntry,
        meta: &Metadata,
        names: &mut [u8],
    ) -> io::Result<()> {
        // The kernel tells no path that is too long; the name has to do then.
        let path = || {
            let parent = fs::read_link(dir.handle()).unwrap_or_default();
            parent.strip_prefix(root).unwrap_or(Path::new("")).join(entry.file_name())
        };
        if meta.file_type().is_socket() {
            return Ok(());
        }

        self.inspect_attributes(&entry.path(), names, &path)?;
        if meta.nlink() > 1 && !meta.is_file() && !meta.is_dir() {
            self.hard_links.note(path);
        }
        // If it cannot be read, the pod has replaced it.
        if meta.is_symlink() && fs::read_link(entry.path()).is_ok_and(|text| text.to_str().is_none()) {
            self.raw_links.note(path);
        }

        // A compressed file has few blocks too. One that cannot be opened has been removed or replaced.
        if meta.is_file()
            && meta.len().saturating_sub(meta.blocks() * 512) >= HOLE_BYTES_MIN
            && let Ok(file) = dir.open_file(entry.file_name())
        {
            let Holes { bytes, kept_bytes } = Holes::among(hole_lengths(&file, meta.len()));
            if bytes > 0 {
                self.sparse.note(path);
            }
            self.holes.bytes = self.holes.bytes.saturating_add(bytes);
            self.holes.kept_bytes = self.holes.kept_bytes.saturating_add(kept_bytes);
        }
        Ok(())
    }

    fn inspect_attributes(&mut self, file: &Path, names: &mut [u8], path: &dyn Fn() -> PathBuf) -> io::Result<()> {
        let length = match llistxattr(file, &mut *names) {
            Err(Errno::OPNOTSUPP) => 0,
            length => length?,
        };
        self.judge_attributes(&names[..length], path);
        Ok(())
    }

    /// Each of the `names` ends with a zero.
    fn judge_attributes(&mut self, names: &[u8], path: &dyn Fn() -> PathBuf) {
        let fates = Vec::from_iter(names.split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(fate_of));
        if fates.contains(&Fate::NotSaved) {
            self.unsaved_attributes.note(path);
        }
        if fates.contains(&Fate::NotRestored) {
            self.unrestored_attributes.note(path);
        }
        if fates.contains(&Fate::Kept) && (fates.contains(&Fate::NotRestored) || fates.contains(&Fate::HostLabel)) {
            self.labelled.note(path);
        }
    }
}

impl Holes {
    /// `lengths` are those of the holes of one file.
    fn among(lengths: impl Iterator<Item = u64>) -> Self {
        let mut holes = Self::default();
        let mut has_zero_chunk = false;
        for length in lengths {
            holes.bytes += length;
            holes.kept_bytes += length.saturating_sub(CHUNK_BYTES_MIN);
            has_zero_chunk |= length >= HOLE_BYTES_MIN;
        }
        if has_zero_chunk { holes } else { Self { kept_bytes: 0, ..holes } }
    }
}

impl Finding {
    fn note(&mut self, path: impl FnOnce() -> PathBuf) {
        if self.count == 0 {
            self.first = path();
        }
        self.count += 1;
    }
}

fn fate_of(name: &[u8]) -> Fate {
    match name {
        // XFS lists each ACL a second time, in its own format.
        b"security.capability" | b"trusted.SGI_ACL_FILE" | b"trusted.SGI_ACL_DEFAULT" => Fate::Kept,
        _ if name.starts_with(b"trusted.") || str::from_utf8(name).is_err() => Fate::NotSaved,
        _ if HOST_LABELS.contains(&name) => Fate::HostLabel,
        _ if name.starts_with(b"security.") => Fate::NotRestored,
        _ => Fate::Kept,
    }
}

/// Ends early after an error, or if a pod fills a hole meanwhile. A restore then asks for more room than it needs.
fn hole_lengths(file: &File, size: u64) -> impl Iterator<Item = u64> {
    let mut position = 0;
    std::iter::from_fn(move || {
        let start = seek(file, SeekFrom::Hole(position)).ok()?;
        position = match seek(file, SeekFrom::Data(start)) {
            Err(Errno::NXIO) => size,
            data => data.ok()?.min(size),
        };
        position.checked_sub(start).filter(|length| *length > 0)
    })
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::symlink;
    use std::sync::Arc;

    use super::*;

    const OLD: Abilities = Abilities { keeps_holes: false, keeps_raw_links: false, skips_labels: false };
    const NEW: Abilities = Abilities { keeps_holes: true, keeps_raw_links: true, skips_labels: true };

    #[test]
    fn a_label_of_the_machine_matters_only_beside_other_attributes() {
        let counts = |names: &str| {
            let mut found = Omissions::default();
            found.judge_attributes(names.replace(' ', "\0").as_bytes(), &PathBuf::new);
            [OLD, NEW].map(|restic| found.warnings(restic).len())
        };
        assert_eq!(counts("security.selinux"), [0, 0]);
        assert_eq!(counts("security.capability system.posix_acl_access trusted.SGI_ACL_FILE"), [0, 0]);
        assert_eq!(counts("security.selinux system.posix_acl_access"), [1, 0]);
        assert_eq!(counts("security.own user.a trusted.a"), [3, 2]);
    }

    #[test]
    fn only_the_holes_that_restic_leaves_save_room() {
        let kept_kib = |holes_kib: &[u64]| Holes::among(holes_kib.iter().map(|kib| kib << 10)).kept_bytes >> 10;
        assert_eq!(kept_kib(&[60; 1000]), 0);
        assert_eq!(kept_kib(&[1000, 1000]), 0);
        assert_eq!(kept_kib(&[60, 612, 10_512]), 10_100);
    }

    #[test]
    fn a_file_with_several_names_counts_once() {
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("volume");
        fs::create_dir(&path).unwrap();
        fs::File::create(path.join("image")).unwrap().set_len(64 << 20).unwrap();
        for name in ["second", "third"] {
            fs::hard_link(path.join("image"), path.join(name)).unwrap();
        }

        let found = Omissions::of(&Source::open(path.to_str().unwrap(), &Arc::default()).unwrap()).unwrap();
        assert_eq!(found.link_bytes(), 128 << 20);
        assert_eq!(found.hole_bytes(), (64 << 20) - CHUNK_BYTES_MIN);
    }

    #[test]
    fn only_what_this_restic_would_lose_is_named() {
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("volume");
        fs::create_dir_all(path.join("below")).unwrap();
        fs::write(path.join("plain"), "a").unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(path.join("socket")).unwrap();
        let source = Source::open(path.to_str().unwrap(), &Arc::default()).unwrap();
        assert!(Omissions::of(&source).unwrap().warnings(OLD).is_empty());

        fs::File::create(path.join("below/image")).unwrap().set_len(64 << 20).unwrap();
        symlink(OsStr::from_bytes(b"\xff"), path.join("link")).unwrap();
        let found = Omissions::of(&source).unwrap();
        assert!(found.warnings(NEW).is_empty());

        let warnings = found.warnings(OLD);
        assert!(warnings[0].ends_with(r#"links: 1, such as "link""#), "{warnings:?}");
        assert!(warnings[1].contains("64 MiB") && warnings[1].ends_with(r#""below/image""#), "{warnings:?}");
    }
}
