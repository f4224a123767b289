//! Carries out the steps of [`super::step`].

use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use parking_lot::Mutex;

use super::pods::users;
use super::request::{Request, claim_of, final_status, status_of};
use super::step::{self, Step, entering, next_step};
use super::{HELD_PAUSE, Next, Relocator, StepError, WAIT_PAUSE};
use crate::pump::{self, Mirror, MirrorError, PassSummary};
use crate::record::observe;
use crate::source::{advance_restore, cancel_job};
use skiff_client::identity::Identity;
use skiff_client::volumes::local::path_of;
use skiff_client::volumes::{SELECTED_NODE, Volume};
use skiff_client::{Client, DeleteOptions, ObjectEvent, ObjectView, Snapshot};
use skiff_controllers::local_path::placement::{self, Placement};
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD};
use skiff_object::local_volume::{self, Action, Done, LocalVolume};
use skiff_object::tree::json;
use skiff_object::view::{PersistentVolume, Pod, Reference};
use skiff_object::{PatchKind, Reason, Status};
use skiff_volume_api::backups::Progress;
use skiff_volume_api::jobs::JobState;
use skiff_volume_api::mirror::Fence;
use skiff_volume_api::mirror::Replacement;
use skiff_volume_api::relocation::{Backup, Place, RECORDS, Record, Stage};
use skiff_volume_api::replicated::name_in;

const PASSES_MAX: usize = 8;
/// After a live pass that was as short as this, another one gains nothing.
const SHORT_PASS: Duration = Duration::from_millis(200);
/// How often a long step is checked for a reason to give up.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
const NODE_TIMEOUT: Duration = Duration::from_secs(120);
const TOO_MANY_REQUESTS: u16 = 429;

/// One step of one record.
struct Execution<'a> {
    relocator: &'a Relocator,
    snap: &'a Snapshot,
    volume: &'a Volume,
    record: &'a Record,
    progress: Mutex<Option<Progress>>,
}

enum Outcome {
    Write(Box<Record>),
    Close,
    /// Something else than the record was written.
    Done,
    Wait(String),
    WaitForNode(String),
}

impl Relocator {
    /// Takes the next step of `record`, which is one of `all`.
    pub(super) async fn advance(
        &self,
        snap: &Snapshot,
        volume: &Volume,
        all: &[Record],
        record: &Record,
    ) -> Result<Next, StepError> {
        let step = next_step(snap, volume, record, &self.term());
        let adopts = matches!(step, Step::Adopt);
        let awaited = (record.stage.holds_volume() && step.awaits_objects()).then(|| discriminant(&step));
        let is_decision = matches!(step, Step::Write(_));
        let execution = Execution { relocator: self, snap, volume, record, progress: Mutex::new(None) };

        let outcome = tokio::select! {
            biased;
            outcome = execution.run(step) => outcome,
            // The next turn finds the reason again, and records it.
            () = execution.watch(), if record.stage.is_active() => return Ok(Next::Now),
        };
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(StepError::Permanent(why)) if record.stage.is_active() => {
                write(step::given_up(record, why, &self.term(), self.ctx.cache.now()))
            }
            Err(StepError::Stale) => return Err(StepError::Stale),
            Err(error) => {
                self.show(record, &error.to_string(), execution.progress()).await;
                return Err(error);
            }
        };

        match outcome {
            Outcome::Write(new) => {
                let is_verdict = record.stage == Stage::Finished && !record.companions.is_empty();
                let verdict = if is_verdict { Some(self.verdicts.lock().await) } else { None };
                if is_verdict && is_decision {
                    self.confirm_verdict(volume, record, new.stage).await?;
                }
                if let Err(error) = self.replace(volume, all, record, &new).await {
                    if !matches!(error, StepError::Stale) {
                        self.show(record, &format!("cannot update the PersistentVolume: {error}"), None).await;
                    }
                    return Err(error);
                }
                drop(verdict);
                if adopts {
                    self.term().known.insert(new.id.clone());
                }
                self.show(&new, "", None).await;
                Ok(Next::Now)
            }
            Outcome::Close => {
                // First, since a request without a record and without a result would count as a copy.
                if let Some(request) = Request::of(snap, record) {
                    self.mark(&request).await?;
                    self.report(&request, final_status(record, snap.now())).await?;
                }
                let others: Vec<Record> = all.iter().filter(|other| other.id != record.id).cloned().collect();
                self.write_records(snap, volume, &others).await?;
                self.term().known.remove(&record.id);
                Ok(Next::Now)
            }
            Outcome::Done => Ok(Next::Now),
            Outcome::Wait(why) => {
                self.show(record, &why, execution.progress()).await;
                if let Some(taken) = awaited {
                    self.await_next_step(volume, record, taken).await;
                    return Ok(Next::Now);
                }
                Ok(Next::After(if record.stage.holds_volume() { HELD_PAUSE } else { WAIT_PAUSE }))
            }
            Outcome::WaitForNode(why) => {
                self.show(record, &why, None).await;
                Ok(Next::Never)
            }
        }
    }

    /// Fails unless the companions, as the API server has them now, still lead to `stage`.
    async fn confirm_verdict(&self, volume: &Volume, record: &Record, stage: Stage) -> Result<(), StepError> {
        let snap = self.ctx.cache.snapshot();
        for name in &record.companions {
            // A write whose answer was lost may be missing from the cache.
            let current = self.ctx.client.find(&PERSISTENT_VOLUME, "", name).await?;
            let cached = snap.find::<PersistentVolume>("", name);
            if current.map(|it| it.revision()) != cached.map(|it| it.object().revision()) {
                return Err(StepError::Stale);
            }
        }
        let next = next_step(&snap, volume, record, &self.term());
        if matches!(next, Step::Write(new) if new.stage == stage) { Ok(()) } else { Err(StepError::Stale) }
    }

    /// Returns as soon as a change of a pod or a companion lets the record go on: its application is down.
    async fn await_next_step(&self, volume: &Volume, record: &Record, taken: Discriminant<Step>) {
        let term = self.term().clone();
        let may_go_on = self.ctx.cache.until(|snap| {
            let Some(current) = snap.get::<PersistentVolume>(volume.key()) else { return Some(()) };
            let next = next_step(snap, &current, record, &term);
            // The cache may not show the step that was taken yet.
            (!matches!(next, Step::Wait(_)) && discriminant(&next) != taken).then_some(())
        });
        // The next turn checks the timeouts, and stops pods that are new.
        let _ = tokio::time::timeout(CHECK_PERIOD, may_go_on).await;
    }

    async fn replace(&self, volume: &Volume, all: &[Record], old: &Record, new: &Record) -> Result<(), StepError> {
        let snap = self.ctx.cache.snapshot();
        let replaced: Vec<Record> =
            all.iter().map(|other| if other.id == new.id { new } else { other }).cloned().collect();

        // Others may have changed the volume during a long copy. A switch needs the state it was decided on.
        let is_switch = old.stage.is_active() && new.stage == Stage::Switched;
        let current = snap.get::<PersistentVolume>(volume.key()).filter(|current| {
            !is_switch
                && current.uid() == volume.uid()
                && current.meta().annotation(RECORDS) == volume.meta().annotation(RECORDS)
        });
        self.write_records(&snap, current.as_ref().unwrap_or(volume), &replaced).await?;

        if new.kept != old.kept {
            let message = format!("{} is kept, but not used: remove it on the node when it is not needed", new.kept);
            let reference = Reference::to(&PERSISTENT_VOLUME, volume.object());
            self.ctx.recorder.record(ObjectEvent::warning(reference, "DirectoryKept", message));
        }
        Ok(())
    }

    /// A status that cannot be written holds nothing up.
    async fn show(&self, record: &Record, message: &str, progress: Option<Progress>) {
        let Some(request) = Request::of(&self.ctx.cache.snapshot(), record) else { return };
        if let Err(error) = self.report(&request, status_of(record, message, progress)).await {
            tracing::debug!(request = %record.request, %error, "cannot write the status of a move or restore");
        }
    }
}

impl Execution<'_> {
    async fn run(&self, step: Step) -> Result<Outcome, StepError> {
        let Self { relocator, snap, volume, record, .. } = *self;
        let ctx = &relocator.ctx;
        let source = &record.source;

        match step {
            Step::Adopt if relocator.inspect(&record.target).await?.exists => {
                Ok(write(step::adopted_with_directory(record)))
            }
            Step::Adopt => Ok(write(step::adopted_without_directory(record, snap.now()))),
            Step::Mark => {
                if let Some(request) = Request::of(snap, record) {
                    relocator.mark(&request).await?;
                }
                Ok(Outcome::Done)
            }
            Step::Copy => match &record.backup {
                Some(backup) => self.restore(backup).await,
                None => self.copy_live().await,
            },
            Step::Evict(pods) => self.evict(&pods).await,
            Step::Delete(pods) => {
                for pod in &pods {
                    match ctx.client.delete(&POD, pod.key(), &DeleteOptions::of_uid(pod.uid())).await {
                        Err(status) if !is_gone(&status) => return Err(status.into()),
                        _ => (),
                    }
                }
                Ok(Outcome::Wait("waiting for the pods to end".into()))
            }
            Step::Release => self.release().await,
            Step::Fence => match pump::fence(&*ctx.kubelets, &source.node, &source.path, &record.id).await? {
                Fence::Set => Ok(write(entering(record, Stage::Finishing, ctx.cache.now()))),
                Fence::InUse { .. } => Ok(Outcome::Wait(format!("node {} still has the volume mounted", source.node))),
            },
            Step::Finish => self.finish().await,
            Step::Write(new) => Ok(Outcome::Write(new)),
            Step::Unfence => {
                self.confirm().await?;
                pump::unfence(&*ctx.kubelets, &source.node, &source.path, &record.id).await?;
                Ok(write(Record { may_be_fenced: false, ..record.clone() }))
            }
            Step::Annotate => {
                if let Some(claim) = claim_of(snap, volume) {
                    let node = placement::node_of(snap, volume);
                    let body = json!({"metadata": {"uid": claim.uid(), "annotations": {SELECTED_NODE: node}}});
                    let written =
                        ctx.client.patch(&PERSISTENT_VOLUME_CLAIM, claim.key(), "", PatchKind::Merge, &body).await?;
                    observe(&relocator.ctx, &PERSISTENT_VOLUME_CLAIM, &written).await;
                }
                Ok(Outcome::Done)
            }
            Step::RetireOld => self.retire_old().await,
            Step::DiscardNew => self.discard_new().await,
            Step::Close => Ok(Outcome::Close),
            Step::Wait(why) => Ok(Outcome::Wait(why)),
            Step::WaitForNode(why) => Ok(Outcome::WaitForNode(why)),
        }
    }

    /// Shows the progress, and returns when the step is pointless.
    async fn watch(&self) {
        loop {
            tokio::time::sleep(CHECK_PERIOD).await;
            let snap = self.relocator.ctx.cache.snapshot();
            let Some(volume) = snap.get::<PersistentVolume>(self.volume.key()) else { return };
            if step::failure(&snap, &volume, self.record, &self.relocator.term()).is_some() {
                return;
            }
            if let Some(progress) = self.progress() {
                self.relocator.show(self.record, "", Some(progress)).await;
            }
        }
    }

    fn progress(&self) -> Option<Progress> {
        *self.progress.lock()
    }

    fn set_progress(&self, progress: Progress) {
        *self.progress.lock() = Some(progress);
    }

    fn mirror(&self) -> Mirror {
        let Record { id, source, target, .. } = self.record.clone();
        let limits = self.relocator.ctx.backups.as_ref().map(|backups| backups.config.limits);
        Mirror {
            id,
            source_node: source.node,
            source_path: source.path,
            target_node: target.node,
            target_path: target.path,
            bytes: self.volume.bytes().unsigned_abs(),
            network_bytes_per_second: limits.and_then(|limits| limits.network_bytes_per_second),
        }
    }

    async fn copy_live(&self) -> Result<Outcome, StepError> {
        let ctx = &self.relocator.ctx;
        let mirror = self.mirror();
        let report = |progress: Progress| self.set_progress(progress);

        self.provide_images().await?;
        let mut previous = None;
        for _ in 0..PASSES_MAX {
            let pass = mirror.pass(&*ctx.kubelets, &report).await?;
            if has_converged(previous, pass) {
                break;
            }
            previous = Some(pass);
        }
        Ok(write(entering(self.record, Stage::Copied, ctx.cache.now())))
    }

    /// Gives the move up while its pods still run, if they could not start on the new node.
    async fn provide_images(&self) -> Result<(), StepError> {
        let Record { source, target, .. } = self.record;
        let mut pods = users(self.snap, self.volume);
        // A pod that does not run loses nothing, and may name an image that does not exist.
        pods.retain(|pod| pod.status.phase == "Running");
        if pods.is_empty() || source.node == target.node {
            return Ok(());
        }

        let pods = Vec::from_iter(pods.iter().map(|pod| pod.object().clone()));
        let provided = self.relocator.ctx.kubelets.provide_images(&pods, &source.node, &target.node).await;
        provided.map_err(|status| {
            let why = format!("node {}: {}", target.node, status.message);
            if status.is(Reason::ServiceUnavailable) { StepError::Temporary(why) } else { StepError::Permanent(why) }
        })
    }

    async fn restore(&self, backup: &Backup) -> Result<Outcome, StepError> {
        let ctx = &self.relocator.ctx;
        let Record { id, target, bytes, .. } = self.record;
        match advance_restore(ctx, &target.node, id, &target.path, *bytes, backup).await? {
            JobState::Waiting => Ok(Outcome::Wait(format!("node {} runs other jobs or lacks memory", target.node))),
            JobState::Running(progress) => {
                self.set_progress(progress);
                Ok(Outcome::Wait(String::new()))
            }
            JobState::Done => {
                Ok(write(Record { is_filled: true, ..entering(self.record, Stage::Copied, ctx.cache.now()) }))
            }
            JobState::Failed { message } => Err(StepError::Permanent(message)),
            JobState::BackedUp(_) | JobState::Differs { .. } => {
                Err(StepError::Permanent(format!("node {} has answered for another job", target.node)))
            }
        }
    }

    async fn evict(&self, pods: &[ObjectView<Pod>]) -> Result<Outcome, StepError> {
        for pod in pods {
            match request_eviction(&self.relocator.ctx.client, pod).await {
                Ok(()) => (),
                // Another eviction has used up the budget since the hold.
                Err(status) if status.code() == TOO_MANY_REQUESTS => {
                    tokio::time::sleep(WAIT_PAUSE).await;
                    return self.release().await;
                }
                Err(status) => {
                    return Err(StepError::Temporary(format!("cannot evict pod {}: {}", pod.name(), status.message)));
                }
            }
        }
        Ok(Outcome::Wait("waiting for the pods to end".into()))
    }

    async fn release(&self) -> Result<Outcome, StepError> {
        let ctx = &self.relocator.ctx;
        let Record { id, source, .. } = self.record;

        // The next leader may be relying on this fence.
        self.confirm().await?;
        pump::unfence(&*ctx.kubelets, &source.node, &source.path, id).await?;
        Ok(write(entering(self.record, Stage::Copied, ctx.cache.now())))
    }

    async fn finish(&self) -> Result<Outcome, StepError> {
        let ctx = &self.relocator.ctx;
        let record = self.record;
        let bytes = self.volume.bytes().unsigned_abs();

        let omissions = if !record.is_filled {
            let report = |progress: Progress| self.set_progress(progress);
            self.mirror().finish(&*ctx.kubelets, &report).await?.1
        } else if !self.relocator.inspect(&record.target).await?.exists {
            return Err(StepError::Permanent(format!("{} is gone", record.target)));
        } else if record.backup.is_none() {
            self.mirror().omissions(&*ctx.kubelets).await?
        } else {
            String::new()
        };
        // The next expansion of the claim would not grow a replicated volume that is smaller than its PersistentVolume.
        if bytes != record.bytes && name_in(record.target.path.as_ref()).is_some() {
            return Err(StepError::Permanent("the claim was expanded meanwhile".into()));
        }
        if bytes != record.bytes {
            let request = LocalVolume { bytes, ..LocalVolume::new(Action::Expand, record.target.path.clone()) };
            self.ask_node(&record.target.node, &request).await?;
        }
        Ok(write(step::finished(record, bytes, omissions, ctx.cache.now())))
    }

    async fn retire_old(&self) -> Result<Outcome, StepError> {
        let Self { relocator, snap, volume, record, .. } = *self;
        let placement = Placement::read(snap, &relocator.ctx.default_path).map_err(StepError::Temporary)?;

        // Not after the last pass, where the pods would wait for it.
        if record.backup.is_none() {
            self.mirror().release_source(&*relocator.ctx.kubelets).await;
        }

        let Some(current) = placement.place_of(snap, volume) else { return Ok(write(step::keeping_old(record))) };
        // The claim was deleted, and its reclaim policy erases the data, unless the new directory was lost before.
        if placement::is_unwanted(snap, volume) {
            return match pump::identify(&*relocator.ctx.kubelets, &current.node, &current.path).await {
                Ok(Some(_)) => self.erase(&record.source).await,
                Ok(None) => Ok(write(step::keeping_old(record))),
                Err(error) => Err(error.into()),
            };
        }
        // Without the new directory, the old one is the only copy.
        if !relocator.inspect(&current).await?.exists {
            return Ok(write(step::keeping_old(record)));
        }

        self.confirm().await?;
        let Place { node, path } = &record.source;
        if let Some(name) = name_in(path.as_ref()) {
            relocator.retire_copies(snap, name).await?;
        } else if path_of(volume) != Some(record.source.plain_path()) {
            let retired = async {
                let kubelets = &*relocator.ctx.kubelets;
                // An empty value matches nothing later, which keeps the directory.
                let replacement = Replacement {
                    incarnation: Identity::of(snap).map(|it| it.incarnation().to_owned()).unwrap_or_default(),
                    node: current.node.clone(),
                    path: current.path.clone(),
                    identity: pump::identify(kubelets, &current.node, &current.path).await?.unwrap_or_default(),
                };
                pump::retire(kubelets, node, path, volume.name(), replacement).await
            };
            match retired.await {
                Err(MirrorError::Refused { message, .. }) => {
                    return Ok(write(Record { failure: message, ..step::keeping_old(record) }));
                }
                retired => retired?,
            }
        }
        Ok(write(Record { is_discarded: true, ..record.clone() }))
    }

    async fn discard_new(&self) -> Result<Outcome, StepError> {
        let Self { relocator, snap, volume, record, .. } = *self;
        let target = &record.target;

        if record.backup.is_none() {
            self.mirror().abandon(&*relocator.ctx.kubelets).await?;
        } else if matches!(
            cancel_job(&relocator.ctx, &target.node, &record.id).await?,
            JobState::Running(_) | JobState::Waiting
        ) {
            return Ok(Outcome::Wait(String::new()));
        }

        let discarded = Record { is_discarded: true, ..record.clone() };
        if !relocator.inspect(target).await?.exists {
            return Ok(write(discarded));
        }
        if record.keeps_new || placement::overlapping(snap, volume, target).is_some() {
            if let Some(name) = name_in(target.path.as_ref()) {
                relocator.keep_copies(name).await?;
            }
            return Ok(write(Record { kept: target.to_string(), ..discarded }));
        }
        self.erase(target).await
    }

    async fn erase(&self, place: &Place) -> Result<Outcome, StepError> {
        self.confirm().await?;
        let is_current = path_of(self.volume) == Some(place.plain_path());
        if let Some(name) = name_in(place.path.as_ref()).filter(|_| !is_current) {
            self.relocator.retire_copies(self.snap, name).await?;
        } else if !is_current
            && self.ask_node(&place.node, &LocalVolume::new(Action::Delete, place.path.clone())).await?.is_in_progress
        {
            return Ok(Outcome::Wait(String::new()));
        }
        Ok(write(Record { is_discarded: true, ..self.record.clone() }))
    }

    /// Fails unless the API server has the volume as the step was decided on.
    async fn confirm(&self) -> Result<(), StepError> {
        let current = self.relocator.ctx.client.get(&PERSISTENT_VOLUME, "", self.volume.name()).await?;
        if current.revision() == self.volume.object().revision() { Ok(()) } else { Err(StepError::Stale) }
    }

    async fn ask_node(&self, node: &str, request: &LocalVolume) -> Result<Done, StepError> {
        let failed = |why: String| StepError::Temporary(format!("node {node}: {why}"));
        let body = serde_json::to_vec(request).map_err(|error| failed(error.to_string()))?;

        let asked = self.relocator.ctx.kubelets.ask(node, local_volume::PATH, body.into());
        let answer = tokio::time::timeout(NODE_TIMEOUT, asked).await.map_err(|error| failed(error.to_string()))?;
        let answer = answer.map_err(|status| failed(status.message))?;
        serde_json::from_slice(&answer).map_err(|error| failed(error.to_string()))
    }
}

/// Succeeds also for a pod that is gone.
pub(super) async fn request_eviction(client: &Client, pod: &ObjectView<Pod>) -> Result<(), Status> {
    let eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction",
        "metadata": {"namespace": pod.namespace(), "name": pod.name()},
        "deleteOptions": {"preconditions": {"uid": pod.uid()}},
    });
    match client.post(&POD, pod.key(), "eviction", eviction).await {
        Err(status) if !is_gone(&status) => Err(status),
        _ => Ok(()),
    }
}

fn write(record: Record) -> Outcome {
    Outcome::Write(Box::new(record))
}

/// A conflict means that another pod has the name.
fn is_gone(status: &Status) -> bool {
    status.is(Reason::NotFound) || status.is(Reason::Conflict)
}

/// Whether another live pass would not make the last one shorter.
pub(super) fn has_converged(previous: Option<PassSummary>, pass: PassSummary) -> bool {
    pass.sent_bytes == 0
        || pass.duration <= SHORT_PASS
        || previous.is_some_and(|previous| pass.sent_bytes >= previous.sent_bytes / 4 * 3)
}
