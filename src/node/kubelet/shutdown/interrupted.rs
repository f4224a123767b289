//! Remembers the containers that a shutdown has stopped, so that their exit does not count as finished work.
//!
//! Many programs exit with 0 on SIGTERM. Without this, a Job that was cut short would be complete after the next boot.

use std::path::PathBuf;

use crate::pods::seen::{Instance, Seen, State};
use skiff_base::error::ErrorChain;
use skiff_base::fs::{self, FileError};
use skiff_base::service::Scope;
use skiff_cri::paths::Paths;
use skiff_pod::spec::{NodePod, Role};

/// That of a process which SIGTERM has ended.
const EXIT_CODE: i32 = 143;
const REASON: &str = "NodeShutdown";

/// Has a container ID on each line.
fn file(paths: &Paths, uid: &str) -> PathBuf {
    paths.pod(uid).join("interrupted")
}

/// Must be called before the containers are stopped. Blocks.
pub fn record(paths: &Paths, pod: &NodePod, seen: &Seen) -> Result<(), FileError> {
    let restarts_anyway = |instance: &Instance| match pod.container(&instance.name) {
        Some((Role::Main, container)) => container.restarts(pod.restart_policy(), 0),
        Some((_, container)) => container.is_sidecar(),
        None => false,
    };
    let mut ids: Vec<&str> = seen.running().filter(|one| !restarts_anyway(one)).map(|one| one.id.as_str()).collect();
    if ids.is_empty() {
        return Ok(());
    }

    let file = file(paths, pod.uid());
    let earlier = fs::read_if_exists(&file)?.unwrap_or_default();
    ids.extend(earlier.lines().filter(|id| seen.instance(id).is_some()));
    fs::write_atomic(&file, ids.join("\n").as_bytes(), 0o600)
}

/// [`record`], for a pod that has to stop even if that fails.
pub(crate) async fn try_to_record(paths: &Paths, pod: &NodePod, seen: &Seen) {
    let paths = paths.clone();
    let moved_pod = pod.clone();
    let seen = seen.clone();
    if let Err(error) = Scope::blocking(move || record(&paths, &moved_pod, &seen)).await {
        tracing::warn!(pod = %pod.display(), error = %ErrorChain(&error), "cannot record that a pod is interrupted");
    }
}

/// Makes a failure of each recorded container that has exited with 0 since `before`.
pub fn apply(paths: &Paths, uid: &str, before: &Seen, seen: &mut Seen) {
    for Instance { id, state, .. } in &mut seen.instances {
        if let State::Exited(exit) = state
            && exit.code == 0
            && before.instance(id).is_none_or(|known| known.exit().is_none())
            && std::fs::read_to_string(file(paths, uid)).is_ok_and(|ids| ids.lines().any(|line| line == id))
        {
            exit.code = EXIT_CODE;
            exit.reason = REASON.into();
            exit.message =
                "The container was stopped because the node shut down or lost its pod CIDR, and exited with 0.".into();
        }
    }
}
