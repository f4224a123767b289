//! Takes the steps of [`skiff_replication`] with DRBD 8.4, through the host's drbd-utils. Blocks.
//!
//! Nothing here decides, and nothing here reads or writes the DRBD device, whose I/O may be suspended.

mod files;
pub mod filesystem;
mod helper;

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::loop_device;
use super::tools::{self, MountLock, ToolError};
use crate::syscalls::{self, LoopUse};
use crate::volume_dir::if_exists;
pub use files::{CopyFiles, DATA_OFFSET};
use skiff_base::fs::{FileError, remove_if_exists, write_atomic};
use skiff_replication::local::{Device, Link, Note, Role};
use skiff_replication::record::{AttachmentId, LinkId, Origin};
use skiff_replication::status::{self, Figures, Settings, Status, UnknownState};
use skiff_volume_api::mirror::Unfit;

const MODULE_VERSION: &str = "/sys/module/drbd/version";
/// Other users of DRBD number their devices from 0, or from 1,000.
const MINOR_MIN: u32 = 700_000;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_PAUSE: Duration = Duration::from_millis(50);
/// These aim at a pause of writes below 10 s when the standby dies or hangs. Timeouts are in tenths of a second.
const LINK_OPTIONS: &str = "--protocol=C --timeout=25 --ko-count=3 --ping-int=3 --ping-timeout=20 --connect-int=3 \
    --cram-hmac-alg=sha256 --verify-alg=crc32c";
/// With its defaults, DRBD resynchronizes a busy volume with 250 KiB/s.
const DISK_OPTIONS: &str = "--on-io-error=detach --c-fill-target=1M --c-min-rate=4M";
const ARMED: &str = "--fencing=resource-and-stonith";
const METADATA: LoopUse = LoopUse::Disk { offset: 0, length: DATA_OFFSET };
const DATA: LoopUse = LoopUse::Disk { offset: DATA_OFFSET, length: 0 };

static CHOOSING_MINOR: Mutex<()> = Mutex::new(());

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
    #[error("the kernel has no module drbd: install the package that has it, such as linux-modules-extra on Ubuntu")]
    NoModule(#[source] ToolError),
    #[error("{} has a copy already", .0.display())]
    Exists(PathBuf),
    #[error("{0}")]
    NoRoom(Unfit),
    #[error("the copy is not attached")]
    NotAttached,
    #[error("DRBD does not let go of the disk")]
    StillAttached,
}

/// A resource as the kernel has it.
#[derive(Clone, Copy, Debug)]
pub struct Attached {
    pub device: Device,
    pub figures: Figures,
    /// A resource has none if its creation was interrupted.
    pub minor: Option<u32>,
}

/// The two ends of a link, and the volume's key.
pub struct Route {
    pub own: SocketAddr,
    pub peer: SocketAddr,
    pub key: String,
}

/// The right to look at a copy's resource and to change it. It has to be held from the read of the record on.
///
/// A `drbdsetup` that outlives skiff keeps the lock, so no old command can follow a new decision.
pub struct Resource {
    pub files: CopyFiles,
    programs: MountLock,
    /// The configuration for `drbdadm`.
    config: PathBuf,
    /// The name and the minor at the last look. Only the holder of the lock changes them, and writes wait for each program.
    seen: Mutex<Option<(String, u32)>>,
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

impl Attached {
    /// The block device, which only a primary can open.
    pub fn path(&self) -> Result<PathBuf, DrbdError> {
        Ok(format!("/dev/drbd{}", self.minor.ok_or(DrbdError::NotAttached)?).into())
    }
}

/// Fails unless skiff could rely on this machine's DRBD. It does not load the module, which takes memory.
pub fn check_host() -> Result<(), DrbdError> {
    ["drbdsetup", "drbdmeta", "drbdadm", "mkfs.ext4", "e2fsck", "resize2fs", "blkid"]
        .into_iter()
        .map(tools::require)
        .try_for_each(|found| found.map(drop))?;
    if is_loaded() {
        return check_version().and_then(|()| helper::check());
    }
    let version = tools::run("modinfo", &["-F", "version", "drbd"], Some(COMMAND_TIMEOUT));
    known_version(&version.map_err(DrbdError::NoModule)?)
}

/// Loads the module. After a failure, the kernel has no resource of skiff.
pub fn prepare_kernel() -> Result<(), DrbdError> {
    if !is_loaded() {
        check_host()?;
        // The number sizes the module's reserve of memory, and does not limit the devices.
        tools::run("modprobe", &["drbd", "minor_count=4"], Some(COMMAND_TIMEOUT))?;
    }
    check_version()
}

pub fn is_loaded() -> bool {
    Path::new(MODULE_VERSION).exists()
}

fn check_version() -> Result<(), DrbdError> {
    known_version(&fs::read_to_string(MODULE_VERSION).map_err(failed(MODULE_VERSION.as_ref()))?)
}

fn known_version(version: &str) -> Result<(), DrbdError> {
    if version.starts_with("8.4.") { Ok(()) } else { Err(DrbdError::Version(version.trim().to_owned())) }
}

impl Resource {
    /// `run_dir` is in memory, so that a failed disk keeps no step from being taken.
    pub fn lock(files: &CopyFiles, run_dir: &Path) -> Result<Self, DrbdError> {
        let config = config_of(files, run_dir);
        Ok(Self { files: files.clone(), programs: MountLock::acquire(&config)?, config, seen: Mutex::default() })
    }

    /// As [`Self::lock`], where a killed skiff may be unable to end and so to release its lock.
    pub fn lock_after_kill(files: &CopyFiles, run_dir: &Path) -> Result<Self, DrbdError> {
        MountLock::break_if_orphaned(&config_of(files, run_dir))?;
        Self::lock(files, run_dir)
    }

    /// Returns `None` if the kernel has no resource for the copy.
    pub fn look(&self) -> Result<Option<Attached>, DrbdError> {
        let events = self.events()?;
        let Some(status) = Status::find(&events, self.files.id) else { return Ok(None) };
        *self.seen.lock() = status.minor().map(|minor| (status.name.to_owned(), minor));
        let device = status.device(Settings(&self.setup(&["show", status.name])?))?;
        Ok(Some(Attached { device, figures: status.figures(), minor: status.minor() }))
    }

    pub fn create(&self, origin: Origin, note: Note, bytes: u64) -> Result<(), DrbdError> {
        let (metadata, _open) = self.loop_on(&self.files.allocate(bytes)?, METADATA)?;
        let dump = self.config.with_extension("md");
        write_atomic(&dump, files::first_metadata(origin, bytes).as_bytes(), 0o600)?;
        self.meta(&metadata, &["restore-md", &dump.to_string_lossy()])?;
        remove_if_exists(&dump)?;
        self.files.create_note(note)
    }

    /// The copy must have no resource.
    pub fn mark_incomplete(&self) -> Result<(), DrbdError> {
        self.set_flags("0:0")
    }

    /// Takes [`Self::mark_incomplete`] back, for a copy that a person has chosen. The copy must have no resource.
    pub fn mark_complete(&self) -> Result<(), DrbdError> {
        self.set_flags("1:1")
    }

    /// If this is interrupted, the resource has no disk, and the protocol removes it.
    pub fn up(&self, attachment: AttachmentId) -> Result<(), DrbdError> {
        let file = self.files.open()?;
        let (metadata, _open_metadata) = self.loop_on(&file, METADATA)?;
        let (disk, _open_disk) = self.loop_on(&file, DATA)?;
        self.meta(&metadata, &["apply-al"])?;

        let name = status::resource_name(self.files.id, attachment);
        self.setup(&["new-resource", &name, "--on-no-data-accessible=suspend-io"])?;
        let minor = self.new_minor(&name)?;
        helper::register(&self.config, &name, minor)?;

        let minor = minor.to_string();
        let arguments = ["attach", &minor, &disk, &metadata, "flexible", ARMED].into_iter();
        self.setup(&Vec::from_iter(arguments.chain(DISK_OPTIONS.split_whitespace()))).map(drop)
    }

    /// Removes the resource, and leaves its disk as a power cut would.
    ///
    /// Every process that uses the device must have been sent SIGKILL, because its suspended writes complete here.
    /// `release` then waits for those processes, and unmounts.
    pub fn down(&self, release: impl FnOnce() -> io::Result<()>) -> Result<(), DrbdError> {
        let Some(Attached { device, minor, .. }) = self.look()? else { return Ok(()) };
        if device.link != Link::StandAlone {
            self.disconnect()?;
        }
        if device.role == Role::Primary {
            self.detach()?;
            self.resume()?;
        }
        release().map_err(failed(&self.files.dir))?;

        let name = status::resource_name(self.files.id, device.attachment);
        self.seen.lock().take();
        self.setup(&["down", &name])?;
        minor.map_or(Ok(()), |minor| helper::unregister(&self.config, &name, minor))
    }

    /// Shows DRBD that the copy's file has grown. The device follows at the next connection, or with [`Self::resize`].
    pub fn offer_space(&self) -> Result<(), DrbdError> {
        let settings = self.setup(&["show", &self.find()?.0])?;
        let disk = Path::new(Settings(&settings).disk().ok_or(DrbdError::NotAttached)?);
        File::open(disk).and_then(|disk| syscalls::grow_loop(&disk)).map_err(failed(disk))
    }

    /// Grows a connected device as far as both copies allow. The new space has zeros in both, so nothing is copied.
    pub fn resize(&self) -> Result<(), DrbdError> {
        self.on_minor("resize", &["--assume-clean"])
    }

    /// Begins to compare the copies. DRBD marks the blocks that differ.
    pub fn compare(&self) -> Result<(), DrbdError> {
        self.on_minor("verify", &["--start=0"])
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
        let Some([own, peer]) = Settings(&self.setup(&["show", &self.find()?.0])?).addresses() else { return Ok(()) };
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

    /// Empty fields leave the generations as they are.
    fn set_flags(&self, flags: &str) -> Result<(), DrbdError> {
        let (metadata, _open) = self.loop_on(&self.files.open()?, METADATA)?;
        self.meta(&metadata, &["apply-al"])?;
        self.meta(&metadata, &["set-gi", &format!("::::{flags}")])
    }

    fn new_minor(&self, name: &str) -> Result<u32, DrbdError> {
        let _alone = CHOOSING_MINOR.lock();
        let taken = Vec::from_iter(status::minors(&self.events()?));
        let minor = (MINOR_MIN..).find(|minor| !taken.contains(minor)).unwrap_or(MINOR_MIN);
        self.setup(&["new-minor", name, &minor.to_string(), "0"]).map(|_| minor)
    }

    fn loop_on(&self, file: &File, part: LoopUse) -> Result<(String, OpenLoop), DrbdError> {
        let (path, device) = loop_device::attach(file, part).map_err(failed(&self.files.data()))?;
        let device = OpenLoop(device);

        // A discard would give the reserved space away.
        let limit = Path::new("/sys/block").join(path.file_name().unwrap_or_default()).join("queue/discard_max_bytes");
        if_exists(fs::write(&limit, "0")).map_err(failed(&limit))?;
        Ok((path.to_string_lossy().into_owned(), device))
    }

    fn find(&self) -> Result<(String, u32), DrbdError> {
        if let Some(seen) = self.seen.lock().clone() {
            return Ok(seen);
        }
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
        let arguments = [&["--force", "-", "v08", disk, "flex-external"], command].concat();
        Ok(self.programs.run("drbdmeta", &arguments, None).map(drop)?)
    }
}

fn config_of(files: &CopyFiles, run_dir: &Path) -> PathBuf {
    run_dir.join(format!("{}.res", files.id))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> DrbdError {
    move |source| DrbdError::Io { path: path.to_owned(), source }
}
