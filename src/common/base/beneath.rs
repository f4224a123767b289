//! Access to files below a directory that untrusted processes can write to, without following symbolic links.
//!
//! A container that can write to a directory can replace anything in it at any time, so checking a path first is not
//! enough. A [`Dir`] is an open handle, and each step below it rejects links.
//!
//! Requires `/proc`.

use std::ffi::OsString;
use std::fs::{self, File, FileType, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use nix::fcntl::OFlag;

/// An open directory.
#[derive(Debug)]
pub struct Dir(File);

impl Dir {
    /// Opens the directory at `path`. The last component must not be a link; links above it are followed.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
        OpenOptions::new().read(true).custom_flags(flags.bits()).open(path).map(Self)
    }

    /// Opens the directory at `path` below this one.
    pub fn enter(&self, path: impl AsRef<Path>) -> io::Result<Self> {
        let mut here = Self(self.0.try_clone()?);
        for step in path.as_ref().components().filter(|step| *step != Component::CurDir) {
            here = Self::open(&here.at(step)?)?;
        }
        Ok(here)
    }

    /// Creates a directory and opens it. Fails if `name` exists.
    pub fn create_dir(&self, name: impl AsRef<Path>) -> io::Result<Self> {
        fs::create_dir(self.at(&name)?)?;
        self.enter(name)
    }

    /// Creates a file. Fails if `name` exists.
    pub fn create_file(&self, name: impl AsRef<Path>) -> io::Result<File> {
        OpenOptions::new().write(true).create_new(true).open(self.at(name)?)
    }

    /// Opens the regular file at `path` below this directory for reading.
    pub fn open_file(&self, path: impl AsRef<Path>) -> io::Result<File> {
        let path = path.as_ref();
        let name = path.file_name().ok_or_else(|| not_a_name(path))?;
        open_file(&self.enter(path.parent().unwrap_or(Path::new("")))?.at(name)?)
    }

    /// Opens a handle that only identifies `name`: a link is not followed, a device not started.
    pub fn pin(&self, name: impl AsRef<Path>) -> io::Result<Pinned> {
        Pinned::new(&self.at(name)?)
    }

    /// Names and types of all entries, in no particular order.
    pub fn entries(&self) -> io::Result<Vec<(OsString, FileType)>> {
        let read =
            |entry: io::Result<fs::DirEntry>| entry.and_then(|entry| Ok((entry.file_name(), entry.file_type()?)));
        fs::read_dir(self.handle())?.map(read).collect()
    }

    /// Calls `visit` for everything below this directory, with the directory that has it.
    ///
    /// What is moved or removed meanwhile may be left out, and so is what this process may not read. After any other
    /// error the walk goes on, and returns the first at its end. Uses constant stack and handles for trees of any depth.
    pub fn walk(&self, visit: &mut Visitor) -> io::Result<()> {
        let mut walk = Walk { levels: Vec::new(), error: None };
        let mut here = self.enter("")?;
        walk.read(&here, OsString::new(), visit)?;

        while let Some(level) = walk.levels.last_mut() {
            match level.left.pop() {
                Some(name) => match here.enter(&name).and_then(|dir| walk.read(&dir, name, visit).map(|()| dir)) {
                    Ok(below) => here = below,
                    Err(error) => walk.note(error),
                },
                None => here = walk.ascend(self, &here)?,
            }
        }
        walk.error.map_or(Ok(()), Err)
    }

    /// Device and inode.
    fn identity(&self) -> io::Result<(u64, u64)> {
        self.0.metadata().map(|meta| (meta.dev(), meta.ino()))
    }

    /// Removes a file, a link, or a directory with its contents. Succeeds if `name` does not exist.
    ///
    /// Fails at a mount point and removes nothing that is mounted. Unlike `fs::remove_dir_all`, it uses constant stack
    /// and handles for trees of any depth: a container could crash the process with a deep one.
    pub fn remove(&self, name: impl AsRef<Path>) -> io::Result<()> {
        let path = self.at(name)?;
        match fs::symlink_metadata(&path) {
            Ok(meta) if meta.is_dir() => self.remove_dir(path),
            Ok(_) => unless_gone(fs::remove_file(&path)),
            Err(error) => unless_gone(Err(error)),
        }
    }

    /// Moves each directory to the top before emptying it. Mount points cannot be moved.
    fn remove_dir(&self, path: PathBuf) -> io::Result<()> {
        let name = self.move_here(&path)?;
        let top = self.enter(&name)?;
        let mut left = Vec::new();
        for dir in remove_files(&top)? {
            left.push(top.move_here(&dir)?);
        }
        while let Some(next) = left.pop() {
            let dir = top.enter(&next)?;
            for below in remove_files(&dir)? {
                left.push(top.move_here(&below)?);
            }
            fs::remove_dir(top.at(&next)?)?;
        }
        fs::remove_dir(self.at(&name)?)
    }

    /// Moves the directory at `path` into this one, under an unused name.
    fn move_here(&self, path: &Path) -> io::Result<String> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        loop {
            let name = format!("..removed-{}", COUNT.fetch_add(1, Ordering::Relaxed));
            let target = self.at(&name)?;
            if fs::symlink_metadata(&target).is_err() {
                return fs::rename(path, target).map(|()| name);
            }
        }
    }

    /// A path to `name` in this directory, for functions that do not follow a link in the last component. Valid while
    /// the handle is open.
    pub fn at(&self, name: impl AsRef<Path>) -> io::Result<PathBuf> {
        let name = name.as_ref();
        let mut steps = name.components();
        match (steps.next(), steps.next()) {
            (Some(Component::Normal(step)), None) => Ok(self.handle().join(step)),
            _ => Err(not_a_name(name)),
        }
    }

    /// A path to the open directory itself.
    pub fn handle(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }

    /// The directory as a file, for its owner and mode.
    pub fn as_file(&self) -> &File {
        &self.0
    }
}

impl AsFd for Dir {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

pub type Visitor<'a> = dyn FnMut(&Dir, &fs::DirEntry) -> io::Result<Visit> + 'a;

/// What [`Dir::walk`] does with an entry after its visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visit {
    Descend,
    Done,
}

struct Walk {
    /// From the root to the current directory. Only these two are open.
    levels: Vec<Level>,
    error: Option<io::Error>,
}

struct Level {
    name: OsString,
    identity: (u64, u64),
    /// The directories in it that are still to be entered.
    left: Vec<OsString>,
}

impl Walk {
    /// Visits the entries of `dir`, and makes it the current level.
    fn read(&mut self, dir: &Dir, name: OsString, visit: &mut Visitor) -> io::Result<()> {
        let mut level = Level { name, identity: dir.identity()?, left: Vec::new() };
        for entry in fs::read_dir(dir.handle())? {
            let entry = entry?;
            match visit(dir, &entry) {
                Ok(Visit::Descend) => level.left.push(entry.file_name()),
                Ok(Visit::Done) => (),
                Err(error) => self.note(error),
            }
        }
        self.levels.push(level);
        Ok(())
    }

    /// Leaves the current level, and opens the one to go on with.
    fn ascend(&mut self, root: &Dir, here: &Dir) -> io::Result<Dir> {
        self.levels.pop();
        if let Some(level) = self.levels.last()
            && let Ok(parent) = Dir::open(&here.handle().join(".."))
            && parent.identity()? == level.identity
        {
            return Ok(parent);
        }

        // If `here` was moved up, counting `..` would lead above the root. Go down again, as far as the names lead.
        let mut dir = root.enter("")?;
        let mut reached = 1;
        for level in self.levels.iter().skip(1) {
            let Ok(below) = dir.enter(&level.name) else { break };
            dir = below;
            reached += 1;
        }
        self.levels.truncate(reached);
        Ok(dir)
    }

    fn note(&mut self, error: io::Error) {
        use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
        if !matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) {
            self.error.get_or_insert(error);
        }
    }
}

/// A handle to a file system object that stays valid when its name changes.
#[derive(Debug)]
pub struct Pinned(File);

impl Pinned {
    /// Pins the object at `path` below `root`. Fails if it is a link, or behind one.
    ///
    /// Unlike [`Dir::enter`], it needs no permission to read the directories, which root may lack on NFS.
    pub fn below(root: &Path, path: &Path) -> io::Result<Self> {
        let mut here = Self::unless_link(root)?;
        for step in path.components().filter(|step| *step != Component::CurDir) {
            let Component::Normal(name) = step else { return Err(not_a_name(path)) };
            here = Self::unless_link(&here.path().join(name))?;
        }
        Ok(here)
    }

    fn unless_link(path: &Path) -> io::Result<Self> {
        // Only asking for a directory triggers an automount.
        let pinned = match Self::open(path, OFlag::O_DIRECTORY) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => Self::new(path)?,
            directory => directory?,
        };

        // With `O_PATH`, `O_NOFOLLOW` does not refuse a link: it opens the link itself.
        if pinned.metadata()?.is_symlink() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path has a symbolic link"));
        }
        Ok(pinned)
    }

    fn new(path: &Path) -> io::Result<Self> {
        Self::open(path, OFlag::empty())
    }

    fn open(path: &Path, more: OFlag) -> io::Result<Self> {
        let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | more;
        OpenOptions::new().read(true).custom_flags(flags.bits()).open(path).map(Self)
    }

    pub fn metadata(&self) -> io::Result<fs::Metadata> {
        self.0.metadata()
    }

    /// A path to the object, valid while the handle is open.
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }
}

/// Removes everything in `dir` but directories. Returns their paths, valid while `dir` is open.
fn remove_files(dir: &Dir) -> io::Result<Vec<PathBuf>> {
    let mut dirs = Vec::new();
    for entry in fs::read_dir(dir.handle())? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            dirs.push(entry.path());
        } else {
            unless_gone(fs::remove_file(entry.path()))?;
        }
    }
    Ok(dirs)
}

fn unless_gone(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn not_a_name(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("{path:?} leaves its directory"))
}

/// Opens the regular file at `path` for reading. Fails for anything else, without opening it: a pipe could block, a
/// device could start.
pub fn open_file(path: &Path) -> io::Result<File> {
    let pinned = Pinned::new(path)?;
    if !pinned.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    File::open(pinned.path())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::fs::symlink;

    use super::*;

    /// The names below `dir`. `meanwhile` runs after each was looked at.
    fn walked(dir: &Dir, mut meanwhile: impl FnMut(&fs::DirEntry)) -> Vec<OsString> {
        let mut names = Vec::new();
        dir.walk(&mut |_, entry| {
            let next = if entry.file_type()?.is_dir() { Visit::Descend } else { Visit::Done };
            names.push(entry.file_name());
            meanwhile(entry);
            Ok(next)
        })
        .unwrap();
        names.sort();
        names
    }

    #[test]
    fn symbolic_links_are_refused_in_every_component() {
        let outside = tempfile::tempdir().unwrap();
        fs::create_dir(outside.path().join("d")).unwrap();
        fs::write(outside.path().join("d/f"), "secret").unwrap();
        let root = tempfile::tempdir().unwrap();
        symlink(outside.path(), root.path().join("link")).unwrap();
        symlink(outside.path().join("d/f"), root.path().join("file")).unwrap();
        let dir = Dir::open(root.path()).unwrap();
        assert!(dir.enter("link").is_err() && dir.enter("link/d").is_err() && dir.open_file("link/d/f").is_err());
        assert!(dir.open_file("file").is_err() && dir.create_file("file").is_err());
        assert!(dir.enter("..").is_err() && dir.at("a/b").is_err() && dir.at("/etc").is_err());
        for path in ["link", "link/d", "file", "..", "/"] {
            assert!(Pinned::below(root.path(), path.as_ref()).is_err(), "{path}");
        }
        dir.remove("link").unwrap();
        dir.remove("link").unwrap();
        assert!(outside.path().join("d/f").exists());
    }

    #[test]
    fn only_regular_files_are_opened() {
        let root = tempfile::tempdir().unwrap();
        let dir = Dir::open(root.path()).unwrap();
        nix::unistd::mkfifo(&root.path().join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert!(dir.open_file("pipe").is_err());
        fs::create_dir(root.path().join("d")).unwrap();
        fs::write(root.path().join("d/f"), "text").unwrap();
        let mut text = String::new();
        dir.open_file("d/f").unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "text");
    }

    #[test]
    fn deep_directory_trees_are_walked_and_removed() {
        let root = tempfile::tempdir().unwrap();
        let dir = Dir::open(root.path()).unwrap();
        let mut here = dir.create_dir("deep").unwrap();
        for _ in 0..20_000 {
            here.create_file("f").unwrap();
            here = here.create_dir("d").unwrap();
        }
        assert_eq!(walked(&dir, |_| ()).len(), 40_001);
        dir.remove("deep").unwrap();
        assert_eq!(dir.entries().unwrap().len(), 0);
    }

    #[test]
    fn a_replaced_directory_is_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        let dir = Dir::open(root.path()).unwrap().create_dir("d").unwrap();
        fs::rename(root.path().join("d"), root.path().join("moved")).unwrap();
        symlink(outside.path(), root.path().join("d")).unwrap();
        dir.create_file("f").unwrap();
        assert!(root.path().join("moved/f").exists() && !outside.path().join("f").exists());
    }

    #[test]
    fn a_walk_does_not_enter_a_directory_that_has_become_a_link() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir_all(top.path().join("root/d")).unwrap();

        let names = walked(&Dir::open(&top.path().join("root")).unwrap(), |entry| {
            if fs::remove_dir(entry.path()).is_ok() {
                symlink(top.path(), entry.path()).unwrap();
            }
        });
        assert!(!names.is_empty() && names.iter().all(|name| name == "d"), "{names:?}");
    }

    #[test]
    fn a_walk_stays_below_its_root_when_its_directory_is_moved_up() {
        let top = tempfile::tempdir().unwrap();
        for path in ["root/a/d/last", "root/b/d/last", "a/outside", "b/outside"] {
            fs::create_dir_all(top.path().join(path)).unwrap();
        }

        let mut places = ["root/1", "root/2"].into_iter();
        let names = walked(&Dir::open(&top.path().join("root")).unwrap(), |entry| {
            if entry.file_name() == "last" {
                let current = entry.path().parent().unwrap().canonicalize().unwrap();
                fs::rename(current, top.path().join(places.next().unwrap())).unwrap();
            }
        });
        assert_eq!(names, ["a", "b", "d", "d", "last", "last"]);
    }
}
