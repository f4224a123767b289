//! Takes the steps of [`skiff_replication`] with DRBD 8.4, through the host's drbd-utils. Blocks.
//!
//! Nothing here decides. No pod uses it yet: `docs/development/design/replication.md` says what is missing.

mod files;
mod helper;

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::loop_device;
use super::tools::{MountLock, ToolError};
use crate::syscalls::{self, LoopUse};
use crate::volume_dir::if_exists;
pub use files::CopyFiles;
use skiff_base::fs::{FileError, remove_if_exists, write_atomic};
use skiff_replication::local::{Device, Note, Role};
use skiff_replication::record::{AttachmentId, LinkId, Origin};
use skiff_replication::status::{self, Settings, Status, UnknownState};

const MODULE_VERSION: &str = "/sys/module/drbd/version";
/// Other users of DRBD number their devices from 0, or from 1,000.
const MINOR_MIN: u32 = 700_000;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_PAUSE: Duration = Duration::from_millis(50);
/// These aim at a pause of writes below 10 s when the standby dies or hangs. Timeouts are in tenths of a second.
const LINK_OPTIONS: &str = "--protocol=C --timeout=25 --ko-count=3 --ping-int=3 --ping-timeout=20 --connect-int=3 \
    --cram-hmac-alg=sha256";
const ARMED: &str = "--fencing=resource-and-stonith";

#[derive(Debug, thiserror::Error)]
pub enum DrbdError {
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    State(#[from] UnknownState),
    #[error("cannot use {}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("this kernel has DRBD {0}, and skiff knows only 8.4")]
    Version(String),
    #[error("the module drbd calls {} instead of drbdadm: remove its parameter usermode_helper", .0.display())]
    Helper(PathBuf),
    #[error("{} has a copy already", .0.display())]
    Exists(PathBuf),
    #[error("the copy is not attached")]
    NotAttached,
    #[error("DRBD does not let go of the disk")]
    StillAttached,
}

/// The two ends of a link, and the volume's key.
pub struct Route {
    pub own: SocketAddr,
    pub peer: SocketAddr,
    pub key: [u8; 20],
}

/// The right to look at a copy's resource and to change it. It has to be held from the read of the record on.
///
/// A `drbdsetup` that outlives skiff keeps the lock, so no old command can follow a new decision.
pub struct Resource<'a> {
    files: &'a CopyFiles,
    programs: MountLock,
    /// The configuration for `drbdadm`.
    config: PathBuf,
}

/// After this is dropped, the loop device ends with its last user. If skiff is killed before, the device stays, since a
/// command that is still running must not find another file behind its name.
struct OpenLoop(File);

impl Drop for OpenLoop {
    fn drop(&mut self) {
        if let Err(error) = syscalls::detach_loop(&self.0) {
            tracing::warn!(%error, "cannot release the loop device of a copy");
        }
    }
}

/// Loads the module, and fails if skiff cannot rely on it.
pub fn prepare_kernel() -> Result<(), DrbdError> {
    if !Path::new(MODULE_VERSION).exists() {
        // The number sizes the module's reserve of memory, and does not limit the devices.
        super::tools::run("modprobe", &["drbd", "minor_count=4"], Some(COMMAND_TIMEOUT))?;
    }
    let version = fs::read_to_string(MODULE_VERSION).map_err(failed(MODULE_VERSION.as_ref()))?;
    if !version.starts_with("8.4.") {
        return Err(DrbdError::Version(version.trim().to_owned()));
    }
    helper::check()
}

impl<'a> Resource<'a> {
    /// `run_dir` is in memory, so that a failed disk keeps no step from being taken.
    pub fn lock(files: &'a CopyFiles, run_dir: &Path) -> Result<Self, DrbdError> {
        let config = run_dir.join(format!("{:016x}.res", files.id.0));
        Ok(Self { files, programs: MountLock::acquire(&config)?, config })
    }

    pub fn device(&self) -> Result<Option<Device>, DrbdError> {
        let events = self.events()?;
        let Some(status) = Status::find(&events, self.files.id) else { return Ok(None) };
        Ok(Some(status.device(Settings(&self.setup(&["show", status.name])?))?))
    }

    /// The block device, which only a primary can open.
    pub fn path(&self) -> Result<PathBuf, DrbdError> {
        Ok(format!("/dev/drbd{}", self.find()?.1).into())
    }

    pub fn create(&self, origin: Origin, note: Note) -> Result<(), DrbdError> {
        let (disk, _open) = self.loop_on(&self.files.allocate()?)?;
        let dump = self.config.with_extension("md");
        write_atomic(&dump, self.files.first_metadata(origin).as_bytes(), 0o600)?;
        self.meta(&disk, &["restore-md", &dump.to_string_lossy()])?;
        remove_if_exists(&dump)?;
        self.files.create_note(note)
    }

    /// The copy must have no resource. Empty fields leave the generations as they are.
    pub fn mark_incomplete(&self) -> Result<(), DrbdError> {
        let (disk, _open) = self.loop_on(&self.files.open()?)?;
        self.meta(&disk, &["apply-al"])?;
        self.meta(&disk, &["set-gi", "::::0:0"])
    }

    /// If this is interrupted, the resource has no disk, and the protocol removes it.
    pub fn up(&self, attachment: AttachmentId) -> Result<(), DrbdError> {
        let (disk, _open) = self.loop_on(&self.files.open()?)?;
        self.meta(&disk, &["apply-al"])?;

        let name = status::resource_name(self.files.id, attachment);
        let taken = Vec::from_iter(status::minors(&self.events()?));
        let minor = (MINOR_MIN..).find(|minor| !taken.contains(minor)).unwrap_or(MINOR_MIN);
        self.setup(&["new-resource", &name, "--on-no-data-accessible=suspend-io"])?;
        self.setup(&["new-minor", &name, &minor.to_string(), "0"])?;
        helper::register(&self.config, &name, minor)?;

        let size = format!("--size={}s", self.files.sectors());
        self.setup(&["attach", &minor.to_string(), &disk, &disk, "internal", &size, ARMED, "--on-io-error=detach"])?;
        Ok(())
    }

    /// Removes the resource, and leaves its disk as a power cut would.
    ///
    /// Every process that uses the device must have been sent SIGKILL, because its suspended writes complete here.
    /// `release` then waits for those processes, and unmounts.
    pub fn down(&self, release: impl FnOnce() -> io::Result<()>) -> Result<(), DrbdError> {
        let events = self.events()?;
        let Some(status) = Status::find(&events, self.files.id) else { return Ok(()) };
        self.disconnect()?;

        if self.device()?.is_some_and(|device| device.role == Role::Primary) {
            self.detach()?;
            self.resume()?;
        }
        release().map_err(failed(&self.files.dir))?;

        self.setup(&["down", status.name])?;
        status.minor().map_or(Ok(()), |minor| helper::unregister(&self.config, status.name, minor))
    }

    pub fn connect(&self, link: LinkId, route: &Route) -> Result<(), DrbdError> {
        let (name, minor) = self.find()?;
        helper::check()?;
        helper::register(&self.config, &name, minor)?;

        let family = if route.own.is_ipv4() { "ipv4" } else { "ipv6" };
        let [own, peer] = [route.own, route.peer].map(|address| format!("{family}:{address}"));
        let secret = format!("--shared-secret={}", status::shared_secret(link, &route.key));
        let arguments = ["connect", &name, &own, &peer, &secret].into_iter().chain(LINK_OPTIONS.split_whitespace());
        self.setup(&Vec::from_iter(arguments)).map(drop)
    }

    /// Without force, DRBD would outdate the secondary, and let the primary go on alone.
    pub fn disconnect(&self) -> Result<(), DrbdError> {
        let events = self.events()?;
        let status = Status::find(&events, self.files.id).ok_or(DrbdError::NotAttached)?;
        let Some([own, peer]) = Settings(&self.setup(&["show", status.name])?).addresses() else { return Ok(()) };
        self.setup(&["disconnect", &own, &peer, "--force"]).map(drop)
    }

    pub fn arm(&self) -> Result<(), DrbdError> {
        self.on_minor("disk-options", &[ARMED])
    }

    pub fn disarm(&self) -> Result<(), DrbdError> {
        self.on_minor("disk-options", &["--fencing=dont-care"])
    }

    pub fn promote(&self) -> Result<(), DrbdError> {
        self.on_minor("primary", &[])
    }

    pub fn demote(&self) -> Result<(), DrbdError> {
        self.on_minor("secondary", &[])
    }

    pub fn resume(&self) -> Result<(), DrbdError> {
        self.on_minor("resume-io", &[])
    }

    /// Makes a disconnected primary send every block at the next resynchronization.
    pub fn mark_all(&self) -> Result<(), DrbdError> {
        self.on_minor("invalidate-remote", &[])
    }

    /// A forced detach returns early. A resumption before its end would start a generation on the disk.
    fn detach(&self) -> Result<(), DrbdError> {
        let is_diskless =
            || Ok::<_, DrbdError>(Status::find(&self.events()?, self.files.id).is_none_or(|it| it.is_diskless()));
        if !is_diskless()? {
            self.on_minor("detach", &["--force"])?;
        }

        let deadline = Instant::now() + COMMAND_TIMEOUT;
        while !is_diskless()? {
            if Instant::now() > deadline {
                return Err(DrbdError::StillAttached);
            }
            std::thread::sleep(POLL_PAUSE);
        }
        Ok(())
    }

    fn loop_on(&self, data: &File) -> Result<(String, OpenLoop), DrbdError> {
        let (path, device) = loop_device::attach(data, LoopUse::Disk).map_err(failed(&self.files.data()))?;
        let device = OpenLoop(device);

        // A discard would give the reserved space away.
        let limit = Path::new("/sys/block").join(path.file_name().unwrap_or_default()).join("queue/discard_max_bytes");
        if_exists(fs::write(&limit, "0")).map_err(failed(&limit))?;
        Ok((path.to_string_lossy().into_owned(), device))
    }

    fn find(&self) -> Result<(String, u32), DrbdError> {
        let events = self.events()?;
        let status = Status::find(&events, self.files.id);
        status.and_then(|it| Some((it.name.to_owned(), it.minor()?))).ok_or(DrbdError::NotAttached)
    }

    fn events(&self) -> Result<String, DrbdError> {
        self.setup(&["events2", "all", "--now", "--statistics"])
    }

    fn on_minor(&self, command: &str, options: &[&str]) -> Result<(), DrbdError> {
        self.setup(&[&[command, &self.find()?.1.to_string()], options].concat()).map(drop)
    }

    fn setup(&self, arguments: &[&str]) -> Result<String, DrbdError> {
        Ok(self.programs.run("drbdsetup", arguments, Some(COMMAND_TIMEOUT))?)
    }

    /// `-` stands for no minor, since the disk is not attached.
    fn meta(&self, disk: &str, command: &[&str]) -> Result<(), DrbdError> {
        let arguments = [&["--force", "-", "v08", disk, "internal"], command].concat();
        Ok(self.programs.run("drbdmeta", &arguments, None).map(drop)?)
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> DrbdError {
    move |source| DrbdError::Io { path: path.to_owned(), source }
}
