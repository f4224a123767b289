//! The child of skiff that confines itself and then becomes restic.
//!
//! Its root has the volume, the cache, a temporary directory, two devices, the program and its libraries. So a link
//! that a pod swaps in leads nowhere. Without a volume, a process that may not mount runs without that root.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use rustix::process::{Signal, set_parent_process_death_signal, setpriority_process};
use rustix::thread::{self, CapabilitySet, CapabilitySets};
use serde::{Deserialize, Serialize};

use crate::DATA;
use crate::shared::Origin;
use skiff_base::beneath::Pinned;

/// The name by which the executable is called for this.
pub const PROGRAM: &str = "skiff-restic";
/// The variable with the [`Plan`].
pub(crate) const PLAN: &str = "SKIFF_RESTIC_PLAN";
/// No exit code of restic.
pub(crate) const FAILED: u8 = 125;

/// The kernel derives the IO priority from it too.
const NICENESS: i32 = 10;
const NONE: Option<&str> = None;
/// Kernels before 5.10 ignore it.
const NOSYMFOLLOW: MsFlags = MsFlags::from_bits_retain(256);
const INERT: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV).union(MsFlags::MS_NOEXEC);
const CODE: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV).union(MsFlags::MS_RDONLY);

#[derive(Serialize, Deserialize)]
pub(crate) struct Plan {
    pub parent_pid: u32,
    pub program: PathBuf,
    pub host_name: String,
    pub cgroups: Vec<PathBuf>,
    /// `None` for a temporary one.
    pub cache: Option<PathBuf>,
    pub temporary: PathBuf,
    /// Of the directory that is the standard input.
    pub volume: Option<Access>,
    /// Set if that directory is a staging copy with placeholders.
    pub shared: Option<Origin>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Access {
    Read,
    Write,
}

pub fn main() -> ExitCode {
    let Err(error) = become_restic();
    eprintln!("{error}");
    ExitCode::from(FAILED)
}

fn become_restic() -> io::Result<!> {
    let plan = std::env::var(PLAN).map_err(|_| io::Error::other("only skiff starts this program"))?;
    let plan: Plan = serde_json::from_str(&plan)?;
    die_with(plan.parent_pid)?;

    // Limits are applied where the machine allows it.
    for cgroup in &plan.cgroups {
        let _ = fs::write(cgroup.join("cgroup.procs"), "0");
    }
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    let _ = setpriority_process(None, NICENESS);

    let mut command = match build_root(&plan) {
        Ok(root) => {
            enter(&root.path).map_err(failed("enter", &root.path))?;
            let mut command = Command::new("/restic");
            command.env("RESTIC_CACHE_DIR", "/cache").env("TMPDIR", "/tmp").env("LD_LIBRARY_PATH", root.library_path);
            // `repair packs` writes into its working directory.
            command.current_dir("/tmp");
            command
        }
        Err(_) if plan.volume.is_none() => {
            let mut command = Command::new(&plan.program);
            command.env("RESTIC_CACHE_DIR", plan.cache.as_ref().unwrap_or(&plan.temporary));
            command.env("TMPDIR", &plan.temporary).current_dir(&plan.temporary);
            command
        }
        Err(error) => return Err(error),
    };

    drop_privileges(plan.volume)?;
    // A change of credentials may have cleared the signal.
    die_with(plan.parent_pid)?;
    // `..` leads from the volume's handle out of the jail, so that is closed.
    let error = command.args(std::env::args_os().skip(1)).env_remove(PLAN).stdin(Stdio::null()).exec();
    Err(failed("run", &plan.program)(error))
}

struct Root {
    path: PathBuf,
    library_path: std::ffi::OsString,
}

fn build_root(plan: &Plan) -> io::Result<Root> {
    // A handle of another mount namespace cannot be mounted, but the working directory moves into the new one.
    if plan.volume.is_some() {
        rustix::process::fchdir(io::stdin())?;
    }
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS).map_err(failed("unshare", Path::new("/")))?;
    // Unmounts still arrive, so that pods' mounts are not pinned where the old root has to stay.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE).map_err(failed("detach", Path::new("/")))?;
    // restic takes a lock for stale if it has its own host name and no such process runs here. Nodes may share a name.
    nix::unistd::sethostname(&plan.host_name)?;

    let libraries = libraries(&plan.program).map_err(failed("find the libraries of", &plan.program))?;
    let root = plan.temporary.join("root");
    let files = plan.temporary.join("files");
    fs::create_dir(&root)?;
    fs::create_dir(&files)?;
    mount(Some("tmpfs"), &root, Some("tmpfs"), INERT, Some("mode=0755,size=1m")).map_err(failed("mount", &root))?;

    match plan.volume {
        Some(Access::Read) => bind(Path::new("."), &root, DATA, INERT | NOSYMFOLLOW | MsFlags::MS_RDONLY)?,
        Some(Access::Write) => bind(Path::new("."), &root, DATA, INERT | NOSYMFOLLOW)?,
        None => (),
    }
    if let Some(origin) = &plan.shared {
        mount_shared(origin, &plan.temporary, &root)?;
    }
    bind(plan.cache.as_ref().unwrap_or(&files), &root, "/cache", INERT)?;
    bind(&files, &root, "/tmp", INERT)?;
    for device in ["/dev/null", "/dev/urandom"] {
        bind(Path::new(device), &root, device, MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC | MsFlags::MS_RDONLY)?;
    }
    bind(&plan.program, &root, "/restic", CODE)?;
    for library in &libraries {
        bind(Path::new(library), &root, library, CODE)?;
    }

    // What is mounted in the volume later must not appear.
    mount(NONE, &root, NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).map_err(failed("detach", &root))?;
    restrict(&root, INERT | MsFlags::MS_RDONLY)?;

    // The loader's cache and configuration are not there.
    let folders = libraries.iter().filter_map(|library| Path::new(library).parent());
    Ok(Root { library_path: std::env::join_paths(folders).map_err(io::Error::other)?, path: root })
}

/// Mounts the originals on the placeholders in the new root's `/data`.
fn mount_shared(origin: &Origin, temporary: &Path, root: &Path) -> io::Result<()> {
    // This view of the volume has no mounts below it, and each mount of a part of it inherits its flags.
    bind(&origin.open()?.handle(), temporary, "/volume", INERT | NOSYMFOLLOW | MsFlags::MS_RDONLY)?;
    let volume = temporary.join("volume");
    let copy = root.join(DATA.trim_start_matches('/'));

    for (path, inode) in Origin::entries(temporary)? {
        let original = Pinned::below(&volume, &path).map_err(failed("find", &path))?;
        if original.metadata()?.ino() != inode {
            return Err(io::Error::other(format!("{} was replaced", path.display())));
        }
        let placeholder = Pinned::below(&copy, &path)?;
        mount(Some(&original.path()), &placeholder.path(), NONE, MsFlags::MS_BIND, NONE)
            .map_err(failed("mount", &path))?;
    }
    Ok(())
}

/// Mounts `source`, without the mounts below it, at the absolute path `inside` of the new root.
fn bind(source: &Path, root: &Path, inside: &str, flags: MsFlags) -> io::Result<()> {
    let target = root.join(inside.trim_start_matches('/'));
    if source.is_dir() {
        fs::create_dir_all(&target)?;
    } else {
        fs::create_dir_all(target.parent().unwrap_or(root))?;
        File::create(&target)?;
    }
    mount(Some(source), &target, NONE, MsFlags::MS_BIND, NONE).map_err(failed("mount", Path::new(inside)))?;
    restrict(&target, flags)
}

fn restrict(target: &Path, flags: MsFlags) -> io::Result<()> {
    // A remount replaces the flags, and must lift none. These four have the same bits in `statvfs`.
    let present = MsFlags::from_bits_truncate(nix::sys::statvfs::statvfs(target)?.flags().bits());
    let flags = flags | (present & (INERT | MsFlags::MS_RDONLY)) | MsFlags::MS_BIND | MsFlags::MS_REMOUNT;
    mount(NONE, target, NONE, flags, NONE).map_err(failed("restrict", target))
}

fn enter(root: &Path) -> io::Result<()> {
    std::env::set_current_dir(root)?;
    match nix::unistd::pivot_root(".", ".") {
        Ok(()) => umount2(".", MntFlags::MNT_DETACH)?,
        // An initramfs cannot be moved away.
        Err(nix::errno::Errno::EINVAL) => nix::unistd::chroot(".")?,
        Err(error) => return Err(error.into()),
    }
    std::env::set_current_dir("/")
}

fn drop_privileges(volume: Option<Access>) -> io::Result<()> {
    let needed = match volume {
        None => CapabilitySet::empty(),
        // Not DAC_READ_SEARCH, which also opens files outside of the jail by their handles.
        Some(Access::Read) => CapabilitySet::DAC_OVERRIDE,
        Some(Access::Write) => {
            CapabilitySet::DAC_OVERRIDE
                | CapabilitySet::CHOWN
                | CapabilitySet::FOWNER
                | CapabilitySet::FSETID
                | CapabilitySet::MKNOD
                | CapabilitySet::SETFCAP
        }
    };
    // This fails without the privilege, and for bits that the kernel lacks. no_new_privs makes up for it.
    for capability in (0..64).map(|bit| CapabilitySet::from_bits_retain(1 << bit)).filter(|it| !needed.contains(*it)) {
        let _ = thread::remove_capability_from_bounding_set(capability);
    }

    let kept = needed & thread::capabilities(None)?.permitted;
    let sets = CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() };
    thread::set_capabilities(None, sets)?;
    Ok(thread::set_no_new_privs(true)?)
}

fn die_with(parent_pid: u32) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if std::os::unix::process::parent_id() == parent_pid { Ok(()) } else { Err(io::Error::other("skiff has ended")) }
}

/// The loader of a program and what that would load; nothing for a static one.
fn libraries(program: &Path) -> io::Result<Vec<String>> {
    let mut head = Vec::new();
    File::open(program)?.take(64 << 10).read_to_end(&mut head)?;
    if !head.starts_with(b"\x7fELF") {
        return Err(io::Error::other("it is a script; set SKIFF_RESTIC to the program itself"));
    }
    let Some(loader) = loader(&head) else { return Ok(Vec::new()) };

    let listed = Command::new(loader).arg("--list").arg(program).env_clear().stdin(Stdio::null()).output()?;
    if !listed.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&listed.stderr).into_owned()));
    }
    let text = String::from_utf8_lossy(&listed.stdout);
    let paths = text.split_whitespace().filter(|word| word.starts_with('/'));
    let mut paths: Vec<String> = paths.chain([loader]).map(str::to_owned).collect();
    paths.sort();
    paths.dedup();
    Ok(paths)
}

/// The path in the segment `PT_INTERP`, from the start of a little-endian ELF file.
fn loader(elf: &[u8]) -> Option<&str> {
    const PT_INTERP: usize = 3;
    let number = |at: usize, bytes: usize| {
        let field = elf.get(at..at.checked_add(bytes)?)?;
        usize::try_from(field.iter().rev().fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte))).ok()
    };
    // The offsets of the fields follow from the size of an address: 4 in class 1, 8 in class 2.
    let word = 4 * usize::from(*elf.get(4)?).min(2);
    let table = number(24 + word, word).filter(|table| *table < elf.len())?;
    let entry_bytes = number(30 + 3 * word, 2)?;
    let entries = number(32 + 3 * word, 2)?;

    let entry = (0..entries).map(|index| table + index * entry_bytes).find(|at| number(*at, 4) == Some(PT_INTERP))?;
    std::ffi::CStr::from_bytes_until_nul(elf.get(number(entry + word, word)?..)?).ok()?.to_str().ok()
}

fn failed<E: Into<io::Error>>(action: &'static str, path: &Path) -> impl FnOnce(E) -> io::Error {
    move |error| {
        let error: io::Error = error.into();
        io::Error::other(format!("cannot {action} {}: {error}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loader_is_found_in_both_classes_of_elf() {
        // Class, and the offsets of e_phoff, e_phentsize, e_phnum and p_offset.
        for (class, [table, entry_bytes, entries, offset]) in [(1, [28, 42, 44, 4]), (2, [32, 54, 56, 8])] {
            let mut elf = vec![0_u8; 200];
            elf[4] = class;
            elf[table] = 64;
            elf[entry_bytes] = 56;
            elf[entries] = 2;
            assert_eq!(loader(&elf), None);

            elf[120] = 3;
            elf[120 + offset] = 200;
            elf.extend(b"/lib/ld.so\0");
            assert_eq!(loader(&elf), Some("/lib/ld.so"));
        }
    }
}
