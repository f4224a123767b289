//! Where the container runtime's files and programs are.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::sys::statvfs::{FsFlags, statvfs};
use sha2::{Digest, Sha256};

/// The default of `--data-dir`.
pub const DEFAULT_DATA_DIR: &str = "/var/lib/skiff";

/// Linux's `NAME_MAX`.
pub const FILE_NAME_BYTES_MAX: usize = 255;

/// Appended to `PATH`.
const PROGRAM_DIRS: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// In [`embedded_runtimes`]: a link to the version that runs the containers.
pub const CURRENT_RUNTIME: &str = "current";

/// Searched before `PATH`.
static EMBEDDED_PROGRAMS: OnceLock<PathBuf> = OnceLock::new();

/// File system paths. They depend on the data directory, so several servers can share a machine.
#[derive(Clone, Debug)]
pub struct Paths {
    /// The kubelet's root directory; contains `pods/<uid>`.
    pub kubelet: PathBuf,
    pub containerd: PathBuf,
    /// Sockets, pid files and other runtime state.
    pub run: PathBuf,
    pub cni_conf: PathBuf,
    pub cni_bin: PathBuf,
    pub pod_logs: PathBuf,
    pub container_logs: PathBuf,
    /// containerd's `certs.d`: registry mirrors and certificates.
    pub registries: PathBuf,
    pub seccomp: PathBuf,
    /// Name of the top-level cgroup of pods.
    pub cgroup: String,
}

impl Paths {
    pub fn of(data_dir: &Path) -> Self {
        let agent = data_dir.join("agent");
        let is_default = data_dir == Path::new(DEFAULT_DATA_DIR);
        let suffix = instance_id(data_dir).map(|id| format!("-{id}")).unwrap_or_default();
        let logs = if is_default && has_system_logs() { PathBuf::from("/var/log") } else { agent.join("log") };
        Self {
            kubelet: agent.join("kubelet"),
            containerd: agent.join("containerd"),
            cni_conf: agent.join("etc/cni/net.d"),
            cni_bin: agent.join("bin"),
            pod_logs: logs.join("pods"),
            container_logs: logs.join("containers"),
            registries: agent.join("etc/containerd/certs.d"),
            seccomp: agent.join("kubelet/seccomp"),
            run: PathBuf::from(format!("/run/skiff{suffix}")),
            cgroup: format!("kubepods{suffix}"),
        }
    }

    /// The directory that [`Self::of`] was given.
    pub fn data_dir(&self) -> &Path {
        self.containerd.ancestors().nth(2).unwrap_or(&self.containerd)
    }

    /// Contains a directory for each pod.
    pub fn pods(&self) -> PathBuf {
        self.kubelet.join("pods")
    }

    /// The directory of a pod.
    pub fn pod(&self, uid: &str) -> PathBuf {
        self.pods().join(uid)
    }

    pub fn volume(&self, uid: &str, plugin: &str, name: &str) -> PathBuf {
        self.pod(uid).join("volumes").join(plugin).join(name)
    }

    pub fn pod_log_dir(&self, namespace: &str, name: &str, uid: &str) -> PathBuf {
        self.pod_logs.join(pod_log_dir_name(namespace, name, uid))
    }

    pub fn containerd_socket(&self) -> PathBuf {
        self.run.join("containerd/containerd.sock")
    }
}

/// `NAMESPACE_POD_UID`. The pod's name is cut if that is too long for a file name: the UID still tells pods apart.
pub fn pod_log_dir_name(namespace: &str, name: &str, uid: &str) -> String {
    let room = FILE_NAME_BYTES_MAX.saturating_sub(namespace.len() + uid.len() + "__".len());
    let name: String = name.chars().take(room).collect();
    format!("{namespace}_{name}_{uid}")
}

/// Tells the files and kernel objects of several nodes on one machine apart. `None` for the default data directory.
pub fn instance_id(data_dir: &Path) -> Option<String> {
    let digest = Sha256::digest(data_dir.as_os_str().as_encoded_bytes());
    (data_dir != Path::new(DEFAULT_DATA_DIR)).then(|| skiff_base::hex::hex(&digest[..4]))
}

/// Contains the unpacked versions of the embedded runtime.
pub fn embedded_runtimes(data_dir: &Path) -> PathBuf {
    data_dir.join("agent/runtime")
}

/// Whether `path` is, or would be created, on a read-only file system.
pub fn is_read_only(path: &Path) -> bool {
    path.ancestors().find_map(|dir| statvfs(dir).ok()).is_some_and(|stat| stat.flags().contains(FsFlags::ST_RDONLY))
}

/// Decided once, so that the logs do not move when the file system is remounted.
fn has_system_logs() -> bool {
    static IS_WRITABLE: OnceLock<bool> = OnceLock::new();
    *IS_WRITABLE.get_or_init(|| !is_read_only(Path::new("/var/log/pods")))
}

/// Puts the programs of the embedded runtime before those of the host, for the rest of this process.
pub fn prefer_programs_in(dir: PathBuf) {
    EMBEDDED_PROGRAMS.get_or_init(|| dir);
}

/// The directory of these programs, if the node uses the embedded runtime.
pub fn embedded_programs() -> Option<&'static Path> {
    EMBEDDED_PROGRAMS.get().map(PathBuf::as_path)
}

pub fn search_path() -> String {
    let embedded = EMBEDDED_PROGRAMS.get().map(|dir| dir.to_string_lossy().into_owned());
    let inherited = std::env::var("PATH").ok().filter(|path| !path.is_empty());
    [embedded, inherited, Some(PROGRAM_DIRS.to_owned())].into_iter().flatten().collect::<Vec<_>>().join(":")
}

/// Finds a program on the search path.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let path = search_path();
    path.split(':').map(|dir| Path::new(dir).join(name)).find(|candidate| candidate.is_file())
}
