//! Lets several pods share one of runc's shims.
//!
//! A group is the sandboxes with the same [`LABEL`]. Only the calls in flight are kept in memory.
//!
//! Starts take turns in a group. Before containerd 2.3, a shim holds one lock through each creation, and all its other
//! calls wait for that lock, some with a timeout of 2 s. Two first starts would also compete for the shim's socket.
//!
//! A shim exits with its last container. So a sandbox joins only beside a ready one that is not being stopped, and a
//! stop begins only between two turns.
//!
//! An image can hang its creation, for example with a pipe as `/etc/passwd`. The call's deadline makes the shim kill the
//! OCI runtime, so it is short in a group, and the pod tries again with a shim of its own.
//!
//! skiff's own shim has no such lock. Its containers start without a turn or a deadline. Its sandboxes, apart from the
//! first, need the turn only to be admitted, and a stop waits until those are created.

mod choice;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use k8s_cri::v1::{PodSandbox, PodSandboxConfig, PodSandboxState};
use sha2::{Digest, Sha256};
use tokio::sync::{OwnedMutexGuard, OwnedRwLockReadGuard, RwLock};
use tokio::time::{Instant, timeout, timeout_at};

use self::choice::Occupancy;
use super::seen::Sandbox;
use crate::containerd::runtimes::{GROUP_ANNOTATION, GROUPED_HANDLERS};
use crate::containerd::{find_program, shim};
use crate::context::Context;
use crate::cri::{CriError, CriResult};
use crate::defaults::Defaults;
use crate::lock;
use crate::spec::{Container, Pod, Role};
use crate::volumes::Mounted;
use skiff_base::hex::hex;
use skiff_object::StringMap;

/// Names the group of a sandbox. Sandboxes also carry the labels of their pods, but no pod can have this key.
pub const LABEL: &str = "skiff:shim-group";

/// Without `--pods-per-shim`, on a node with [`Defaults::Light`].
const PODS_PER_STOCK_SHIM: u16 = 10;
const PODS_PER_OWN_SHIM: u16 = 10;
/// Begins the name of a group with skiff's shim. The setting may have changed since the group began.
const OWN_SHIM_PREFIX: &str = "skiff-";
/// A turn that lasts longer closes its group for new pods, and the members stop waiting for it.
const TURN_LIMIT: Duration = Duration::from_secs(20);
/// Timeout of a container's start in a group.
const START_LIMIT: Duration = Duration::from_secs(20);
/// For a start that is not repeated, and for one that waits behind an overdue turn through no fault of its own.
const LONG_START_LIMIT: Duration = Duration::from_secs(60);
/// What containerd reports for a container that failed to start.
const START_ERROR_CODE: i32 = 128;

/// The message of a container whose pod has to leave its group.
pub(crate) const STALLED: &str = "the start timed out in a shared shim; the pod gets a shim of its own";

/// Whether a pod's next sandbox may join a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    Allowed,
    /// One of its starts has stalled a group.
    Barred,
}

/// What follows if a container fails to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterFailure {
    Retry,
    GiveUp,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum StartError {
    #[error("{}", STALLED)]
    Stalled,
    #[error(transparent)]
    Runtime(#[from] CriError),
}

/// The groups in which a call runs or waits.
#[derive(Default)]
pub struct ShimGroups(Mutex<Registry>);

#[derive(Default)]
struct Registry {
    groups: BTreeMap<String, Weak<Group>>,
    next_number: usize,
}

struct Group {
    name: String,
    turns: Arc<tokio::sync::Mutex<()>>,
    /// Read by each sandbox that is being created without the turn.
    creations: Arc<RwLock<()>>,
    state: Mutex<GroupState>,
}

#[derive(Default)]
struct GroupState {
    /// No sandbox has tried to start its shim.
    is_new: bool,
    /// A pod had to go elsewhere. Others need not try until the calls in flight have ended.
    is_closed: bool,
    /// When the current turn becomes overdue.
    deadline: Option<Instant>,
    /// Pods whose sandbox is yet to be created.
    joining: usize,
    /// IDs of the sandboxes that are being stopped.
    leaving: Vec<String>,
}

/// The right to start something in a group, until it is dropped.
pub struct Turn {
    group: Arc<Group>,
    _guard: OwnedMutexGuard<()>,
}

/// A place in a group, and the right to create the sandbox that takes it.
pub struct Admission {
    seat: Seat,
    _turn: Option<Turn>,
    _creation: Option<OwnedRwLockReadGuard<()>>,
}

struct Seat(Arc<Group>);

struct Departure {
    group: Arc<Group>,
    sandbox_id: String,
}

/// Waits until the pod can create its sandbox in a group. `None` if it gets a shim of its own.
pub async fn join(ctx: &Context, pod: &Pod, handler: &str, mounted: &Mounted) -> CriResult<Option<Admission>> {
    let config = &ctx.config;
    // The supervisor of containerd reports a missing shim.
    let Ok(own_shim) = shim::own_shim(config.settings.containerd.shim.as_ref()) else { return Ok(None) };
    let of_shim = if own_shim.is_some() { PODS_PER_OWN_SHIM } else { PODS_PER_STOCK_SHIM };
    let default = if config.defaults == Defaults::Light { of_shim } else { 1 };
    let pods_max = usize::from(config.settings.pods_per_shim.unwrap_or(default));
    // Without either, skiff chooses runc or crun.
    let named = if handler.is_empty() { config.default_runtime } else { Some(handler) };
    let is_grouped = named.is_none_or(|handler| GROUPED_HANDLERS.contains(&handler));
    let has_groups = pods_max > 1 && config.runtime_endpoint.is_none() && is_grouped;
    if !has_groups || !choice::may_share(pod, mounted) {
        return Ok(None);
    }

    let runtime = runtime_name(&ctx.cri.version("v1").await?.runtime_version, own_shim);
    loop {
        let sandboxes = ctx.cri.sandboxes(&StringMap::new()).await?;
        let seat = ctx.shim_groups.reserve(&sandboxes, &runtime, pods_max);
        let Some(turn) = seat.0.turn().await else { continue };

        // Before the list: a stop that ends in between shows in one of the two.
        let leaving = lock(&seat.0.state).leaving.clone();
        let members = ctx.cri.sandboxes(&StringMap::from([(LABEL, seat.0.name.as_str())])).await?;
        if seat.0.admit(&members, &leaving, pods_max) {
            return Ok(Some(Admission::new(seat, turn, &members)));
        }
    }
}

/// Waits until a container can start in `sandbox`. `None` if there is no group, or no use in waiting.
pub async fn turn(ctx: &Context, sandbox: &Sandbox) -> Option<Turn> {
    let group = ctx.shim_groups.group(stock_group(sandbox)?);
    group.turn().await
}

/// Starts a container. In a shared stock shim, that has a deadline: the other pods of the shim wait meanwhile.
pub(super) async fn start_container(
    ctx: &Context,
    sandbox: &Sandbox,
    id: &str,
    turn: Option<&Turn>,
    after: AfterFailure,
) -> Result<(), StartError> {
    if stock_group(sandbox).is_none() {
        return Ok(ctx.cri.start_container(id).await?);
    }

    let limit = start_limit(turn, after);
    let began = Instant::now();
    match ctx.cri.start_container_within(id, limit).await {
        // By the time, since the error depends on which side notices the deadline first.
        Err(_) if after == AfterFailure::Retry && began.elapsed() >= limit => Err(StartError::Stalled),
        result => Ok(result?),
    }
}

/// Stops a sandbox without ending the shim under one that joins. The call itself holds no turn: CNI plugins can hang.
pub async fn stop_sandbox(ctx: &Context, sandbox: &Sandbox) -> CriResult<()> {
    let _departure = match &sandbox.shim_group {
        Some(name) => Some(ctx.shim_groups.group(name).leave(&sandbox.id).await),
        None => None,
    };
    ctx.cri.stop_sandbox(&sandbox.id).await
}

/// Sends a sandbox, or a container in it, to the shim of the group `name`.
pub fn assign(config: &mut PodSandboxConfig, name: &str) {
    config.labels.insert(LABEL.into(), name.into());
    config.annotations.insert(GROUP_ANNOTATION.into(), name.into());
}

/// Drops what would let a pod or a device plugin choose a group.
pub fn drop_choice(pairs: &mut HashMap<String, String>) {
    pairs.remove(LABEL);
    pairs.remove(GROUP_ANNOTATION);
}

/// containerd's version, and a digest of where and since when its shim is installed. A package can replace the shim
/// under a running containerd, and a shim calls the runc of its own embedded runtime.
fn runtime_name(version: &str, own_shim: Option<PathBuf>) -> String {
    let prefix = if own_shim.is_some() { OWN_SHIM_PREFIX } else { "" };
    let shim = own_shim.or_else(|| find_program(shim::PROGRAM)).and_then(|path| path.canonicalize().ok());
    let changed = shim.as_ref().and_then(|path| path.metadata().ok()).map(|file| (file.len(), file.mtime()));
    let digest = Sha256::digest(format!("{shim:?} {changed:?}"));
    format!("{prefix}{version}-{}", hex(&digest[..4]))
}

/// The sandbox's group, if a creation in it holds up the other pods.
fn stock_group(sandbox: &Sandbox) -> Option<&str> {
    sandbox.shim_group.as_deref().filter(|name| !name.starts_with(OWN_SHIM_PREFIX))
}

fn start_limit(turn: Option<&Turn>, after: AfterFailure) -> Duration {
    if turn.is_some() && after == AfterFailure::Retry { START_LIMIT } else { LONG_START_LIMIT }
}

fn is_ready(sandbox: &PodSandbox) -> bool {
    sandbox.state == PodSandboxState::SandboxReady as i32
}

impl AfterFailure {
    pub(super) fn of(pod: &Pod, container: &Container, role: Role) -> Self {
        let restarts = role != Role::Ephemeral && container.restarts(pod.restart_policy(), START_ERROR_CODE);
        if restarts { Self::Retry } else { Self::GiveUp }
    }
}

impl ShimGroups {
    fn group(&self, name: &str) -> Arc<Group> {
        lock(&self.0).group(name)
    }

    fn reserve(&self, sandboxes: &[PodSandbox], runtime: &str, pods_max: usize) -> Seat {
        let mut known = BTreeMap::<String, Occupancy>::new();
        for sandbox in sandboxes {
            let Some(name) = sandbox.labels.get(LABEL) else { continue };
            known.entry(name.clone()).or_default().pods += usize::from(is_ready(sandbox));
        }
        let mut registry = lock(&self.0);
        for group in registry.groups.values().filter_map(Weak::upgrade) {
            let state = lock(&group.state);
            let occupancy = known.entry(group.name.clone()).or_default();
            occupancy.pods += state.joining;
            occupancy.is_closed = state.is_closed || state.is_overdue();
        }

        let existing = choice::fullest(&known, runtime, pods_max);
        let is_new = existing.is_none();
        let name = existing.unwrap_or_else(|| choice::unused_name(&known, runtime, &mut registry.next_number));
        let group = registry.group(&name);
        {
            let mut state = lock(&group.state);
            state.is_new |= is_new;
            state.joining += 1;
        }
        Seat(group)
    }
}

impl Registry {
    fn group(&mut self, name: &str) -> Arc<Group> {
        if let Some(group) = self.groups.get(name).and_then(Weak::upgrade) {
            return group;
        }
        self.groups.retain(|_, group| group.strong_count() > 0);
        let group = Arc::new(Group {
            name: name.to_owned(),
            turns: Arc::default(),
            creations: Arc::default(),
            state: Mutex::default(),
        });
        self.groups.insert(name.to_owned(), Arc::downgrade(&group));
        group
    }
}

impl Group {
    /// Turns come in the order of the calls. `None` as soon as an earlier one is overdue.
    async fn turn(self: &Arc<Self>) -> Option<Turn> {
        let mut queued = pin!(self.turns.clone().lock_owned());
        loop {
            let deadline = lock(&self.state).deadline.unwrap_or_else(|| Instant::now() + TURN_LIMIT);
            if let Ok(guard) = timeout_at(deadline, &mut queued).await {
                lock(&self.state).deadline = Some(Instant::now() + TURN_LIMIT);
                return Some(Turn { group: self.clone(), _guard: guard });
            }
            if lock(&self.state).is_overdue() {
                return None;
            }
        }
    }

    /// Whether the holder of the turn may add a sandbox. The group may have changed while it waited.
    fn admit(&self, members: &[PodSandbox], leaving: &[String], pods_max: usize) -> bool {
        let staying = members.iter().filter(|one| is_ready(one) && !leaving.contains(&one.id)).count();
        let mut state = lock(&self.state);
        let is_admitted = std::mem::take(&mut state.is_new) || (1..pods_max).contains(&staying);
        state.is_closed |= !is_admitted;
        is_admitted
    }

    async fn leave(self: Arc<Self>, sandbox_id: &str) -> Departure {
        let turn = self.turn().await;
        lock(&self.state).leaving.push(sandbox_id.to_owned());
        let departure = Departure { group: self.clone(), sandbox_id: sandbox_id.to_owned() };
        drop(turn);

        // Those that were admitted earlier count on this sandbox to keep the shim alive.
        drop(timeout(TURN_LIMIT, self.creations.write()).await);
        departure
    }
}

impl GroupState {
    fn is_overdue(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= Instant::now())
    }
}

impl Admission {
    fn new(seat: Seat, turn: Turn, members: &[PodSandbox]) -> Self {
        let may_overlap = seat.0.name.starts_with(OWN_SHIM_PREFIX) && members.iter().any(is_ready);
        // That fails while a stop waits. The turn protects the creation then.
        let creation = if may_overlap { seat.0.creations.clone().try_read_owned().ok() } else { None };
        let turn = creation.is_none().then_some(turn);
        Self { seat, _turn: turn, _creation: creation }
    }

    pub fn group(&self) -> &str {
        &self.seat.0.name
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        lock(&self.group.state).deadline = None;
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        lock(&self.0.state).joining -= 1;
    }
}

impl Drop for Departure {
    fn drop(&mut self) {
        lock(&self.group.state).leaving.retain(|id| *id != self.sandbox_id);
    }
}
