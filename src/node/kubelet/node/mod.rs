//! Registers the node, updates its status and renews its lease.
//!
//! The status is computed every ten seconds, but written only when it has changed, or after thirty heartbeats.

pub mod cloud;
pub(crate) mod enforce;
pub mod facts;
pub mod host;
pub mod kernel;
pub(crate) mod lease;
mod listing;
pub(crate) mod oom;
mod readiness;
pub mod reserved;
pub mod sizing;
pub mod status;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, watch};

use self::facts::Facts;
use self::listing::ListingHealth;
use self::readiness::{ReadinessTracker, RuntimeState};
use self::status::{Pressure, Readiness};
use super::config::Config;
use super::devices;
use super::disks::failures::DiskFailure;
use super::evict::pressure::Pressures;
use super::failover::Gate;
use super::pods::make::names;
use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_client::outage::log_failure;
use skiff_client::{Cache, Client, EventRecorder, ObjectEvent};
use skiff_cri::client::Cri;
use skiff_object::kind::NODE;
use skiff_object::tree::json;
use skiff_object::view::Reference;
use skiff_object::{Options, Reason, Revision, Status, Timestamp, Tree, TreePath};
use skiff_runtime::images::folder::IMPORTED;
use skiff_runtime::images::records::PullRecords;

const LOOK_PERIOD: Duration = Duration::from_secs(10);
/// Poll interval while the node is not ready.
const UNREADY_LOOK_PERIOD: Duration = Duration::from_millis(100);
pub(crate) const HEARTBEATS_PER_WRITE: u32 = 30;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const CONFLICTS_MAX: usize = 5;
/// How often the image list is updated.
const IMAGES_PERIOD: Duration = Duration::from_secs(60);

/// The reason of the problem while the Node is deleted.
const DELETED: &str = "NodeDeleted";
const LEASE_LOST: &str = "the node cannot renew its lease of fail-over, and has ended the pods of that lease";

/// A restore continues a billion revisions above its snapshot, which no cluster writes between two looks of a node.
const RESTORE_JUMP_MIN: u64 = 500_000_000;

/// Set when the runtime is connected.
pub type RuntimeSlot = Arc<OnceLock<Cri>>;
/// The error of the pod network setup, until it succeeds.
pub type NetworkFailure = watch::Receiver<Option<String>>;
/// Why the kubelet starts no pods although the runtime may work.
pub type Obstacle = watch::Sender<Option<String>>;

pub struct Node {
    pub config: Config,
    pub facts: Facts,
    pub client: Client,
    pub cache: Arc<Cache>,
    pub recorder: EventRecorder,
    pub clock: ClockRef,
    pub runtime: RuntimeSlot,
    pub network: NetworkFailure,
    pub obstacle: Obstacle,
    pub(crate) disk_failure: DiskFailure,
    pub(crate) gate: Gate,
    pub pressures: Arc<Pressures>,
    pub devices: devices::Inventory,
    /// A server has accepted this process's status. A Node that is deleted after that stays so.
    pub is_registered: AtomicBool,
}

/// State kept between status updates.
#[derive(Default)]
struct StatusState {
    images: Vec<k8s_cri::v1::Image>,
    images_at: Option<Duration>,
    listing: ListingHealth,
    runtime_version: String,
    handlers: Vec<Tree>,
    has_strict_groups: bool,
    written_at: Option<Duration>,
    was_ready: Option<bool>,
    was_cordoned: bool,
    /// The last revision of the Node, which is kept until its absence has been explained.
    revision: Option<Revision>,
    /// Notified when the cluster has taken the node for unreachable.
    missed: Arc<Notify>,
}

impl Node {
    /// Registers the node and starts the status and lease loops.
    pub fn start(self, scope: &Scope) {
        let shared = (Arc::new(self), Arc::new(Notify::new()));
        scope
            .supervise_with("node status", shared.clone(), |(node, missed)| Box::pin(node.keep_status(missed.clone())));
        scope.supervise_with("node lease", shared, |(node, missed)| Box::pin(node.keep_lease(missed)));
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock.wall_nanos())
    }

    async fn keep_status(&self, missed: Arc<Notify>) {
        while let Err(error) = self.register().await {
            log_failure(&error, format_args!("cannot register the node"));
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        self.note("Starting", "Starting kubelet.");
        let was_ready = self.resume_conditions().await;
        let mut tracker = ReadinessTracker::new(was_ready, self.clock.elapsed());
        let mut ready_file = self.config.ready_file.clone();
        let mut obstacle = self.obstacle.subscribe();
        let mut disk_failure = self.disk_failure.clone();
        let mut devices = self.devices.subscribe();
        let mut problems = self.config.problems.subscribe();
        let mut node_ips = self.config.node_ips.clone();
        let mut tracked = StatusState { was_ready: was_ready.then_some(true), missed, ..StatusState::default() };
        loop {
            let of_runtime = tokio::select! {
                biased;
                // The runtime may hang with the disk.
                Ok(_) = disk_failure.wait_for(Option::is_some) => None,
                state = self.observe(&mut tracked) => tracker.update(state, self.clock.elapsed()),
            };
            let pressure = self.pressures.at(self.clock.elapsed());
            let own_reason = obstacle.borrow_and_update().clone().or(disk_failure.borrow_and_update().clone());
            let own_reason = own_reason.or_else(|| self.gate.has_lost_lease().then(|| LEASE_LOST.into()));
            let has_own_reason = own_reason.is_some();
            let Some(readiness) = own_reason.map(Err).or(of_runtime) else {
                tokio::time::sleep(UNREADY_LOOK_PERIOD).await;
                continue;
            };
            if let Err(error) = self.write(&mut tracked, &readiness, pressure).await {
                log_failure(&error, format_args!("cannot write the node's status"));
            } else if readiness.is_ok() {
                skiff_base::fs::create_marker(ready_file.take());
            }
            let is_ready = readiness.is_ok();
            if tracked.was_ready.replace(is_ready) != Some(is_ready) {
                let reason = if is_ready { "NodeReady" } else { "NodeNotReady" };
                self.note(reason, &format!("Node {} status is now: {reason}", self.config.node_name));
            }
            let period = if is_ready || has_own_reason { LOOK_PERIOD } else { UNREADY_LOOK_PERIOD };
            tokio::select! {
                () = tokio::time::sleep(period) => (),
                Ok(()) = obstacle.changed() => (),
                Ok(()) = disk_failure.changed() => (),
                Ok(()) = problems.changed() => (),
                () = IMPORTED.notified() => tracked.images_at = None,
                // A plugin may report all the time.
                Ok(()) = devices.changed() => tokio::time::sleep(UNREADY_LOOK_PERIOD).await,
                // Clients that look for the node should find it immediately.
                Ok(()) = node_ips.changed() => (),
            }
        }
    }

    /// Continues the conditions that the previous process has reported since the boot. Returns whether the node is Ready.
    async fn resume_conditions(&self) -> bool {
        let found = self.client.find(&NODE, "", &self.config.node_name).await.ok().flatten();
        let Some(status) = found.and_then(|node| node.tree().unset("status")) else { return false };
        let boot_id = skiff_base::platform::boot_id();

        // Otherwise the node would lose its taint, and get pods, before it has measured anything.
        self.pressures.resume(readiness::pressures(&status, &boot_id), self.clock.elapsed());
        readiness::was_ready(&status, &boot_id)
    }

    fn note(&self, reason: &str, message: &str) {
        self.recorder.record(ObjectEvent::normal(reference(&self.config.node_name), reason, message));
    }

    /// Creates the Node object, or updates its labels.
    async fn register(&self) -> Result<(), Status> {
        let name = &self.config.node_name;
        for _ in 0..CONFLICTS_MAX {
            let Some(object) = self.client.find(&NODE, "", name).await? else {
                if self.is_registered.load(Ordering::Relaxed) {
                    let message = format!("the Node {name} was deleted; restart skiff to register it again");
                    self.config.problems.set(DELETED, Some(message));
                    return Ok(());
                }
                match self.client.create(&NODE, status::new_node(&self.config)).await {
                    Err(status) if status.is(Reason::AlreadyExists) => continue,
                    other => return other.map(drop),
                }
            };
            let labels = status::labels(&self.config);
            if labels.iter().all(|(key, value)| object.meta().label(key) == Some(value)) {
                return Ok(());
            }
            let mut tree = object.tree();
            for (key, value) in labels {
                tree["metadata"]["labels"][key] = value.into();
            }
            match self.client.update(&NODE, tree).await {
                Err(status) if status.is(Reason::Conflict) => continue,
                other => return other.map(drop),
            }
        }
        Err(Status::new(Reason::Conflict, "too many conflicts while updating the Node object"))
    }

    /// Lets the node register again if nobody has deleted it, but the cluster has gone back to a state without it.
    async fn notice_restore(&self, tracked: &mut StatusState) -> Result<(), Status> {
        let Some(seen) = tracked.revision else { return Ok(()) };
        let options =
            Options { field_selector: format!("metadata.name={}", self.config.node_name), ..Options::default() };
        let present = self.client.list(&NODE, "", options).await?.revision;
        tracked.revision = None;

        // A lower revision is that of an older image of the server's disk.
        if present < seen || present.0 - seen.0 >= RESTORE_JUMP_MIN {
            tracing::info!("the cluster was restored to a state without this node; registering it again");
            self.is_registered.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn observe(&self, tracked: &mut StatusState) -> RuntimeState {
        let down = |why: String| RuntimeState::Unreachable(format!("container runtime is down{why}"));
        let Some(cri) = self.runtime.get() else { return down(String::new()) };
        let answer = match tokio::time::timeout(LOOK_PERIOD, cri.status(false)).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => return down(format!(": {error}")),
            Err(_) => return down(": the status request timed out".into()),
        };
        if tracked.runtime_version.is_empty()
            && let Ok(version) = cri.version("v1").await
        {
            tracked.runtime_version = format!("{}://{}", version.runtime_name, version.runtime_version);
            tracked.handlers = answer.runtime_handlers.iter().map(status::handler).collect();
        }
        tracked.has_strict_groups =
            answer.features.as_ref().is_some_and(|features| features.supplemental_groups_policy);
        let is_due = tracked.images_at.is_none_or(|at| self.clock.elapsed() - at >= IMAGES_PERIOD);
        if is_due && let Ok(Ok(mut images)) = tokio::time::timeout(LOOK_PERIOD, cri.images()).await {
            let records = PullRecords::new(&self.config.paths().kubelet);
            tracked.images = Scope::blocking(move || {
                records.hide_unpulled_digests(&mut images);
                images
            })
            .await;
            tracked.images_at = Some(self.clock.elapsed());
        }

        if tracked.listing.is_check_due(self.clock.elapsed()) {
            // No container has this label, so the answer is small.
            let labels = names::of_pod("none");
            let listed = tokio::time::timeout(LOOK_PERIOD, cri.containers(&labels)).await;
            tracked.listing.record(matches!(listed, Ok(Ok(_))), self.clock.elapsed());
        }
        if tracked.listing.is_stuck(self.clock.elapsed()) {
            let why = "container runtime does not list its containers; see its log, or restart it";
            return RuntimeState::NotReady(why.into());
        }

        // The runtime only checks for a CNI configuration, which may be left from an earlier start.
        match &*self.network.borrow() {
            Some(why) => RuntimeState::NotReady(format!("pod network is not ready: {why}")),
            None => runtime_state(&answer),
        }
    }

    async fn write(&self, tracked: &mut StatusState, readiness: &Readiness, pressure: Pressure) -> Result<(), Status> {
        let name = &self.config.node_name;
        let mut cached = self.cache.snapshot().object(&NODE.key("", name)).cloned();
        for _ in 0..CONFLICTS_MAX {
            let found = match cached.take() {
                Some(cached) => Some(cached),
                None => self.client.find(&NODE, "", name).await?,
            };
            let Some(object) = found else {
                self.notice_restore(tracked).await?;
                return self.register().await;
            };
            tracked.revision = Some(object.revision());
            self.config.problems.set(DELETED, None);
            let mut tree = object.tree();
            if let Some(reason) = status::cordon_change(&mut tracked.was_cordoned, &tree) {
                self.note(reason, &format!("Node {name} status is now: {reason}"));
            }

            let old = tree.at("status").cloned().unwrap_or_default();
            let parts = status::Parts {
                config: &self.config,
                capacity: json!(self.facts.capacity()),
                allocatable: json!(self.config.reserved.allocatable(&self.facts)),
                info: facts::node_info(&tracked.runtime_version, &self.config.version),
                images: &tracked.images,
                handlers: tracked.handlers.clone().into(),
                has_strict_groups: tracked.has_strict_groups,
            };
            tree.set("status", status::status(&old, parts, readiness, pressure, self.now()));
            devices::advertise(&self.devices.borrow(), &mut tree);
            host::report(&self.config.problems.all(), &mut tree["status"], self.now());
            let period = HEARTBEATS_PER_WRITE * self.config.settings.heartbeat_interval;
            let is_due = tracked.written_at.is_none_or(|at| self.clock.elapsed() - at >= period);
            if !is_due && !status::says_more(&old, &tree["status"]) {
                return Ok(());
            }
            self.config.cloud.annotate(&mut tree);
            match self.client.change_status(&NODE, &object, &tree).await {
                Ok(()) => {
                    self.is_registered.store(true, Ordering::Relaxed);
                    tracked.written_at = Some(self.clock.elapsed());
                    for event in status::events(&reference(name), &old, &tree["status"]) {
                        self.recorder.record(event);
                    }
                    if old
                        .items("conditions")
                        .iter()
                        .any(|it| it.text("type") == "Ready" && it.text("status") == "Unknown")
                    {
                        tracked.missed.notify_one();
                    }
                    return Ok(());
                }
                Err(status) if status.is(Reason::Conflict) || status.is(Reason::NotFound) => continue,
                Err(status) => return Err(status),
            }
        }
        Ok(())
    }
}

/// The node as `regarding` of events.
pub fn reference(name: &str) -> Reference {
    let (kind, name) = ("Node".to_owned(), name.to_owned());
    Reference { api_version: "v1".into(), kind, uid: name.clone(), name, ..Reference::default() }
}

/// Evaluates the conditions RuntimeReady and NetworkReady.
fn runtime_state(answer: &k8s_cri::v1::StatusResponse) -> RuntimeState {
    let conditions = answer.status.as_ref().map_or(&[][..], |status| &status.conditions);
    for (kind, words) in
        [("RuntimeReady", "container runtime not ready"), ("NetworkReady", "container runtime network not ready")]
    {
        let found = conditions.iter().find(|condition| condition.r#type == kind);
        match found {
            Some(condition) if condition.status => (),
            Some(condition) => {
                let (reason, message) = (&condition.reason, &condition.message);
                return RuntimeState::NotReady(format!("{words}: {kind}=false reason:{reason} message:{message}"));
            }
            None => return RuntimeState::NotReady(format!("{words}: {kind} is not known")),
        }
    }
    RuntimeState::Ready
}
