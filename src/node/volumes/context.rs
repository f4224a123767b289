//! What volumes need from their node, and the state that all of them share.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::Notify;

use super::copies::Copies;
use super::metrics::Mounts;
use super::mirror::Mirrors;
use super::replicated::Gates;
use crate::csi::Drivers;
use skiff_base::clock::ClockRef;
use skiff_base::locks::Locks;
use skiff_client::{Cache, Client, EventRecorder};
use skiff_cri::paths::Paths;
use skiff_object::{StringMap, Timestamp};

pub struct Context {
    pub node_name: String,
    pub paths: Paths,
    /// Node Allocatable, which limits volumes in memory.
    pub allocatable: StringMap,
    pub client: Client,
    pub cache: Arc<Cache>,
    pub recorder: EventRecorder,
    pub clock: ClockRef,
    pub mounts: Mounts,
    /// The kubelet's directory, at the path that plugins use.
    pub plugin_root: PathBuf,
    pub csi_drivers: Drivers,
    pub volume_locks: Locks,
    pub volume_mirrors: Arc<Mirrors>,
    /// Notified when the volumes in use have changed.
    pub volumes_changed: Notify,
    pub volume_copies: Arc<Copies>,
    pub replicated: Gates,
}

impl Context {
    pub(crate) fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock.wall_nanos())
    }
}
