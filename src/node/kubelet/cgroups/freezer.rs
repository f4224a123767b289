//! Freezes the cgroups of pods, for the backup or the copy of one volume at a time.
//!
//! The cgroup of the whole pod is frozen, so a container that starts in it is frozen too. Three things thaw it: dropping
//! [`Frozen`], the [`guardian`](super::guardian), and the next start of skiff, from a record.

use std::collections::HashMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::guardian::Guardian;
use super::hierarchy::Hierarchy;
use skiff_base::health::Fault;
use skiff_base::service::Scope;

/// In the kubelet's directory.
const RECORD: &str = "frozen-cgroups";
pub(crate) const V1_FILE: &str = "freezer.state";
const V2_FILE: &str = "cgroup.freeze";
const POLL_PERIOD: Duration = Duration::from_millis(10);
/// The guardian leaves the thaw to skiff for this long.
const GUARDIAN_DELAY: Duration = Duration::from_secs(5);
/// A thawed pod has a backlog, and may answer late.
const RECOVERY_TIME: Duration = Duration::from_secs(2);
/// Longer than any probe.
const THAW_KEPT_FOR: Duration = Duration::from_secs(3600);

static NOT_THAWED: Fault = Fault::error(
    "PodsFrozen",
    "pods that a backup or a copy has frozen cannot be thawed",
    "Restart skiff. If that does not help, restart the machine.",
);

#[derive(Clone, Debug, Default)]
pub struct Freezer(Arc<Mutex<State>>);

/// All pods are named by their UID.
#[derive(Debug, Default)]
struct State {
    /// With the file that freezes each.
    frozen: Vec<(String, PathBuf)>,
    /// The freezer files that the end of a backup has failed to thaw.
    unthawed: Vec<PathBuf>,
    thawed_at: HashMap<String, Instant>,
    stopping: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum FreezeError {
    #[error("the node has no freezer cgroup for them")]
    Unsupported,
    #[error("one of them is being stopped")]
    Stopping,
    #[error("something else has thawed them")]
    Thawed,
    #[error("cannot start the process that thaws them if skiff dies: {0}")]
    Guardian(io::Error),
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// Thaws the pods when it is dropped.
pub struct Frozen {
    freezer: Freezer,
    files: Vec<PathBuf>,
    record: PathBuf,
    _guardian: Option<Guardian>,
}

/// Keeps a pod from being frozen.
pub struct Stopping {
    freezer: Freezer,
    uid: String,
}

impl Freezer {
    /// Returns when all processes of the pods stand still, which may be never. `state_dir` is the kubelet's directory.
    ///
    /// The caller has to drop the future or its result within `limit`.
    pub async fn freeze(
        &self,
        pods: Vec<(String, PathBuf)>,
        state_dir: &Path,
        limit: Duration,
    ) -> Result<Frozen, FreezeError> {
        let files: Vec<PathBuf> = pods.iter().map(|(_, file)| file.clone()).collect();
        let guardian = Guardian::start(&files, limit + GUARDIAN_DELAY).await.map_err(FreezeError::Guardian)?;

        let record = state_dir.join(RECORD);
        let content = serde_json::to_vec(&files).map_err(io::Error::from)?;
        let path = record.clone();
        let written = Scope::blocking(move || skiff_base::fs::write_atomic(&path, &content, 0o600)).await;
        written.map_err(|error| error.into_parts().2)?;

        let frozen = Frozen { freezer: self.clone(), files, record, _guardian: Some(guardian) };
        self.begin(pods)?;
        while !self.push()? {
            tokio::time::sleep(POLL_PERIOD).await;
        }
        Ok(frozen)
    }

    /// Ends the freeze that the pod is in, since a frozen process handles no signal. With cgroup v1, not even SIGKILL.
    pub fn stopping(&self, uid: &str) -> Stopping {
        let mut state = self.0.lock();
        state.stopping.push(uid.to_owned());
        if state.has_frozen(uid) {
            // After a failure, the owner of the freeze tries again.
            let _ = state.thaw();
        }
        Stopping { freezer: self.clone(), uid: uid.to_owned() }
    }

    /// Tries again what the end of a backup has failed to thaw, unless another backup is under way.
    pub fn retry_thaw(&self) {
        let mut state = self.0.lock();
        if state.frozen.is_empty() {
            // The fault tells the result.
            let _ = state.thaw_again();
        }
    }

    pub fn is_frozen(&self, uid: &str) -> bool {
        self.0.lock().has_frozen(uid)
    }

    /// Whether a freeze may be why the pod has failed a probe that began then.
    pub fn excuses(&self, uid: &str, began: Instant) -> bool {
        let state = self.0.lock();
        state.has_frozen(uid) || state.thawed_at.get(uid).is_some_and(|at| began <= *at + RECOVERY_TIME)
    }

    fn begin(&self, pods: Vec<(String, PathBuf)>) -> Result<(), FreezeError> {
        let mut state = self.0.lock();
        if pods.iter().any(|(uid, _)| state.stopping.contains(uid)) {
            return Err(FreezeError::Stopping);
        }
        state.frozen = pods;
        Ok(())
    }

    /// Returns whether all are frozen. Cgroup v1 may need to be told again if a process forks meanwhile.
    fn push(&self) -> Result<bool, FreezeError> {
        let state = self.0.lock();
        if state.frozen.is_empty() {
            return Err(FreezeError::Stopping);
        }
        let mut are_frozen = true;
        for (_, file) in &state.frozen {
            write(file, if file.ends_with(V1_FILE) { "FROZEN" } else { "1" })?;
            are_frozen &= stands_still(file)?;
        }
        Ok(are_frozen)
    }
}

impl State {
    fn has_frozen(&self, uid: &str) -> bool {
        self.frozen.iter().any(|(frozen, _)| frozen == uid)
    }

    fn thaw(&mut self) -> io::Result<()> {
        let now = Instant::now();
        self.thawed_at.retain(|_, at| now - *at < THAW_KEPT_FOR);

        let (uids, files): (Vec<String>, Vec<PathBuf>) = std::mem::take(&mut self.frozen).into_iter().unzip();
        self.thawed_at.extend(uids.into_iter().map(|uid| (uid, now)));
        thaw(&files)
    }

    fn thaw_again(&mut self) -> io::Result<()> {
        let mut result = Ok(());
        self.unthawed.retain(|file| {
            let error = thaw(std::slice::from_ref(file)).err();
            NOT_THAWED.set(&file.display().to_string(), error.as_ref().map(io::Error::to_string).as_deref());
            error.map(|error| result = Err(error)).is_some()
        });
        result
    }
}

impl Frozen {
    /// Fails unless the pods have been frozen all the time.
    pub fn confirm(&self) -> Result<(), FreezeError> {
        if self.freezer.0.lock().frozen.is_empty() {
            return Err(FreezeError::Stopping);
        }
        for file in &self.files {
            if !is_ordered(file)? {
                return Err(FreezeError::Thawed);
            }
        }
        Ok(())
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // The state has no files left if a pod was stopped, and that thaw may have failed.
        let mut state = self.freezer.0.lock();
        let _ = state.thaw();
        state.unthawed.append(&mut self.files);
        match state.thaw_again() {
            Ok(()) => drop(fs::remove_file(&self.record)),
            Err(error) => tracing::error!(%error, files = ?state.unthawed, "cannot thaw pods; restart skiff"),
        }
    }
}

impl Drop for Stopping {
    fn drop(&mut self) {
        let mut state = self.freezer.0.lock();
        if let Some(at) = state.stopping.iter().position(|uid| *uid == self.uid) {
            state.stopping.swap_remove(at);
        }
    }
}

/// The file that freezes the cgroup at `path`. systemd manages no freezer of cgroup v1, but OCI runtimes mirror its names.
pub fn file_of(hierarchy: &Hierarchy, path: &str) -> Option<PathBuf> {
    Some(hierarchy.dir("freezer", path)?.join(if hierarchy.is_unified() { V2_FILE } else { V1_FILE }))
}

/// Thaws what an earlier process has left frozen.
pub fn recover(state_dir: &Path) {
    let record = state_dir.join(RECORD);
    let Ok(content) = fs::read(&record) else { return };

    let files = serde_json::from_slice::<Vec<PathBuf>>(&content).map_err(io::Error::from);
    if let Err(error) = files.and_then(|files| thaw(&files)).and_then(|()| fs::remove_file(&record)) {
        tracing::error!(%error, record = %record.display(), "cannot thaw the pods of an interrupted backup");
    }
}

/// Tries all, also after a failure.
pub(crate) fn thaw(files: &[PathBuf]) -> io::Result<()> {
    let mut result = Ok(());
    for file in files {
        match write(file, if file.ends_with(V1_FILE) { "THAWED" } else { "0" }) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => result = Err(error),
            _ => (),
        }
    }
    result
}

fn write(file: &Path, value: &str) -> io::Result<()> {
    fs::OpenOptions::new().write(true).truncate(true).open(file)?.write_all(value.as_bytes())
}

fn stands_still(file: &Path) -> io::Result<bool> {
    if file.ends_with(V1_FILE) {
        return Ok(fs::read_to_string(file)?.trim() == "FROZEN");
    }
    Ok(fs::read_to_string(file.with_file_name("cgroup.events"))?.lines().any(|line| line == "frozen 1"))
}

/// Unlike [`stands_still`], this holds while a runtime moves a new process into the cgroup.
fn is_ordered(file: &Path) -> io::Result<bool> {
    Ok(matches!(fs::read_to_string(file)?.trim(), "FROZEN" | "FREEZING" | "1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopping_a_pod_thaws_it_and_spoils_the_freeze() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(V1_FILE);
        fs::write(&file, "THAWED").unwrap();
        let pods = vec![("db".to_owned(), file.clone())];
        let freezer = Freezer::default();
        let probe_began = Instant::now();
        assert!(!freezer.excuses("db", probe_began));

        let record = dir.path().join(RECORD);
        let frozen = Frozen { freezer: freezer.clone(), files: vec![file.clone()], record, _guardian: None };
        freezer.begin(pods.clone()).unwrap();
        assert!(freezer.push().unwrap() && frozen.confirm().is_ok() && freezer.is_frozen("db"));

        let stopping = freezer.stopping("db");
        assert_eq!(fs::read_to_string(&file).unwrap(), "THAWED");
        assert!(frozen.confirm().is_err() && freezer.begin(pods.clone()).is_err());
        assert!(freezer.excuses("db", probe_began) && !freezer.excuses("web", probe_began));

        drop(stopping);
        freezer.begin(pods).unwrap();
    }

    #[test]
    fn a_pod_that_cannot_be_thawed_is_a_fault_until_it_is_gone() {
        let is_raised = || skiff_base::health::current().iter().any(|it| it.fault.reason == NOT_THAWED.reason);
        let dir = tempfile::tempdir().unwrap();
        let unwritable = dir.path().join(V1_FILE);
        fs::create_dir(&unwritable).unwrap();
        let freezer = Freezer::default();

        let record = dir.path().join(RECORD);
        drop(Frozen { freezer: freezer.clone(), files: vec![unwritable.clone()], record, _guardian: None });
        assert!(is_raised());

        freezer.retry_thaw();
        assert!(is_raised());

        fs::remove_dir(&unwritable).unwrap();
        freezer.retry_thaw();
        assert!(!is_raised());
    }

    #[test]
    fn the_next_start_thaws_what_is_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(V2_FILE);
        fs::write(&file, "1").unwrap();
        let files = [dir.path().join("removed").join(V2_FILE), file.clone()];
        fs::write(dir.path().join(RECORD), serde_json::to_vec(&files).unwrap()).unwrap();

        recover(dir.path());

        assert!(fs::read_to_string(&file).unwrap() == "0" && !dir.path().join(RECORD).exists());
    }
}
