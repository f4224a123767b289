//! The files in a task's bundle. Those that `delete` reads have the stock shim's names and formats, so that either
//! shim can clean up after the other.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use containerd_shim_protos::shim::oci::Options;
use rustix::process::Pid;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::error::{Doing, Error, Result};
use crate::socket;

/// The protobuf package of the runtime's options.
pub const OPTIONS_PACKAGE: &str = "containerd.runc.v1";

pub const ADDRESS: &str = "address";
pub const INIT_PID: &str = "init.pid";
pub const ROOTFS: &str = "rootfs";
/// Says that the container and its mounts are gone: to `delete` if the server wrote it, and the other way round.
pub const DELETED: &str = "deleted";
const OPTIONS: &str = "options.json";
const RUNTIME: &str = "runtime";
pub const SPEC: &str = "config.json";

/// The options that say how to call the OCI runtime.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuntimeOptions {
    pub binary_name: String,
    pub root: String,
    pub systemd_cgroup: bool,
}

#[derive(Default, Deserialize)]
struct Annotations {
    #[serde(rename = "io.containerd.runc.v2.group")]
    group: Option<String>,
    #[serde(rename = "io.kubernetes.cri.sandbox-id")]
    sandbox: Option<String>,
}

#[derive(Deserialize)]
struct Namespace {
    r#type: String,
    path: Option<String>,
}

#[derive(Deserialize)]
struct Linux {
    namespaces: Option<Vec<Namespace>>,
}

#[derive(Deserialize)]
struct Hooks {
    poststart: Option<Vec<IgnoredAny>>,
}

#[derive(Deserialize)]
struct FirstProcess {
    #[serde(rename = "oomScoreAdj")]
    oom_score: Option<i32>,
}

/// The little that the shim needs of the OCI spec. The parser skips the rest without allocating.
#[derive(Deserialize)]
pub struct Spec {
    annotations: Option<Annotations>,
    hooks: Option<Hooks>,
    linux: Option<Linux>,
    process: Option<FirstProcess>,
}

impl RuntimeOptions {
    pub fn of(options: &Options) -> RuntimeOptions {
        RuntimeOptions {
            binary_name: options.binary_name.clone(),
            root: options.root.clone(),
            systemd_cgroup: options.systemd_cgroup,
        }
    }

    /// The defaults if no task was ever created in `bundle`.
    pub fn load(bundle: &Path) -> Result<RuntimeOptions> {
        let path = bundle.join(OPTIONS);
        if path.exists() { read_json(&path) } else { Ok(RuntimeOptions::default()) }
    }

    pub fn save(&self, bundle: &Path) -> Result<()> {
        write(&bundle.join(OPTIONS), &serde_json::to_vec(self).doing("encode the options")?)?;
        write(&bundle.join(RUNTIME), self.binary_name.as_bytes())
    }

    pub fn program(&self) -> &str {
        if self.binary_name.is_empty() { "runc" } else { &self.binary_name }
    }

    pub fn state_directory(&self, namespace: &str) -> PathBuf {
        Path::new(if self.root.is_empty() { "/run/containerd/runc" } else { &self.root }).join(namespace)
    }
}

impl Spec {
    pub fn load(bundle: &Path) -> Result<Spec> {
        read_json(&bundle.join(SPEC))
    }

    /// Tasks of the same group share a shim.
    pub fn group(&self) -> Option<&str> {
        let annotations = self.annotations.as_ref()?;
        annotations.group.as_deref().or(annotations.sandbox.as_deref())
    }

    pub fn oom_score(&self) -> Option<i32> {
        self.process.as_ref()?.oom_score
    }

    pub fn has_poststart_hooks(&self) -> bool {
        self.hooks.iter().flat_map(|hooks| &hooks.poststart).any(|hooks| !hooks.is_empty())
    }

    /// Then the kernel ends all processes of the container with its first one.
    pub fn has_own_pid_namespace(&self) -> bool {
        let mut namespaces = self.linux.iter().flat_map(|linux| &linux.namespaces).flatten();
        namespaces.any(|namespace| namespace.r#type == "pid" && namespace.path.as_deref().is_none_or(str::is_empty))
    }
}

/// Only the owner may read it: the spec of an exec holds its environment.
pub fn write(path: &Path, content: &[u8]) -> Result<()> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(content)).doing(format_args!("write {}", path.display()))
}

/// containerd 1.x reconnects through this file, and `delete` finds the socket of a dead shim in it.
pub fn write_address(bundle: &Path, socket: &Path) -> Result<()> {
    write(&bundle.join(ADDRESS), socket::address(socket).as_bytes())
}

/// `false` when in doubt.
pub fn is_discarded(bundle: &Path) -> bool {
    bundle.join(DELETED).exists() || bundle.try_exists().is_ok_and(|exists| !exists)
}

pub fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.doing(format_args!("remove {}", path.display())),
    }
}

pub fn read_pid(path: &Path) -> Result<Pid> {
    let text = fs::read_to_string(path).doing(format_args!("read {}", path.display()))?;
    let pid = text.trim().parse().ok().filter(|pid| *pid > 1).and_then(Pid::from_raw);
    pid.ok_or_else(|| Error::Failed(format!("{} holds no PID", path.display())))
}

pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T> {
    let text = fs::read(path).doing(format_args!("read {}", path.display()))?;
    serde_json::from_slice(&text).doing(format_args!("parse {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_poststart_hooks_count() {
        let has_hooks = |text| serde_json::from_str::<Spec>(text).unwrap().has_poststart_hooks();
        assert!(has_hooks(r#"{"hooks": {"poststart": [{"path": "/hook"}]}}"#));
        assert!(!has_hooks(r#"{"hooks": {"poststart": [], "prestart": [{"path": "/hook"}]}}"#));
        assert!(!has_hooks("{}"));
    }

    fn spec(text: &str) -> Spec {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn the_group_goes_before_the_sandbox() {
        let both = r#"{"annotations": {"io.kubernetes.cri.sandbox-id": "s", "io.containerd.runc.v2.group": "g"}}"#;
        assert_eq!(spec(both).group(), Some("g"));
        assert_eq!(spec(r#"{"annotations": {"io.kubernetes.cri.sandbox-id": "s", "a": "b"}}"#).group(), Some("s"));
        assert_eq!(spec(r#"{"annotations": null}"#).group(), None);
    }

    #[test]
    fn a_joined_pid_namespace_is_not_the_containers_own() {
        let is_own = |list: &str| spec(&format!(r#"{{"linux": {{"namespaces": {list}}}}}"#)).has_own_pid_namespace();
        assert!(is_own(r#"[{"type": "ipc", "path": "/a"}, {"type": "pid"}]"#));
        assert!(!is_own(r#"[{"type": "ipc"}, {"type": "pid", "path": "/proc/7/ns/pid"}]"#));
        assert!(!is_own("null"));
    }

    #[test]
    fn the_options_of_the_stock_shim_are_understood() {
        let options: RuntimeOptions = serde_json::from_str(r#"{"io_uid": 5, "root": "/r"}"#).unwrap();
        assert_eq!((options.program(), options.state_directory("n")), ("runc", "/r/n".into()));
        assert_eq!(RuntimeOptions::default().state_directory("k8s.io"), Path::new("/run/containerd/runc/k8s.io"));
    }
}
