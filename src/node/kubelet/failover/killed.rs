//! The guard's record of the pods that it has killed last, so that their containers are not shown as crashed.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::pods::seen::{Seen, State};
use skiff_cri::paths::Paths;

/// The reason in the status of such a container.
const REASON: &str = "Fenced";
const MESSAGE: &str = "The node lost its lease of fail-over, so the pod could have started on another node.";
const KILLED_CODE: i32 = 137;
/// A busy runtime notes the time of an exit this much later.
const EXIT_DELAY_MAX: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Record {
    pod_uids: BTreeSet<String>,
    /// By the wall clock, as the runtime's times are. Only words depend on it.
    at: Duration,
}

fn file(paths: &Paths) -> PathBuf {
    paths.run.join("fenced.json")
}

pub(super) fn record(paths: &Paths, pod_uids: &BTreeSet<String>) {
    // Without a record, the containers only have the reason `Error`.
    let at = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    if let Ok(bytes) = serde_json::to_vec(&Record { pod_uids: pod_uids.clone(), at }) {
        let _ = std::fs::write(file(paths), bytes);
    }
}

/// Gives the containers that the guard has killed their reason.
pub(crate) fn explain(paths: &Paths, pod_uid: &str, seen: &mut Seen) {
    let mut killed = Vec::new();
    for instance in &mut seen.instances {
        match &mut instance.state {
            State::Exited(exit) if exit.code == KILLED_CODE && exit.reason == "Error" => killed.push(exit),
            _ => (),
        }
    }
    if killed.is_empty() {
        return;
    }

    let record = std::fs::read(file(paths)).ok().and_then(|bytes| serde_json::from_slice::<Record>(&bytes).ok());
    let Some(record) = record.filter(|record| record.pod_uids.contains(pod_uid)) else { return };
    for exit in killed {
        if exit.finished_at.as_secs().abs_diff(record.at.as_secs() as i64) <= EXIT_DELAY_MAX.as_secs() {
            exit.reason = REASON.into();
            exit.message = MESSAGE.into();
        }
    }
}
