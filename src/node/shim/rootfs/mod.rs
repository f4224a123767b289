//! Mounts and unmounts the root file system of a container, without reading the table of mounts.
//!
//! Both wait for the disk (unmounting an overlay syncs its upper file system), so each runs on a thread that ends
//! with it.

mod idmap;
mod loop_device;
mod options;

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use containerd_shim_protos::api::Mount;
use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};

use crate::context::Context;
use crate::error::{Doing, Error, Result};
use crate::service::Shim;
use crate::{log, syscalls};
use loop_device::LoopDevice;
use options::MountOptions;

const BUSY_ATTEMPTS_MAX: usize = 20;
const BUSY_PAUSE: Duration = Duration::from_millis(50);

pub struct Rootfs {
    /// In the order of mounting. Empty if the client has prepared the root itself.
    mount_points: Vec<PathBuf>,
}

impl Rootfs {
    /// Leaves nothing mounted if it fails.
    pub async fn mount(context: &Context, shim: &Shim, root: PathBuf, mounts: &[Mount]) -> Result<Rootfs> {
        let mut rootfs = Rootfs { mount_points: Vec::new() };
        for mount in mounts {
            if let Err(error) = rootfs.add(context, shim, &root, mount).await {
                log::warn_if_failed("", rootfs.unmount().await);
                return Err(error);
            }
        }
        Ok(rootfs)
    }

    pub async fn unmount(&self) -> Result<()> {
        if self.mount_points.is_empty() {
            return Ok(());
        }
        let mount_points = self.mount_points.clone();
        blocking(move || mount_points.iter().rev().try_for_each(|path| unmount(path))).await
    }

    async fn add(&mut self, context: &Context, shim: &Shim, root: &Path, mount: &Mount) -> Result<()> {
        DirBuilder::new().recursive(true).mode(0o711).create(root).doing(format_args!("create {}", root.display()))?;
        let target = resolve(root, &mount.target).doing(format_args!("find {} in the root", mount.target))?;
        // Before the mount, which may fail after its first step.
        self.mount_points.push(target.clone());

        if let Some((helper @ ("fuse" | "fuse3"), kind)) = mount.type_.split_once('.') {
            let mut command = Command::new(format!("mount.{helper}"));
            command.arg(&mount.source).arg(&target).args(mount.options.iter().flat_map(|option| ["-o", option]));
            command.args(["-t", kind]).stdin(Stdio::null()).stdout(Stdio::null());
            return match shim.reaper.spawn(command)?.finish(context).await?.status {
                0 => Ok(()),
                status => Err(Error::Failed(format!("mount.{helper} exited with {status}"))),
            };
        }

        let options = MountOptions::parse(&mount.options)?;
        let mapping = options.id_maps.as_ref().map(|maps| idmap::user_namespace(&shim.reaper, maps)).transpose()?;
        let job = Job { source: mount.source.clone(), kind: mount.type_.clone(), target, options };
        let scratch = shim.scratch_path();
        blocking(move || {
            let description = format!("mount {} of type {} on {}", job.source, job.kind, job.target.display());
            job.run(mapping, &scratch).doing(description)
        })
        .await
    }
}

struct Job {
    source: String,
    kind: String,
    target: PathBuf,
    options: MountOptions,
}

impl Job {
    fn run(mut self, mapping: Option<OwnedFd>, scratch: &Path) -> io::Result<()> {
        let is_overlay = self.kind == "overlay";
        match mapping {
            // An overlay cannot be mapped, but its layers can. It keeps them after they are detached.
            Some(namespace) if is_overlay => {
                let layers = self.options.shorten_layers().ok_or_else(|| io::Error::other("no common directory"))?;
                fs::create_dir_all(scratch)?;
                let result = idmap::bind_read_only(&layers, scratch, &namespace).and_then(|()| self.mount_in(scratch));
                let _ = rustix::mount::unmount(scratch, UnmountFlags::DETACH);
                let _ = fs::remove_dir(scratch);
                result
            }
            Some(namespace) => self.mount().and_then(|()| idmap::remap(&self.target, &namespace)),
            None if is_overlay && !self.fits() => match self.options.shorten_layers() {
                Some(layers) => self.mount_in(&layers),
                None => self.mount(),
            },
            None => self.mount(),
        }
    }

    /// The kernel silently cuts the data after a page.
    fn fits(&self) -> bool {
        self.options.data().len() < rustix::param::page_size()
    }

    fn mount_in(&self, directory: &Path) -> io::Result<()> {
        syscalls::unshare_working_directory()?;
        std::env::set_current_dir(directory)?;
        let result = self.mount();
        std::env::set_current_dir("/").and(result)
    }

    fn mount(&self) -> io::Result<()> {
        if !self.fits() {
            return Err(io::Error::other("the options are too long"));
        }
        let flags = self.options.flags;
        let data = std::ffi::CString::new(self.options.data())?;
        let device = self.options.loop_device.map(|caching| LoopDevice::attach(&self.source, flags, caching));
        let device = device.transpose()?;
        let source = device.as_ref().map_or(&self.source, |device| &device.path);
        rustix::mount::mount(source, &self.target, &self.kind, flags, &*data)?;

        // A new bind mount ignores all flags. Those that it has from its source may be locked, and must be repeated.
        if flags.contains(MountFlags::BIND | MountFlags::RDONLY) {
            let inherited = MountFlags::from_bits_retain(rustix::fs::statvfs(&self.target)?.f_flag.bits() as _);
            let inherited = inherited & (MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC);
            rustix::mount::mount_remount(&self.target, flags | inherited, "")?;
        }
        Ok(())
    }
}

/// Removes all mounts on and below `path`. Blocks.
pub fn unmount(path: &Path) -> Result<()> {
    let mut attempts = 0;
    loop {
        // What stays busy has mounts below it, or a process of the host has a file open there.
        let flags = if attempts < BUSY_ATTEMPTS_MAX { UnmountFlags::empty() } else { UnmountFlags::DETACH };
        match rustix::mount::unmount(path, flags | UnmountFlags::NOFOLLOW) {
            // Another mount may lie beneath it.
            Ok(()) => (),
            Err(Errno::INVAL | Errno::NOENT) => return Ok(()),
            Err(Errno::BUSY) if attempts < BUSY_ATTEMPTS_MAX => {
                attempts += 1;
                std::thread::sleep(BUSY_PAUSE);
            }
            Err(error) => return Err(error).doing(format_args!("unmount {}", path.display())),
        }
    }
}

/// The links of an image cannot lead out of `root`.
fn resolve(root: &Path, target: &str) -> io::Result<PathBuf> {
    if target.is_empty() {
        return Ok(root.into());
    }
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let found = rustix::fs::openat2(File::open(root)?, target, flags, Mode::empty(), ResolveFlags::IN_ROOT)?;
    let path = fs::read_link(format!("/proc/self/fd/{}", found.as_raw_fd()))?;
    if path.starts_with(root.canonicalize()?) { Ok(path) } else { Err(ErrorKind::InvalidInput.into()) }
}

pub async fn blocking(work: impl FnOnce() -> Result<()> + Send + 'static) -> Result<()> {
    tokio::task::spawn_blocking(work).await.doing("finish a mount operation").flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_stays_inside_the_root() {
        let root = std::env::temp_dir().canonicalize().unwrap().join(format!("shim-root-{}", std::process::id()));
        fs::create_dir_all(root.join("etc")).unwrap();
        std::os::unix::fs::symlink("/etc", root.join("link")).unwrap();
        for target in ["etc", "/link", "../../etc"] {
            assert_eq!(resolve(&root, target).unwrap(), root.join("etc"));
        }
        fs::remove_dir_all(root).unwrap();
    }
}
