//! Where the files of an installation are.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::options::Options;

pub const ETC_DIR: &str = "/etc/skiff";
/// `install.sh` keeps an interrupted download there.
pub const CACHE_DIR: &str = "/var/cache/skiff-install";
pub const BIN_DIR_DEFAULT: &str = "/usr/local/bin";
pub const SYSTEMD_DIR_DEFAULT: &str = "/etc/systemd/system";
/// The `.deb` and the `.rpm` have this file. Their binary and units belong to the package manager.
const PACKAGE_MARKER: &str = "/usr/share/skiff/package";
const PACKAGE_BIN_DIR: &str = "/usr/bin";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    pub bin_dir: PathBuf,
    pub systemd_dir: PathBuf,
}

/// The files of one service that are in the same place in every layout.
pub struct ServiceFiles {
    pub environment: PathBuf,
    /// Starts the service where the init system reads no environment file.
    pub runner: PathBuf,
    /// What Plans run.
    pub upgrade_command: PathBuf,
    pub openrc_script: PathBuf,
    pub log: PathBuf,
    pub log_rotation: PathBuf,
    pub pid: PathBuf,
    pub ready: PathBuf,
}

impl Layout {
    /// The directories that this run names, else those of `fallback`.
    pub(crate) fn chosen(options: &Options, fallback: &Self) -> Self {
        Self {
            bin_dir: options.path("BIN_DIR").unwrap_or_else(|| fallback.bin_dir.clone()),
            systemd_dir: options.path("SYSTEMD_DIR").unwrap_or_else(|| fallback.systemd_dir.clone()),
        }
    }

    pub fn binary(&self) -> PathBuf {
        self.bin_dir.join("skiff")
    }

    /// `skiff-NAME.sh`
    pub fn script(&self, name: &str) -> PathBuf {
        self.bin_dir.join(format!("skiff-{name}.sh"))
    }

    /// Beside the binary, where programs may run and renames are atomic.
    pub(crate) fn lib_dir(&self) -> PathBuf {
        self.bin_dir.join(".skiff")
    }

    /// The copy of `install.sh` that downloads upgrades.
    pub fn installer(&self) -> PathBuf {
        self.lib_dir().join("install.sh")
    }

    pub(crate) fn release_key(&self) -> PathBuf {
        self.lib_dir().join("release.pem")
    }

    /// containerd, runc and nft from the bundle of an older release. The nodes that have them go on using them.
    pub(crate) fn bundled_runtime(&self) -> PathBuf {
        self.lib_dir().join("runtime")
    }

    /// The installation before the last upgrade.
    pub fn previous(&self) -> PathBuf {
        self.lib_dir().join("previous")
    }

    pub fn unit(&self, name: &str) -> PathBuf {
        self.systemd_dir.join(format!("{name}.service"))
    }

    /// What `systemctl enable` makes.
    pub(crate) fn unit_link(&self, name: &str) -> PathBuf {
        self.systemd_dir.join(format!("multi-user.target.wants/{name}.service"))
    }

    pub(crate) fn is_of_package(&self) -> bool {
        self.bin_dir == Path::new(PACKAGE_BIN_DIR) && Path::new(PACKAGE_MARKER).exists()
    }

    pub(crate) fn refuse_package(&self) -> Result<()> {
        let runs_from_package =
            std::env::current_exe().is_ok_and(|own| own.parent() == Some(Path::new(PACKAGE_BIN_DIR)));
        ensure!(
            !(self.is_of_package() || runs_from_package && Path::new(PACKAGE_MARKER).exists()),
            "skiff is installed from a package: start it with `systemctl enable --now skiff`, and change its version with \
             the package manager; to roll back, install the earlier package"
        );
        Ok(())
    }

    /// Keeps other installations out until the file is dropped.
    pub fn lock(&self) -> Result<File> {
        std::fs::create_dir_all(&self.bin_dir).map_err(|error| self.cannot_write(&error))?;
        let dir = File::open(&self.bin_dir).with_context(|| format!("cannot open {}", self.bin_dir.display()))?;
        if let Err(std::fs::TryLockError::WouldBlock) = dir.try_lock() {
            bail!("another installation is changing {}; wait for it", self.bin_dir.display());
        }
        Ok(dir)
    }

    pub(crate) fn cannot_write(&self, error: &std::io::Error) -> anyhow::Error {
        anyhow::anyhow!(
            "cannot write to {}: {error}; free some space, or set SKIFF_INSTALL_BIN_DIR to a writable directory such as /opt/bin",
            self.bin_dir.display()
        )
    }
}

impl Default for Layout {
    fn default() -> Self {
        Self { bin_dir: BIN_DIR_DEFAULT.into(), systemd_dir: SYSTEMD_DIR_DEFAULT.into() }
    }
}

impl ServiceFiles {
    pub fn of(name: &str) -> Self {
        Self {
            environment: format!("{ETC_DIR}/{name}.env").into(),
            runner: format!("{ETC_DIR}/{name}.run").into(),
            upgrade_command: format!("{ETC_DIR}/{name}.upgrade").into(),
            openrc_script: format!("/etc/init.d/{name}").into(),
            log: format!("/var/log/{name}.log").into(),
            log_rotation: format!("/etc/logrotate.d/{name}").into(),
            pid: format!("/run/{name}.pid").into(),
            ready: format!("/run/{name}.ready").into(),
        }
    }
}

/// The entries of a directory, in order of name. None if it cannot be read.
pub fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

pub fn file_name(path: &Path) -> std::borrow::Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}
