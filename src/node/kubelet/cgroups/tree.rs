//! The cgroups of pods.
//!
//! `kubepods` has the limits of Node Allocatable. It contains guaranteed pods (`pod<uid>`), and `burstable` and
//! `besteffort` with the pods of these classes. The container runtime creates the cgroups of containers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::amounts::{CgroupFeatures, ResourceConfig};
use super::freezer::Freezer;
use super::hierarchy::Hierarchy;
use super::systemd::{self, SystemdError};
use crate::metrics::CGROUP_SECONDS;
use skiff_pod::qos::QosClass;
use skiff_pod::totals::SHARES_MIN;
use skiff_runtime::cgroup_driver as driver;
use skiff_runtime::cgroup_driver::CgroupDriver;

const CLASSES: [QosClass; 3] = [QosClass::Guaranteed, QosClass::Burstable, QosClass::BestEffort];

#[derive(Debug, thiserror::Error)]
pub enum CgroupError {
    #[error("cannot set up the cgroup {path}")]
    Write { path: String, source: io::Error },
    #[error(transparent)]
    Systemd(#[from] SystemdError),
}

#[derive(Clone, Debug)]
pub struct Cgroups {
    hierarchy: Hierarchy,
    driver: CgroupDriver,
    features: CgroupFeatures,
    /// The cgroup v2 path of this process.
    own: String,
    /// The parent of `root` with the cgroupfs driver: the delegated cgroup, or empty.
    base: String,
    /// Name of the top-level cgroup of pods.
    root: String,
    freezer: Freezer,
}

impl Cgroups {
    /// `None` if no cgroup file system is mounted.
    pub fn detect(root: &str, driver: CgroupDriver) -> Option<Self> {
        let hierarchy = Hierarchy::detect()?;
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let own = own.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default().to_owned();
        let base = driver::delegated(&own).filter(|_| hierarchy.is_unified() && driver == CgroupDriver::Cgroupfs);
        Some(Self {
            features: CgroupFeatures::read(&hierarchy, &own),
            base: base.unwrap_or_default().to_owned(),
            hierarchy,
            driver,
            own,
            root: root.to_owned(),
            freezer: Freezer::default(),
        })
    }

    pub(crate) fn hierarchy(&self) -> &Hierarchy {
        &self.hierarchy
    }

    pub(crate) fn freezer(&self) -> &Freezer {
        &self.freezer
    }

    pub fn driver(&self) -> CgroupDriver {
        self.driver
    }

    pub(crate) fn features(&self) -> &CgroupFeatures {
        &self.features
    }

    /// The cgroup that contains all pods.
    pub(crate) fn root_path(&self) -> String {
        self.path(&[])
    }

    /// The directory with the memory files of the cgroup that contains all pods.
    pub(crate) fn root_memory_dir(&self) -> Option<PathBuf> {
        self.hierarchy.dir("memory", &self.root_path())
    }

    /// The pod's cgroup, as the sandbox's `cgroup_parent`. Pods keep the cgroup of the driver they were started with.
    pub(crate) fn pod_path(&self, uid: &str, class: QosClass) -> String {
        let plain = self.plain_pod_path(uid, class);
        let exists = || self.hierarchy.dir("memory", &plain).is_some_and(|dir| dir.exists());
        if exists() { plain } else { self.new_pod_path(uid, class) }
    }

    fn new_pod_path(&self, uid: &str, class: QosClass) -> String {
        self.driver.path(&self.base, &self.pod_names(class, &format!("pod{uid}")))
    }

    /// The pod's cgroup with the cgroupfs driver and without delegation.
    fn plain_pod_path(&self, uid: &str, class: QosClass) -> String {
        CgroupDriver::Cgroupfs.path("", &self.pod_names(class, &format!("pod{uid}")))
    }

    fn pod_names<'a>(&'a self, class: QosClass, pod: &'a str) -> Vec<&'a str> {
        [Some(self.root.as_str()), class_name(class), Some(pod)].into_iter().flatten().collect()
    }

    /// The container's cgroup, as `runtime` names it.
    pub(crate) fn container_path(&self, runtime: &str, pod: &str, id: &str) -> String {
        match (runtime, is_slice(pod)) {
            ("cri-o", true) => format!("{pod}/crio-{id}.scope"),
            ("cri-o", false) => format!("{pod}/crio-{id}"),
            (_, true) => format!("{pod}/cri-containerd-{id}.scope"),
            (_, false) => format!("{pod}/{id}"),
        }
    }

    fn path(&self, below: &[&str]) -> String {
        self.driver.path(&self.base, &[&[self.root.as_str()][..], below].concat())
    }

    /// Creates the top-level and QoS cgroups. `all` are the limits of Node Allocatable.
    pub async fn prepare(&self, all: &ResourceConfig) -> Result<(), CgroupError> {
        self.leave_base();
        let least = ResourceConfig { cpu_shares: Some(SHARES_MIN), ..ResourceConfig::default() };
        let limited = self.apply(&self.root_path(), all).await;
        self.apply(&self.path(&["burstable"]), &ResourceConfig::default()).await?;
        self.apply(&self.path(&["besteffort"]), &least).await?;
        limited
    }

    /// Sets the CPU shares of the burstable QoS cgroup.
    pub(crate) async fn share_with_burstable(&self, cpu_shares: i64) -> Result<(), CgroupError> {
        let config = ResourceConfig { cpu_shares: Some(cpu_shares), ..ResourceConfig::default() };
        self.apply(&self.path(&["burstable"]), &config).await
    }

    /// Creates the cgroup of a pod without containers.
    pub(crate) async fn make_pod(
        &self,
        uid: &str,
        class: QosClass,
        config: &ResourceConfig,
    ) -> Result<(), CgroupError> {
        let _timer = CGROUP_SECONDS.timer(&["create"]);
        let plain = self.plain_pod_path(uid, class);
        if plain != self.new_pod_path(uid, class) {
            self.hierarchy.remove(&plain);
        }
        self.apply_pod(uid, class, config).await
    }

    /// Updates the limits of a pod.
    pub(crate) async fn apply_pod(
        &self,
        uid: &str,
        class: QosClass,
        config: &ResourceConfig,
    ) -> Result<(), CgroupError> {
        let _timer = CGROUP_SECONDS.timer(&["update"]);
        self.apply(&self.pod_path(uid, class), config).await
    }

    async fn apply(&self, path: &str, config: &ResourceConfig) -> Result<(), CgroupError> {
        let mut config = config.clone();
        if is_slice(path) {
            // systemd rounds to 1 % of a CPU. Round up: the quota of a container may not exceed that of its pod.
            config.cpu_quota_us = config.cpu_quota_us.map(|quota| (quota + 999) / 1000 * 1000);
            systemd::apply(slice(path), &config).await?;
        }
        let applied = self.hierarchy.apply(path, &config, &self.features.huge_page_sizes);
        applied.map_err(|source| CgroupError::Write { path: path.to_owned(), source })
    }

    /// Removes the cgroup of a pod, in whatever QoS cgroup it is, unless it contains processes.
    pub(crate) async fn remove_pod(&self, uid: &str) {
        let _timer = CGROUP_SECONDS.timer(&["destroy"]);
        for class in CLASSES {
            let path = self.new_pod_path(uid, class);
            let exists = || self.hierarchy.dir("memory", &path).is_some_and(|dir| dir.exists());
            if is_slice(&path)
                && exists()
                && let Err(error) = systemd::stop(slice(&path)).await
            {
                tracing::debug!(path, %error, "cannot stop a pod's slice");
            }
            self.hierarchy.remove(&path);
            self.hierarchy.remove(&self.plain_pod_path(uid, class));
        }
        // This may have been the pod that could not be thawed.
        self.freezer.retry_thaw();
    }

    /// UIDs of the pods that have a cgroup in any hierarchy.
    pub(crate) fn pods(&self) -> BTreeSet<String> {
        let dirs = BTreeSet::from_iter(self.pod_paths("").flat_map(|path| self.hierarchy.all_dirs(&path)));
        let children = dirs.iter().filter_map(|dir| dir.parent()).flat_map(children);
        children.filter_map(|dir| pod_uid(dir.file_name()?.to_str()?)).collect()
    }

    pub(crate) fn processes_of(&self, uid: &str) -> BTreeSet<i32> {
        processes_in(self.pod_dirs(uid))
    }

    /// The cgroups of the pod's containers and sandboxes that have processes, by the runtime's ID.
    pub(crate) fn running_containers(&self, uid: &str) -> BTreeMap<String, PathBuf> {
        let dirs = self.pod_dirs(uid).into_iter().flat_map(|dir| children(&dir));
        dirs.filter(|dir| !processes_in([dir.clone()]).is_empty())
            .filter_map(|dir| Some((container_id(dir.file_name()?.to_str()?)?.to_owned(), dir)))
            .collect()
    }

    /// Kills what is left in the cgroup of a pod that has stopped according to the runtime.
    pub(crate) fn kill_pod(&self, uid: &str) {
        for pid in kill_processes(self.processes_of(uid)) {
            tracing::info!(uid, pid, "killed a process that a pod has left behind");
        }
    }

    /// Wherever the pod's cgroup may be.
    fn pod_paths(&self, uid: &str) -> impl Iterator<Item = String> {
        CLASSES.into_iter().flat_map(move |class| [self.new_pod_path(uid, class), self.plain_pod_path(uid, class)])
    }

    fn pod_dirs(&self, uid: &str) -> BTreeSet<PathBuf> {
        // With cgroup v1, either controller may be missing.
        self.pod_paths(uid)
            .flat_map(|path| ["cpu", "memory"].map(|controller| self.hierarchy.dir(controller, &path)))
            .flatten()
            .collect()
    }

    /// Moves processes from the delegated cgroup into the one of this process: a cgroup whose children have controllers
    /// may not contain processes.
    fn leave_base(&self) {
        if self.base.is_empty() {
            return;
        }
        let procs = |path: &str| self.hierarchy.dir("", path).map(|dir| dir.join("cgroup.procs"));
        let (Some(base), Some(own)) = (procs(&self.base), procs(&self.own)) else { return };
        for pid in fs::read_to_string(base).unwrap_or_default().lines() {
            let _ = fs::write(&own, pid);
        }
    }
}

/// The processes in these cgroups and below them.
pub(crate) fn processes_in(dirs: impl IntoIterator<Item = PathBuf>) -> BTreeSet<i32> {
    let mut dirs = Vec::from_iter(dirs);
    let mut pids = BTreeSet::new();
    while let Some(dir) = dirs.pop() {
        let Ok(list) = fs::read_to_string(dir.join("cgroup.procs")) else { continue };
        pids.extend(list.lines().filter_map(|pid| pid.parse::<i32>().ok()));
        dirs.extend(children(&dir));
    }
    pids
}

/// Kills the processes in a cgroup and below it. One that forks meanwhile may need another call.
pub(crate) fn kill_all_in(dir: &Path) {
    let file = fs::OpenOptions::new().write(true).open(dir.join("cgroup.kill"));
    // Cgroup v1 and Linux before 5.14 have no such file.
    if file.and_then(|mut file| file.write_all(b"1")).is_err() {
        kill_processes(processes_in([dir.to_owned()]));
    }
}

/// Returns the processes that it has killed.
pub(crate) fn kill_processes(mut pids: BTreeSet<i32>) -> BTreeSet<i32> {
    // A process of another PID namespace is listed as 0, which would mean this process group.
    pids.retain(|pid| *pid > 1 && kill(Pid::from_raw(*pid), Signal::SIGKILL).is_ok());
    pids
}

pub(crate) fn children(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}

/// The UID in the name of a pod's cgroup or slice.
pub(crate) fn pod_uid(name: &str) -> Option<String> {
    match name.strip_suffix(".slice") {
        Some(slice) => Some(slice.rsplit_once("-pod")?.1.replace('_', "-")),
        None => name.strip_prefix("pod").map(str::to_owned),
    }
}

/// The ID in the name of a container's cgroup or scope. Each runtime has its own prefix.
fn container_id(name: &str) -> Option<&str> {
    name.split(|letter: char| !letter.is_ascii_hexdigit()).find(|digits| digits.len() == 64)
}

/// The QoS cgroup; guaranteed pods have none.
fn class_name(class: QosClass) -> Option<&'static str> {
    match class {
        QosClass::Guaranteed => None,
        QosClass::Burstable => Some("burstable"),
        QosClass::BestEffort => Some("besteffort"),
    }
}

/// Whether the cgroup is a systemd slice.
fn is_slice(path: &str) -> bool {
    path.ends_with(".slice")
}

fn slice(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cgroups(driver: CgroupDriver, mount: &std::path::Path) -> Cgroups {
        Cgroups {
            freezer: Freezer::default(),
            hierarchy: Hierarchy::Unified(mount.to_owned()),
            driver,
            features: CgroupFeatures::default(),
            own: String::new(),
            base: String::new(),
            root: "kubepods".into(),
        }
    }

    #[test]
    fn pods_and_their_processes_are_found_with_either_driver() {
        for driver in CgroupDriver::ALL {
            let mount = tempfile::tempdir().unwrap();
            let cgroups = cgroups(driver, mount.path());
            let pod = cgroups.hierarchy.dir("", &cgroups.pod_path("1-2", QosClass::Burstable)).unwrap();
            fs::create_dir_all(pod.join("container")).unwrap();
            fs::write(pod.join("cgroup.procs"), "").unwrap();
            fs::write(pod.join("container/cgroup.procs"), "7\n").unwrap();

            assert_eq!(cgroups.pods(), ["1-2".to_owned()].into());
            assert_eq!(cgroups.processes_of("1-2"), [7].into());
        }
    }

    #[test]
    fn a_container_runs_if_its_cgroup_has_an_id_and_a_process() {
        for driver in CgroupDriver::ALL {
            let mount = tempfile::tempdir().unwrap();
            let cgroups = cgroups(driver, mount.path());
            let pod = cgroups.pod_path("1-2", QosClass::Burstable);
            let (running, ended) = ("a".repeat(64), "b".repeat(64));
            for (id, processes) in [(running.as_str(), "7\n"), (ended.as_str(), ""), ("helper", "8\n")] {
                let dir = cgroups.hierarchy.dir("", &cgroups.container_path("containerd", &pod, id)).unwrap();
                fs::create_dir_all(&dir).unwrap();
                fs::write(dir.join("cgroup.procs"), processes).unwrap();
            }

            assert_eq!(Vec::from_iter(cgroups.running_containers("1-2").into_keys()), [running]);
        }
    }

    #[test]
    fn a_pod_cgroup_is_under_its_qos_cgroup() {
        let plain = cgroups(CgroupDriver::Cgroupfs, "/".as_ref());
        assert_eq!(plain.pod_path("1-2", QosClass::Guaranteed), "/kubepods/pod1-2");
        assert_eq!(
            plain.container_path("containerd", &plain.pod_path("1", QosClass::BestEffort), "a"),
            "/kubepods/besteffort/pod1/a"
        );
        let systemd = cgroups(CgroupDriver::Systemd, "/".as_ref());
        let burstable = systemd.pod_path("1-2", QosClass::Burstable);
        assert_eq!(slice(&burstable), "kubepods-burstable-pod1_2.slice");
        assert!(systemd.container_path("containerd", &burstable, "a").ends_with(".slice/cri-containerd-a.scope"));
        assert!(systemd.container_path("cri-o", &burstable, "a").ends_with(".slice/crio-a.scope"));
    }

    #[tokio::test]
    async fn groups_are_made_limited_and_removed() {
        let mount = tempfile::tempdir().unwrap();
        let groups = cgroups(CgroupDriver::Cgroupfs, mount.path());
        let all = ResourceConfig { memory_bytes: Some(1 << 30), ..ResourceConfig::default() };
        groups.prepare(&all).await.unwrap();
        groups.share_with_burstable(2048).await.unwrap();
        let read = |file: &str| fs::read_to_string(mount.path().join("kubepods").join(file)).unwrap();
        assert_eq!((read("memory.max"), read("besteffort/cpu.weight")), ("1073741824".into(), "1".into()));
        assert_eq!(read("burstable/cpu.weight"), "79");

        let pod = mount.path().join("kubepods/burstable/pod1");
        groups.make_pod("1", QosClass::Burstable, &all).await.unwrap();
        assert!(pod.join("memory.max").exists());
        // In a real cgroup file system, `rmdir` removes these files.
        for file in fs::read_dir(&pod).unwrap() {
            fs::remove_file(file.unwrap().path()).unwrap();
        }
        groups.remove_pod("1").await;
        assert!(!pod.exists());
    }

    #[test]
    fn a_pod_stays_in_the_group_that_it_was_started_in() {
        let mount = tempfile::tempdir().unwrap();
        let groups = cgroups(CgroupDriver::Systemd, mount.path());
        assert!(is_slice(&groups.pod_path("1", QosClass::Burstable)));
        fs::create_dir_all(mount.path().join("kubepods/burstable/pod1")).unwrap();
        assert_eq!(groups.pod_path("1", QosClass::Burstable), "/kubepods/burstable/pod1");
    }
}
