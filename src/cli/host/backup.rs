//! Copies of the files that an installation replaces: to undo a failed one, and for `skiff rollback`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use sha2::{Digest, Sha256};

use super::init::InitSystem;
use super::layout::{Layout, ServiceFiles};
use super::links;
use super::options::Linking;
use super::quoting::{quote, split_words};
use super::service::Role;

/// In a backup: shell assignments that describe its service.
const RECORD: &str = "service";

/// What starting an installation takes. Its settings are not needed, and after an upgrade may not be readable.
#[derive(Clone, Debug)]
pub struct Installation {
    pub init: InitSystem,
    pub layout: Layout,
    pub linking: Linking,
    pub name: String,
    pub role: Role,
    pub has_node: bool,
    pub kubeconfig: PathBuf,
}

/// A private directory beside the binary, for what a run prepares. It is removed with this value.
pub struct Staging {
    pub dir: PathBuf,
    layout: Layout,
    _lock: File,
}

/// Delays the signals of a terminal until it is dropped, so that an installation is not left half changed.
#[must_use]
pub struct DelayedSignals {
    mask_before: SigSet,
}

impl Installation {
    /// The one that the last upgrade has replaced.
    pub fn previous(init: InitSystem, layout: Layout, linking: Linking) -> Result<Self> {
        let path = layout.previous().join(RECORD);
        let record = skiff_base::fs::read_if_exists(&path)?.with_context(|| {
            format!(
                "no previous version is kept in {}; install one with SKIFF_INSTALL_VERSION",
                layout.lib_dir().display()
            )
        })?;

        // A restore removes the files that the copy lacks.
        let binary = layout.previous().join("skiff");
        ensure!(binary.is_file(), "{} is missing; install a version with SKIFF_INSTALL_VERSION", binary.display());

        let words = split_words(&record).unwrap_or_default();
        let value = |key: &str| words.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
        let parsed = || {
            Some(Self {
                init,
                layout,
                linking,
                name: value("name")?.to_owned(),
                role: Role::parse(value("role")?)?,
                has_node: value("has_node")?.parse().ok()?,
                kubeconfig: value("kubeconfig")?.into(),
            })
        };
        parsed().with_context(|| format!("{} is damaged; install a version with SKIFF_INSTALL_VERSION", path.display()))
    }

    /// After the failure of a change: restores `backup`, calls `then`, and adds the outcome to `error`.
    pub(crate) fn undo(
        &self,
        backup: &Path,
        error: anyhow::Error,
        then: impl FnOnce(()) -> Result<()>,
    ) -> anyhow::Error {
        match self.restore(backup).and_then(then) {
            Ok(()) => anyhow!("{error:#}; the installation is as it was"),
            Err(failure) => anyhow!("{error:#}; nor can the previous files be restored: {failure:#}"),
        }
    }

    /// Whether the installed files are those of `backup`.
    pub(crate) fn is_as_in(&self, backup: &Path) -> bool {
        let is_same = |copy: &Path, path: &Path| is_same_file(copy, path) || !(copy.exists() || path.exists());
        self.files().iter().all(|(name, path)| is_same(&backup.join(name), path))
    }

    /// Puts the files of `backup` in place, and removes those that it does not have.
    pub fn restore(&self, backup: &Path) -> Result<()> {
        for (name, path) in self.files() {
            restore_file(&backup.join(name), &path).with_context(|| format!("cannot restore {}", path.display()))?;
        }

        links::update(&self.layout, self.linking)?;
        self.init.reload()
    }

    /// `former_binary` is the one that the service has run, for a layout that has none yet.
    pub(crate) fn save(&self, backup: &Path, former_binary: Option<&Path>) -> io::Result<()> {
        // The unit of an earlier release may have a token.
        fs::DirBuilder::new().mode(0o700).create(backup)?;
        if let Some(binary) = former_binary.filter(|_| !self.layout.binary().is_file()) {
            duplicate(binary, &backup.join("skiff"))?;
        }
        for (name, path) in self.files().into_iter().filter(|(_, path)| path.is_file()) {
            duplicate(&path, &backup.join(name))?;
        }

        let Self { name, role, has_node, kubeconfig, .. } = self;
        let record = format!("name={name} role={role} has_node={has_node} kubeconfig={}\n", quote(kubeconfig));
        skiff_base::fs::write_atomic(&backup.join(RECORD), record.as_bytes(), 0o600)
            .map_err(|error| error.into_parts().2)
    }

    /// Each file's name in a backup, and its place.
    fn files(&self) -> Vec<(&'static str, PathBuf)> {
        let layout = &self.layout;
        let service = ServiceFiles::of(&self.name);
        let mut files = vec![
            ("skiff", layout.binary()),
            ("killall", layout.script("killall")),
            ("uninstall", layout.script("uninstall")),
            ("install", layout.script("install")),
            ("environment", service.environment),
            ("runner", service.runner),
            ("upgrade", service.upgrade_command),
            ("install.sh", layout.installer()),
            ("release.pem", layout.release_key()),
        ];
        if self.init.has_units() {
            files.push(("unit", layout.unit(&self.name)));
        }
        if self.init == InitSystem::OpenRc {
            files.push(("openrc", service.openrc_script));
        }
        files
    }
}

impl Staging {
    pub fn begin(layout: &Layout) -> Result<Self> {
        let staging = Self { dir: layout.lib_dir().join("staging"), layout: layout.clone(), _lock: layout.lock()? };
        // That of a run that was killed. If it stays, creating the directory says why.
        let _ = fs::remove_dir_all(&staging.dir);

        let made =
            fs::create_dir_all(layout.lib_dir()).and_then(|()| fs::DirBuilder::new().mode(0o700).create(&staging.dir));
        made.map_err(|error| layout.cannot_write(&error))?;
        Ok(staging)
    }

    /// Makes the files from before the change the previous version.
    pub fn keep_as_previous(&self) -> Result<()> {
        let previous = self.layout.previous();
        let moved = if previous.exists() { fs::rename(&previous, self.older()) } else { Ok(()) };
        let moved = moved.and_then(|()| fs::rename(self.before(), &previous));
        moved.and_then(|()| sync_parent(&previous)).map_err(|error| self.layout.cannot_write(&error))
    }

    /// Undoes [`Self::keep_as_previous`], once the previous version has been restored.
    pub fn reinstate_older(&self) -> Result<()> {
        let previous = self.layout.previous();
        // In one step, so that no half of it stays.
        let removed = fs::rename(&previous, self.dir.join("restored"));
        let moved = removed.and_then(|()| if self.has_older() { fs::rename(self.older(), previous) } else { Ok(()) });
        moved.map_err(|error| self.layout.cannot_write(&error))
    }

    /// Whether [`Self::keep_as_previous`] has displaced a version.
    pub fn has_older(&self) -> bool {
        self.older().exists()
    }

    /// For the files from before the change.
    pub fn before(&self) -> PathBuf {
        self.dir.join("before")
    }

    fn older(&self) -> PathBuf {
        self.dir.join("older")
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // The next run removes what stays. The parent goes only if it is empty.
        let _ = fs::remove_dir_all(&self.dir);
        let _ = fs::remove_dir(self.layout.lib_dir());
    }
}

impl DelayedSignals {
    pub fn begin() -> Result<Self> {
        let signals: SigSet = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM].into_iter().collect();
        Ok(Self { mask_before: signals.thread_swap_mask(SigmaskHow::SIG_BLOCK)? })
    }
}

impl Drop for DelayedSignals {
    fn drop(&mut self) {
        // It fails only for invalid arguments.
        let _ = self.mask_before.thread_set_mask();
    }
}

/// Whether both files exist and have the same content.
pub fn is_same_file(one: &Path, other: &Path) -> bool {
    let (Ok(first), Ok(second)) = (one.metadata(), other.metadata()) else { return false };
    let digest = |path: &Path| {
        let mut hasher = digest_io::IoWrapper(Sha256::new());
        io::copy(&mut File::open(path).ok()?, &mut hasher).ok()?;
        Some(hasher.0.finalize())
    };

    let is_one_inode = (first.dev(), first.ino()) == (second.dev(), second.ino());
    is_one_inode || (first.len() == second.len() && digest(one).is_some_and(|first| Some(first) == digest(other)))
}

/// A hard link needs no space, so that restoring works on a full disk.
pub fn duplicate(from: &Path, to: &Path) -> io::Result<()> {
    // A link to a symbolic link would lead nowhere from another directory.
    fs::hard_link(from.canonicalize()?, to).or_else(|_| fs::copy(from, to).map(drop))?;
    File::open(to)?.sync_all()
}

pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name(""))?.sync_all()
}

fn restore_file(copy: &Path, path: &Path) -> io::Result<()> {
    if !copy.is_file() {
        return if path.exists() { fs::remove_file(path) } else { Ok(()) };
    }
    if is_same_file(copy, path) {
        return Ok(());
    }

    let draft = path.with_added_extension("new");
    // Linking fails if it is still there.
    let _ = fs::remove_file(&draft);
    duplicate(copy, &draft)?;
    fs::rename(&draft, path)?;
    sync_parent(path)
}
