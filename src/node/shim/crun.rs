//! What the shim does only for crun. Most of it saves executions, each of which loads crun's libraries again.
//!
//! Where a condition is not met, crun is called like any other runtime.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::env;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{Access, CWD, Mode, OFlags};
use rustix::mount::OpenTreeFlags;
use serde_json::value::{RawValue, to_raw_value};

use crate::error::{Doing, Result};
use crate::{bundle, syscalls};

/// The releases 1.x whose `libcrun_container_start` does the same as [`start`]. With another handshake, the container
/// would count as running and wait for ever. Compare the source before raising the end.
const KNOWN_MINOR_VERSIONS: RangeInclusive<u32> = 8..=29;
const SPEC_VERSION: &str = "1.1.0";
const ELF_MAGIC: [u8; 4] = *b"\x7fELF";
/// SELinux treats a detached mount as `nosuid`, so crun would not enter its own domain.
const SELINUX: &str = "/sys/fs/selinux/enforce";

/// crun's file on a read-only mount that belongs to no namespace, so that nobody can make it writable.
///
/// Against CVE-2019-5736, crun makes such a mount in each call and executes itself again, unless it runs from one.
pub struct ReadOnlyProgram {
    file: OwnedFd,
    identity: Identity,
}

/// Device, inode, and the time of the last change, since `cp` keeps the inode.
type Identity = (u64, u64, i64, i64);

/// The mount that the containers of a shim share.
#[derive(Default)]
pub struct ProgramCache(RefCell<Option<Cached>>);

struct Cached {
    identity: Identity,
    program: Option<Rc<ReadOnlyProgram>>,
}

impl ProgramCache {
    /// `None` for other runtimes and for scripts, and before Linux 5.12.
    pub fn get(&self, program: &str) -> Option<Rc<ReadOnlyProgram>> {
        let path = &locate(program, &env::var_os("PATH").unwrap_or_default())?;
        // An update of crun holds from the next call on.
        let file = fs::metadata(path).ok()?;
        let identity = (file.dev(), file.ino(), file.ctime(), file.ctime_nsec());

        let mut cached = self.0.borrow_mut();
        cached.take_if(|cached| cached.identity != identity);
        let mount = || Cached { identity, program: ReadOnlyProgram::mount(path, identity).ok().map(Rc::new) };
        cached.get_or_insert_with(mount).program.clone()
    }
}

impl ReadOnlyProgram {
    /// Also valid in a child, until it has executed the program.
    pub fn path(&self) -> PathBuf {
        path_of(&self.file)
    }

    /// What a shim has saved in `record` about this very file.
    pub fn saved_version(&self, record: &Path) -> Option<String> {
        let text = fs::read_to_string(record).ok()?;
        Some(text.strip_prefix(&format!("{:?}\n", self.identity))?.to_owned())
    }

    /// Each pod has its own shim, and asking would cost each an execution.
    pub fn save_version(&self, record: &Path, output: &str) {
        // Without the record, the next start asks again.
        let _ = fs::write(record, format!("{:?}\n{output}", self.identity));
    }

    fn mount(path: &Path, identity: Identity) -> io::Result<ReadOnlyProgram> {
        let mut magic = [0; ELF_MAGIC.len()];
        File::open(path)?.read_exact(&mut magic)?;
        // The interpreter of a script would find the descriptor closed.
        if magic != ELF_MAGIC || Path::new(SELINUX).exists() {
            return Err(ErrorKind::Unsupported.into());
        }

        Ok(ReadOnlyProgram { file: mount_read_only(path)?, identity })
    }
}

pub fn is_crun(program: &str) -> bool {
    Path::new(program).ends_with("crun") || locate(program, &env::var_os("PATH").unwrap_or_default()).is_some()
}

/// Labels the bundle's spec with a version that every crun takes. Before 1.14.3, crun refuses a version without "1.0" in
/// its name, and uses the version for nothing else.
pub fn relabel_spec(bundle: &Path) -> Result<()> {
    let path = bundle.join(bundle::SPEC);
    // The runtime reports a spec that cannot be read.
    let Ok(mut spec) = bundle::read_json::<BTreeMap<String, Box<RawValue>>>(&path) else { return Ok(()) };
    let Some(version) = spec.get_mut("ociVersion").filter(|version| !version.get().contains("1.0")) else {
        return Ok(());
    };

    *version = to_raw_value(SPEC_VERSION).doing("encode the spec's version")?;
    bundle::write(&path, &serde_json::to_vec(&spec).doing("encode the spec")?)
}

/// `/dev/null` on a read-only mount. crun before 1.24 gives the standard streams to the container's user, and with them the
/// host's device. Fails before Linux 5.12.
pub fn open_null() -> io::Result<File> {
    thread_local!(static MOUNT: io::Result<OwnedFd> = mount_read_only(Path::new("/dev/null")));

    let path = MOUNT.with(|mount| mount.as_ref().map(path_of).map_err(io::Error::kind))?;
    File::options().read(true).write(true).open(path)
}

fn mount_read_only(path: &Path) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = rustix::mount::open_tree(CWD, path, flags)?;
    syscalls::make_read_only(tree.as_fd())?;
    // The mount can be changed for as long as `tree` is open, so only a second descriptor is kept.
    Ok(rustix::fs::open(path_of(&tree), OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)
}

/// Whether [`start`] suits the program that has printed this for `--version`.
pub fn is_known_version(output: &str) -> bool {
    let minor = output.strip_prefix("crun version 1.").and_then(|rest| rest.split(['.', '\n']).next()?.parse().ok());
    minor.is_some_and(|minor| KNOWN_MINOR_VERSIONS.contains(&minor))
}

/// Does what `crun start` does for a container without `poststart` hooks. `state` is crun's directory for it.
///
/// Returns `false`, and changes nothing, if no process waits for the start.
pub fn start(state: &Path) -> io::Result<bool> {
    let path = state.join("exec.fifo");
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let Ok(fifo) = rustix::fs::open(&path, flags, Mode::empty()) else { return Ok(false) };

    // crun tells a running container from a created one by this file.
    fs::remove_file(&path)?;
    File::from(fifo).write_all(&[0]).map(|()| true)
}

/// The file that `program` would execute, if it is crun. `runc` may be a link to crun, and `crun` one to a launcher.
fn locate(program: &str, search_path: &OsStr) -> Option<PathBuf> {
    let path = if program.contains('/') {
        program.into()
    } else {
        let mut candidates = env::split_paths(search_path).map(|directory| directory.join(program));
        candidates.find(|path| path.is_relative() || rustix::fs::access(path, Access::EXEC_OK).is_ok())?
    };
    // The runtime's working directory is not ours.
    if path.is_relative() {
        return None;
    }
    path.canonicalize().ok().filter(|file| file.ends_with("crun"))
}

fn path_of(file: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use rustix::fs::{FileType, StatVfsMountFlags};

    use super::*;

    fn directory(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("shim-crun-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        path
    }

    #[test]
    fn only_compared_releases_are_known() {
        let is_known = |version: &str| is_known_version(&format!("crun version {version}\ncommit: 1.9\n"));
        for version in ["1.8", "1.8.1", "1.28", "1.29.1"] {
            assert!(is_known(version), "{version}");
        }
        for version in ["1.7.2", "1.30", "1.290", "2.9", "UNKNOWN", ""] {
            assert!(!is_known(version), "{version}");
        }
        assert!(!is_known_version("runc version 1.9.0\n"));
    }

    #[test]
    fn a_spec_gets_a_version_that_an_older_crun_takes() {
        let bundle = directory("relabel");
        let path = bundle.join(bundle::SPEC);
        for (written, read) in [("1.2.0", "1.1.0"), ("1.0.2-dev", "1.0.2-dev")] {
            let spec = |version| format!(r#"{{"linux":{{"z":18446744073709551615,"a":1}},"ociVersion":"{version}"}}"#);
            fs::write(&path, spec(written)).unwrap();
            relabel_spec(&bundle).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), spec(read));
        }
        fs::remove_dir_all(bundle).unwrap();
    }

    #[test]
    fn a_saved_version_holds_only_for_its_file() {
        let root = directory("version");
        let record = root.join("record");
        let program =
            |changed| ReadOnlyProgram { file: File::open(&root).unwrap().into(), identity: (1, 2, changed, 0) };
        assert_eq!(program(3).saved_version(&record), None);

        program(3).save_version(&record, "crun version 1.28");
        assert_eq!(program(3).saved_version(&record).as_deref(), Some("crun version 1.28"));
        assert_eq!(program(4).saved_version(&record), None);
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn only_a_waiting_container_is_started() {
        let state = directory("start");
        let fifo = state.join("exec.fifo");
        assert!(!start(&state).unwrap());

        rustix::fs::mknodat(CWD, &fifo, FileType::Fifo, Mode::RWXU, 0).unwrap();
        assert!(!start(&state).unwrap());
        assert!(fifo.exists());

        let container = rustix::fs::open(&fifo, OFlags::RDONLY | OFlags::NONBLOCK, Mode::empty()).unwrap();
        assert!(start(&state).unwrap());
        assert_eq!(rustix::io::read(container, &mut [1; 2]), Ok(1));
        assert!(!fifo.exists());
        fs::remove_dir_all(state).unwrap();
    }

    #[test]
    fn crun_is_told_by_the_name_of_the_file_that_runs() {
        let bin = directory("locate").canonicalize().unwrap();
        let crun = bin.join("crun");
        fs::write(&crun, "").unwrap();
        rustix::fs::chmod(&crun, Mode::RWXU).unwrap();
        symlink("crun", bin.join("runc")).unwrap();
        fs::create_dir(bin.join("launcher")).unwrap();
        symlink("/bin/sh", bin.join("launcher/crun")).unwrap();

        let found = |program, folders: &[&str]| {
            locate(program, &env::join_paths(folders.iter().map(|folder| bin.join(folder))).unwrap())
        };
        assert_eq!(found(crun.to_str().unwrap(), &[]), Some(crun.clone()));
        assert_eq!(found("runc", &["launcher", "."]), Some(crun.clone()));
        assert_eq!(found("crun", &["launcher", "."]), None);
        assert_eq!(found("./crun", &["."]), None);
        assert_eq!(locate("crun", &env::join_paths([Path::new("."), &bin]).unwrap()), None);
        fs::remove_dir_all(bin).unwrap();
    }

    #[test]
    fn the_program_is_the_current_crun_and_read_only() {
        let bin = directory("program");
        let cache = ProgramCache::default();
        let install = |name: &str, content: &[u8]| {
            fs::write(bin.join("new"), content).unwrap();
            fs::rename(bin.join("new"), bin.join(name)).unwrap();
            cache.get(bin.join(name).to_str().unwrap())
        };
        assert!(install("runc", b"\x7fELF").is_none());
        assert!(install("crun", b"#!/bin/sh").is_none());

        for content in [b"\x7fELF 1", b"\x7fELF 2"] {
            let program = install("crun", content);
            // Without privileges there is no mount.
            assert_eq!(program.is_some(), ReadOnlyProgram::mount(&bin.join("crun"), Identity::default()).is_ok());
            if let Some(program) = program {
                assert_eq!(fs::read(program.path()).unwrap(), content);
                assert!(rustix::fs::fstatvfs(&program.file).unwrap().f_flag.contains(StatVfsMountFlags::RDONLY));
                assert!(syscalls::make_read_only(program.file.as_fd()).is_err(), "the mount can still be changed");
            }
        }
        fs::remove_dir_all(bin).unwrap();
    }
}
