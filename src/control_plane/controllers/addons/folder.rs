//! Scans the manifests folder. What cannot be read is reported as such, and never as absent.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirEntry, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use super::ending::FileId;
use super::manifest::{self, Content};
use super::shipped::Packaged;

const FILES_MAX: usize = 1_000;
/// Maximum number of directory entries of any type.
const ENTRIES_MAX: usize = 20_000;
const DEPTH_MAX: usize = 8;
const EXTENSIONS: &[&str] = &["yaml", "yml", "json"];
const SKIP: &str = ".skip";

/// The result of a scan. Paths are relative to the manifests folder, which itself is "".
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Folder {
    /// Also subfolders that cannot be listed: like unreadable files, they may declare anything.
    pub files: BTreeMap<String, File>,
    /// Subfolders that are mount points, or on another file system than their parent.
    pub mounts: BTreeSet<String>,
    /// The content of the marker file; see [`super::ledger`].
    pub marker: Option<String>,
    listed: BTreeSet<String>,
    skipped: BTreeSet<String>,
    /// Links that lead nowhere, and have no name of a manifest.
    dangling: BTreeSet<String>,
    /// Paths below which files may exist unseen, with the cause.
    obstacles: BTreeMap<String, String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct File {
    pub path: PathBuf,
    pub content: Arc<Content>,
    pub id: FileId,
    stamp: Option<Stamp>,
    /// Two scans have read the file with this stamp. One is not enough: a write in the same tick of the file
    /// system's clock leaves the stamp as it is.
    is_settled: bool,
}

/// Why a scan did not find a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Absence<'a> {
    /// Its folder was listed completely.
    Removed,
    FolderMissing,
    Unreachable(&'a str),
}

/// Which files a scan reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reread {
    /// Those that the kernel reports as touched.
    Touched,
    /// All, for file systems that do not maintain the change time.
    All,
}

/// Tells when to read a file again. Unlike the modification time, the change time cannot be set by programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    inode: (u64, u64),
    changed: (i64, i64),
    modified: (i64, i64),
    bytes: u64,
}

struct Scan<'a> {
    previous: &'a Folder,
    reread: Reread,
    found: Folder,
    entries: usize,
    /// Device and inode of the folders that are being listed.
    ancestors: Vec<(u64, u64)>,
}

/// The folder is beyond [`FILES_MAX`] or [`ENTRIES_MAX`].
struct TooLarge;

impl Folder {
    /// Blocks. Takes the content of untouched files from `previous`.
    pub(crate) fn scan(root: &Path, marker: &Path, previous: &Self, reread: Reread) -> Self {
        let mut scan = Scan { previous, reread, found: Self::default(), entries: 0, ancestors: Vec::new() };

        let listed = match root.metadata() {
            Ok(metadata) => scan.folder(root, "", &metadata),
            Err(error) => {
                scan.unlisted(root, "", &error);
                Ok(())
            }
        };
        if let Err(TooLarge) = listed {
            let why = format!("the manifests folder has more than {FILES_MAX} manifests or {ENTRIES_MAX} entries");
            scan.found.files.insert(".".to_owned(), File::unreadable(root, why.clone()));
            scan.found.obstacles.insert(String::new(), why);
        }

        // Read last, so that a folder which was replaced during the scan counts as replaced.
        scan.found.marker = fs::read_to_string(marker).ok();
        scan.found
    }

    /// Adds the enabled packaged manifests, and leaves out the disabled ones: the folder may be read-only, or mirror a repository.
    pub(crate) fn with_packaged(mut self, root: &Path, packaged: &[Packaged], previous: &Self) -> Self {
        // The skip markers of a folder that cannot be listed are unknown.
        if self.obstacles.contains_key("") {
            return self;
        }
        for disabled in packaged.iter().filter(|it| !it.is_enabled) {
            let is_left_over = |file: &File| manifest::read(&file.path).is_ok_and(|it| disabled.has_opening_of(&it));
            if self.files.get(disabled.file).is_some_and(is_left_over) {
                self.files.remove(disabled.file);
            }
        }
        for Packaged { file, text, .. } in packaged.iter().filter(|it| it.is_enabled) {
            self.files.entry((*file).to_owned()).or_insert_with(|| {
                let content = content_of(text.as_bytes(), previous.files.get(*file));
                File { path: root.join(file), content, id: FileId::default(), stamp: None, is_settled: false }
            });
        }
        self
    }

    /// Counts each dangling link as an unreadable file, unless it `has_led_to` manifests, whose Addons report it then.
    pub(crate) fn with_unknown_links(mut self, root: &Path, has_led_to: impl Fn(&str) -> bool) -> Self {
        let room = FILES_MAX.saturating_sub(self.files.len());
        for link in self.dangling.iter().filter(|link| !has_led_to(link)).take(room) {
            let why = self.obstacles.get(link).cloned().unwrap_or_default();
            self.files.insert(link.clone(), File::unreadable(&root.join(link), why));
        }
        self
    }

    /// Whether the manifests folder itself exists and could be listed.
    pub(crate) fn is_listed(&self) -> bool {
        self.listed.contains("")
    }

    pub(crate) fn is_skipped(&self, source: &str) -> bool {
        self.skipped.contains(source)
    }

    /// Why `source` is not among the files.
    pub(crate) fn absence(&self, source: &str) -> Absence<'_> {
        let mut folders = Path::new(source).ancestors().skip(1).filter_map(Path::to_str).peekable();
        let has_folder = folders.peek().is_some_and(|parent| self.listed.contains(*parent));

        match folders.find_map(|folder| self.obstacles.get(folder)) {
            Some(why) => Absence::Unreachable(why),
            None if has_folder => Absence::Removed,
            None => Absence::FolderMissing,
        }
    }
}

impl File {
    fn unreadable(path: &Path, why: String) -> Self {
        let content = Arc::new(Content::Unreadable(why));
        Self { path: path.to_owned(), content, id: FileId::default(), stamp: None, is_settled: false }
    }
}

impl Scan<'_> {
    fn folder(&mut self, path: &Path, source: &str, metadata: &Metadata) -> Result<(), TooLarge> {
        let inode = (metadata.dev(), metadata.ino());
        if self.ancestors.contains(&inode) {
            return Ok(()); // a link to a folder above it
        }
        if self.ancestors.last().is_some_and(|(device, _)| *device != metadata.dev() || is_mount_point(path)) {
            self.found.mounts.insert(source.to_owned());
        }

        let entries = match list(path, self.ancestors.len()) {
            Ok(entries) => entries,
            Err(error) => {
                self.unlisted(path, source, &error);
                return Ok(());
            }
        };
        self.found.listed.insert(source.to_owned());
        self.entries += entries.len();
        if self.entries > ENTRIES_MAX {
            return Err(TooLarge);
        }

        self.ancestors.push(inode);
        for entry in entries {
            let source = Path::new(source).join(entry.file_name());
            self.entry(&entry, &source.to_string_lossy())?;
        }
        self.ancestors.pop();
        Ok(())
    }

    fn entry(&mut self, entry: &DirEntry, source: &str) -> Result<(), TooLarge> {
        if entry.file_name().as_encoded_bytes().starts_with(b".") {
            return Ok(());
        }
        self.found.skipped.extend(source.strip_suffix(SKIP).map(str::to_owned));

        let path = entry.path();
        let is_manifest = is_manifest(&path);
        let file_type = entry.file_type().ok();
        if !is_manifest && file_type.is_some_and(|file_type| file_type.is_file()) {
            return Ok(());
        }

        let is_link = file_type.is_some_and(|file_type| file_type.is_symlink());
        let file = match path.metadata() {
            Ok(metadata) if metadata.is_dir() => return self.folder(&path, source, &metadata),
            Ok(_) if !is_manifest => return Ok(()),
            Ok(metadata) => self.file(path, source, &metadata),
            Err(error) if error.kind() == io::ErrorKind::NotFound && !is_link => return Ok(()),
            Err(error) => {
                // A dangling link may have led to a file or to a folder.
                let why = format!("cannot read {source}: {error}");
                self.found.obstacles.insert(source.to_owned(), why.clone());
                if !is_manifest {
                    self.found.dangling.extend((!source.ends_with(SKIP)).then(|| source.to_owned()));
                    return Ok(());
                }
                File::unreadable(&path, why)
            }
        };

        if self.found.files.len() >= FILES_MAX {
            return Err(TooLarge);
        }
        self.found.files.insert(source.to_owned(), file);
        Ok(())
    }

    fn file(&self, path: PathBuf, source: &str, metadata: &Metadata) -> File {
        let stamp = Some(Stamp {
            inode: (metadata.dev(), metadata.ino()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            bytes: metadata.len(),
        });
        let previous = self.previous.files.get(source);
        let untouched = previous.filter(|file| file.stamp == stamp);
        if let Some(file) = untouched.filter(|file| file.is_settled && self.reread == Reread::Touched) {
            return File { path, content: file.content.clone(), id: file.id, stamp, is_settled: true };
        }

        let bytes = match manifest::read(&path) {
            Ok(bytes) => bytes,
            Err(error) => return File::unreadable(&path, format!("cannot read {source}: {error}")),
        };
        let id = FileId { inode: metadata.ino(), created_at: created_at(&path) };
        File { path, content: content_of(&bytes, previous), id, stamp, is_settled: untouched.is_some() }
    }

    fn unlisted(&mut self, path: &Path, source: &str, error: &io::Error) {
        let why = format!("cannot read the folder {}: {error}", path.display());
        // The files of the manifests folder itself report this, each in its Addon.
        if !source.is_empty() {
            self.found.files.insert(source.to_owned(), File::unreadable(path, why.clone()));
        }
        self.found.obstacles.insert(source.to_owned(), why);
    }
}

/// Parses the bytes only if they have changed.
fn content_of(bytes: &[u8], previous: Option<&File>) -> Arc<Content> {
    let checksum = manifest::checksum(bytes);
    match previous.filter(|file| file.content.checksum() == Some(&checksum)) {
        Some(file) => file.content.clone(),
        None => Arc::new(Content::of(bytes)),
    }
}

/// Not every file system records this time, and the standard library does not read it with musl.
fn created_at(path: &Path) -> Option<(i64, u32)> {
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME).ok()?;
    (found.stx_mask & StatxFlags::BTIME.bits() != 0).then_some((found.stx_btime.tv_sec, found.stx_btime.tv_nsec))
}

/// A bind mount may have the device of its parent. Kernels before 5.8 do not tell.
fn is_mount_point(path: &Path) -> bool {
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// The entries of a folder at `depth`, sorted so that the limits always cut off the same files.
fn list(path: &Path, depth: usize) -> io::Result<Vec<DirEntry>> {
    if depth > DEPTH_MAX {
        return Err(io::Error::other(format!("it is more than {DEPTH_MAX} levels deep")));
    }
    let mut entries = fs::read_dir(path)?.take(ENTRIES_MAX + 1).collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_cached_key(DirEntry::file_name);
    Ok(entries)
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn folder_with(files: &[&str]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for file in files {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "# a").unwrap();
        }
        root
    }

    fn scan(root: &Path, previous: &Folder) -> Folder {
        Folder::scan(root, &root.join(".marker"), previous, Reread::Touched)
    }

    #[test]
    fn manifests_are_found_in_subfolders_and_skips_are_seen() {
        let root = folder_with(&["b.yaml", "b.yaml.skip", "more/c.json", "notes.txt", ".hidden.yaml", "more/D.YML"]);
        symlink("..", root.path().join("more/loop")).unwrap();

        let found = scan(root.path(), &Folder::default());
        let seen: Vec<_> = found.files.keys().map(|source| (source.as_str(), found.is_skipped(source))).collect();
        assert_eq!(seen, [("b.yaml", true), ("more/D.YML", false), ("more/c.json", false)]);
    }

    #[test]
    fn only_a_listed_folder_shows_that_a_file_was_removed() {
        let root = folder_with(&["more/a.yaml", "1/2/3/4/5/6/7/8/9/deep.yaml"]);
        symlink("nowhere", root.path().join("link")).unwrap();

        let found = scan(root.path(), &Folder::default());
        assert_eq!(found.absence("b.yaml"), Absence::Removed);
        assert_eq!(found.absence("more/b.yaml"), Absence::Removed);
        assert_eq!(found.absence("other/b.yaml"), Absence::FolderMissing);
        assert!(matches!(found.absence("link/below/b.yaml"), Absence::Unreachable(_)));
        assert!(matches!(found.absence("1/2/3/4/5/6/7/8/9/deep.yaml"), Absence::Unreachable(_)));

        let missing = scan(&root.path().join("missing"), &found);
        assert!(matches!(missing.absence("b.yaml"), Absence::Unreachable(_)));
    }

    #[test]
    fn a_link_that_has_never_led_anywhere_is_unreadable() {
        let root = folder_with(&[]);
        for link in ["known", "mistyped", "a.yaml.skip"] {
            symlink("nowhere", root.path().join(link)).unwrap();
        }

        let found = scan(root.path(), &Folder::default()).with_unknown_links(root.path(), |link| link == "known");
        assert_eq!(Vec::from_iter(found.files.keys()), ["mistyped"]);
        assert!(matches!(*found.files["mistyped"].content, Content::Unreadable(_)));
    }

    #[test]
    fn files_beyond_the_limit_are_not_taken_for_removed() {
        let names: Vec<String> = (0..=FILES_MAX).map(|n| format!("{n:04}.yaml")).collect();
        let root = folder_with(&names.iter().map(String::as_str).collect::<Vec<_>>());

        let found = scan(root.path(), &Folder::default());
        assert!(found.files.contains_key("0999.yaml") && !found.files.contains_key("1000.yaml"));
        assert!(matches!(found.absence("1000.yaml"), Absence::Unreachable(why) if why.contains("more than 1000")));
    }

    #[test]
    fn a_change_with_the_same_time_and_length_is_seen() {
        let root = folder_with(&["a.yaml"]);
        let path = root.path().join("a.yaml");
        let modified = path.metadata().unwrap().modified().unwrap();
        let before = scan(root.path(), &Folder::default());

        fs::write(&path, "# b").unwrap();
        fs::File::options().write(true).open(&path).unwrap().set_modified(modified).unwrap();

        let after = scan(root.path(), &before);
        assert_ne!(after.files["a.yaml"].content, before.files["a.yaml"].content);
    }

    #[test]
    fn a_file_that_is_not_regular_is_not_opened() {
        let root = folder_with(&[]);
        symlink("/dev/null", root.path().join("a.yaml")).unwrap();

        let found = scan(root.path(), &Folder::default());
        assert!(matches!(&*found.files["a.yaml"].content, Content::Unreadable(why) if why.contains("regular")));
    }
}
