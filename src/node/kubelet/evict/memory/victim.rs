//! Measures pods by their cgroups, and notes what the chosen one was using. Nothing here asks the runtime.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::choice::{Measured, Resident, Shortage};
use crate::cgroups::tree::{children, processes_in};
use crate::usage::memory::{Room, pinned_bytes, room_in, use_of};

/// The facts of an eviction's message. They are read first, since they end with the pod's processes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Victim {
    pub uid: String,
    pub shortage: Shortage,
    pub working_set_bytes: u64,
    /// The working set of each container, by the name of its cgroup.
    pub containers: Vec<(String, u64)>,
}

/// A pod without a cgroup uses nothing.
pub(super) fn measure(residents: &[Resident]) -> Vec<Measured<'_>> {
    let mut pods = Vec::with_capacity(residents.len());
    for resident in residents {
        let dir = resident.dir.as_deref();
        let used = dir.and_then(|dir| use_of(dir, pinned_bytes(&resident.volumes))).unwrap_or_default();
        let mut pod = Measured { resident, used, has_ended: false };
        // Listing the processes of every pod would take most of the time of a look.
        pod.has_ended = (resident.is_evicted || pod.is_greedy()) && processes_in(dir.map(Path::to_owned)).is_empty();
        pods.push(pod);
    }
    pods
}

/// `dir` is the cgroup of all pods.
pub(super) fn room_of(dir: &Path, residents: &[Resident]) -> Option<Room> {
    room_in(dir, pinned_bytes(residents.iter().flat_map(|resident| &resident.volumes)))
}

impl Victim {
    pub fn of(pod: &Measured, shortage: Shortage) -> Self {
        let dirs = pod.resident.dir.as_deref().map(children).unwrap_or_default();
        let containers = dirs.iter().filter_map(|dir| {
            Some((dir.file_name()?.to_string_lossy().into_owned(), use_of(dir, 0)?.working_set_bytes))
        });
        Self {
            uid: pod.resident.uid.clone(),
            shortage,
            working_set_bytes: pod.used.working_set_bytes,
            containers: containers.collect(),
        }
    }
}
