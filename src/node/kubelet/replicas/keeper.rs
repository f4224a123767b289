//! The task of one volume: reads the record, looks at the machine, takes the protocol's step, and reports.
//!
//! It never waits for the volume's own device, because only its next step may resume that. Such work is a [`Chore`].

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::chores::{Chore, Upkeep};
use super::former::Removal;
use super::link::LinkMemory;
use super::store::{self, Stored};
use super::{Replicas, Standing, listed};
use crate::context::ContextRef;
use crate::pods::manager::Pods;
use skiff_base::backoff::Backoff;
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_base::text::abbreviate;
use skiff_client::{Cache, WatchSelector};
use skiff_network::nft::ApplyError;
use skiff_object::view::Node;
use skiff_object::{Reason, Status};
use skiff_replication::local::{Disk, Link, Note, Replication, Role};
use skiff_replication::step::{Advice, Situation, Step};
use skiff_transport::pulse;
use skiff_volume_api::machine::{self, PROBE_TIMEOUT};
use skiff_volume_api::replicated::{
    COPIES_DIR, Condition, Content, CopyId, Fate, REPLICATED_VOLUME, Record, Replica, ReplicatedVolume, Report, Seat,
    Stage, directory_name,
};
use skiff_volumes::drbd::{self, Attached, CopyFiles, DrbdError, Resource, filesystem};
use skiff_volumes::replicated::{self, Attachments, Gate};

/// A volume with two current copies is looked at this often, besides after events.
const SETTLED_PAUSE: Duration = Duration::from_secs(30);
const UNSETTLED_PAUSE: Duration = Duration::from_secs(3);
/// Pods are waiting.
const URGENT_PAUSE: Duration = Duration::from_millis(300);
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// A step may fail because DRBD's state has just changed, which is not worth a report.
const REPORTED_FAILURES_MIN: u32 = 3;
const STAMP_PERIOD: Duration = Duration::from_secs(300);
const MESSAGE_BYTES_MAX: usize = 400;
pub(super) const DAMAGED: &str = "its file system has errors: delete its pods, so that e2fsck can run";

static STEP_FAILS: Fault = Fault::error(
    "ReplicationFails",
    "this node cannot look after its copy of a replicated volume",
    "See the node's log and `dmesg`.",
)
.after_secs(60);

pub(super) struct Keeper {
    pub name: String,
    pub ctx: ContextRef,
    pub pods: Arc<Pods>,
    pub replicas: Arc<Replicas>,
    /// This has only the volume's object, and says when to look.
    cache: Arc<Cache>,
    /// The copy that may have a resource.
    copy: Option<CopyFiles>,
    pub link: LinkMemory,
    pub chore: Option<Chore>,
    pub upkeep: Upkeep,
    pub removals: BTreeMap<CopyId, Removal>,
    /// The disk has failed a step, so the copy counts as lost until this time. The text says how.
    pub distrust: Option<(Duration, String)>,
    /// When the note was last written, and DRBD's count of written bytes then.
    pub noted: (Duration, u64),
    failures: u32,
}

/// What the machine has of the copy. The resource stays locked for as long as this exists.
pub(super) struct Sight {
    pub resource: Arc<Resource>,
    pub attached: Option<Attached>,
    note: Option<Note>,
    /// The size of the volume that the copy's file has.
    pub file_bytes: u64,
    /// The disk has answered that the copy has no note.
    is_missing: bool,
    pub is_untouched: bool,
    pub is_mounted: bool,
    /// The mounted file system has noticed damage, and has turned read-only.
    pub has_errors: bool,
    pub has_users: bool,
    /// Why the copy cannot be used.
    obstacle: Option<String>,
}

/// The copy's place in a record that was just read.
#[derive(Clone, Copy)]
pub(super) struct Seated<'a> {
    pub volume: &'a ReplicatedVolume,
    pub record: &'a Record,
    pub seat: Seat,
    pub own: &'a Replica,
    /// This is `None` while the standby has no node.
    pub peer: Option<&'a Replica>,
}

pub(super) enum Next {
    Now,
    After(Duration),
    /// The node has nothing to do with the volume any more.
    Never,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Drbd(#[from] DrbdError),
    #[error(transparent)]
    Api(#[from] Status),
    #[error("cannot keep other machines from the volume's port")]
    Rules(#[from] ApplyError),
    #[error("{0}")]
    Refused(String),
}

impl Keeper {
    /// `copy` may be attached from before skiff's restart.
    pub fn new(
        scope: &Scope,
        name: String,
        copy: Option<CopyFiles>,
        ctx: ContextRef,
        pods: Arc<Pods>,
        replicas: Arc<Replicas>,
    ) -> Self {
        let own =
            WatchSelector { field_selector: format!("metadata.name={name}"), ..WatchSelector::all(&REPLICATED_VOLUME) };
        let cache = ctx.cache.start_another(scope, vec![own]);
        replicas.set_standing(&name, Some(if copy.is_some() { Standing::Attached } else { Standing::Detached }));
        ctx.volumes.replicated.set(&name, Some(Gate::Shut("the node waits for a server".into())));

        let noted = (ctx.clock.elapsed(), 0);
        let (link, upkeep, removals) = Default::default();
        Self {
            name,
            ctx,
            pods,
            replicas,
            cache,
            copy,
            link,
            chore: None,
            upkeep,
            removals,
            distrust: None,
            noted,
            failures: 0,
        }
    }

    pub async fn run(&mut self) {
        let mut changes = self.cache.subscribe(&[&REPLICATED_VOLUME]);
        let mut events = self.replicas.events.subscribe();
        let mut is_leaving = self.replicas.is_leaving.subscribe();
        loop {
            changes.take();
            events.mark_unchanged();
            let pause = match Box::pin(self.round()).await {
                Ok(Next::Now) => continue,
                Ok(Next::After(pause)) => pause,
                Ok(Next::Never) => break,
                Err(StepError::Api(status)) if status.is(Reason::Conflict) => continue,
                Err(error) => {
                    self.note_failure(&error).await;
                    // The failed step may itself cause events.
                    tokio::time::sleep(RETRY.delay(self.failures)).await;
                    continue;
                }
            };

            self.failures = 0;
            STEP_FAILS.clear(&self.name);
            tokio::select! {
                _ = changes.next() => (),
                _ = events.changed() => (),
                _ = is_leaving.changed() => (),
                () = Chore::until_done(self.chore.as_ref()) => (),
                () = tokio::time::sleep(pause) => (),
            }
        }

        STEP_FAILS.clear(&self.name);
        self.ctx.volumes.replicated.set(&self.name, None);
        self.replicas.set_standing(&self.name, None);
    }

    async fn round(&mut self) -> Result<Next, StepError> {
        self.collect_chore();
        // The lock comes before the read, so that no command of a killed skiff follows this round's decision.
        let resource = self.lock().await?;
        let stored = store::read(&self.ctx.client, &self.name).await;
        let sight = match resource {
            Some(resource) => Some(self.look(resource).await?),
            None => None,
        };

        match (stored, sight) {
            (Ok(stored), Some(sight)) => self.follow_record(&stored, &sight).await,
            (Ok(stored), None) => self.take_seat(&stored.volume).await,
            // A server that has just started knows no custom resources, so its answer alone ends no volume.
            (Err(status), sight)
                if (status.is(Reason::NotFound) || status.is(Reason::Forbidden)) && !self.is_listed() =>
            {
                match sight {
                    Some(sight) => self.give_up_copy(&sight).await,
                    None => Ok(Next::Never),
                }
            }
            (Err(status), Some(sight)) => self.go_on_offline(&sight, &status).await,
            (Err(_), None) => Ok(Next::After(UNSETTLED_PAUSE)),
        }
    }

    fn is_listed(&self) -> bool {
        !self.ctx.cache.snapshot().is_synced() || listed(&self.ctx).contains(&self.name)
    }

    async fn lock(&self) -> Result<Option<Arc<Resource>>, DrbdError> {
        let Some(files) = self.copy.clone() else { return Ok(None) };
        let attachments = Attachments::of(&self.ctx.paths);
        Scope::blocking(move || Resource::lock(&files, attachments.dir()).map(|it| Some(Arc::new(it)))).await
    }

    async fn look(&mut self, resource: Arc<Resource>) -> Result<Sight, DrbdError> {
        let now = self.ctx.clock.elapsed();
        self.distrust.take_if(|(until, _)| now >= *until);
        let distrust = self.distrust.as_ref().map(|(_, why)| why.clone());
        let name = self.name.clone();
        let paths = self.ctx.paths.clone();

        let sight = Scope::blocking(move || {
            // Without the module, the copy counts as lost, so that the other node can take over.
            let kernel = drbd::prepare_kernel();
            let attached = if kernel.is_ok() { resource.look()? } else { None };

            let files = &resource.files;
            let read = || kernel.and_then(|()| files.note()?.map(|note| Ok((note, files.bytes()?))).transpose());
            let is_distrusted = distrust.is_some();
            let found = distrust.map_or_else(|| read().map_err(|error| ErrorChain(&error).to_string()), Err);
            let (note, file_bytes) = found.clone().ok().flatten().unzip();

            let failed = |source| DrbdError::Io { path: paths.pods(), source };
            let is_primary = attached.is_some_and(|it| it.device.role == Role::Primary);
            Ok::<_, DrbdError>(Sight {
                is_missing: note.is_none() && !is_distrusted && matches!(files.note(), Ok(None)),
                is_untouched: note.is_some() && files.is_untouched(),
                is_mounted: is_primary && filesystem::is_mounted(&name).map_err(failed)?,
                has_errors: attached.is_some_and(|it| it.path().is_ok_and(|device| filesystem::has_errors(&device))),
                has_users: is_primary && !replicated::users(&paths, &name).map_err(failed)?.is_empty(),
                file_bytes: file_bytes.unwrap_or(0),
                obstacle: found.err(),
                attached,
                note,
                resource,
            })
        });
        let sight = sight.await?;
        self.link.observe(sight.attached.map_or(Link::StandAlone, |it| it.device.link), self.ctx.clock.elapsed());
        Ok(sight)
    }

    /// Takes up the copy that the record has on this node, if there is one.
    async fn take_seat(&mut self, volume: &ReplicatedVolume) -> Result<Next, StepError> {
        self.erase_former_copies(volume).await?;
        let Some(own) = volume.status.seat_on(&self.ctx.config.node_name).and_then(|seat| volume.status.at(seat))
        else {
            self.set_gate(Gate::Shut("the node has no current copy of it".into()));
            let pause = if self.removals.is_empty() { SETTLED_PAUSE } else { UNSETTLED_PAUSE };
            return Ok(if self.is_listed() { Next::After(pause) } else { Next::Never });
        };
        self.set_copy(Some(self.files_of(own)?)).await?;
        Ok(Next::Now)
    }

    /// Fails unless the path is one that the leader would choose for this copy, because it is erased some day.
    pub fn files_of(&self, copy: &Replica) -> Result<CopyFiles, StepError> {
        let dir = Path::new(&copy.path);
        if dir.is_absolute() && dir.ends_with(Path::new(COPIES_DIR).join(directory_name(&self.name, copy.id))) {
            return Ok(CopyFiles { id: copy.id, dir: dir.into() });
        }
        Err(StepError::Refused(format!("{dir:?} is not the path of a copy")))
    }

    async fn set_copy(&mut self, copy: Option<CopyFiles>) -> Result<(), DrbdError> {
        let attachments = Attachments::of(&self.ctx.paths);
        let name = self.name.clone();
        let saved = copy.clone();
        Scope::blocking(move || attachments.set(&name, saved.as_ref())).await?;

        self.copy = copy;
        self.link = LinkMemory::default();
        self.upkeep = Upkeep::default();
        self.distrust = None;
        Ok(())
    }

    /// Detaches a copy that the record does not name. Its files stay.
    async fn give_up_copy(&mut self, sight: &Sight) -> Result<Next, StepError> {
        self.take_down(sight).await?;
        self.replicas.links.admit(&self.name, None).await?;
        self.set_copy(None).await?;
        Ok(Next::Now)
    }

    async fn go_on_offline(&mut self, sight: &Sight, why: &Status) -> Result<Next, StepError> {
        tracing::debug!(volume = self.name, %why, "cannot read the record of a replicated volume; retrying");
        let situation = sight.situation(self.advice_without_record(sight));
        match situation.step_offline() {
            Step::Rest(_) => self.rest_offline(sight, situation.advice).await,
            step => self.take_local_step(sight, step).await.map(|()| Next::Now),
        }
    }

    async fn rest_offline(&mut self, sight: &Sight, advice: Advice) -> Result<Next, StepError> {
        if self.is_machine_leaving() {
            self.set_gate(Gate::Shut("the machine is shutting down".into()));
            if advice.is_leaving {
                self.take_down(sight).await?;
            } else {
                self.begin_unmount(sight);
            }
        }
        let is_suspended = sight.attached.is_some_and(|it| it.device.is_suspended);
        Ok(Next::After(if is_suspended || self.is_machine_leaving() { URGENT_PAUSE } else { UNSETTLED_PAUSE }))
    }

    async fn follow_record(&mut self, stored: &Stored, sight: &Sight) -> Result<Next, StepError> {
        let Some(seated) = Seated::find(&stored.volume, sight) else { return self.give_up_copy(sight).await };
        let is_offered = self.offers_volume(seated);
        if is_offered && self.set_gate(Gate::Shut("it is being handed over to another node".into())) {
            // A pod may have passed the gate since the look.
            return Ok(Next::Now);
        }

        let mut situation = sight.situation(self.advice(seated, sight, is_offered));
        let mut step = situation.step(seated.record, &stored.incarnation);
        if self.is_machine_leaving() && matches!(step, Step::Up(_) | Step::Create(..)) {
            step = Step::Rest(Condition::Offline);
        }
        let Step::Rest(condition) = step else { return self.take_step(seated, sight, step).await.map(|()| Next::Now) };

        if self.mend_choice(seated, sight).await? || self.keep_up(seated, sight, condition, is_offered).await? {
            return Ok(Next::Now);
        }
        let reported = self.report(seated, sight, condition).await;
        if condition == Condition::Offline {
            return self.rest_offline(sight, situation.advice).await;
        }
        if reported? {
            return Ok(Next::Now);
        }

        // The probe takes time, so it comes only when nothing else is due.
        if self.may_join(seated, sight).await {
            situation.advice.is_peer_reachable = true;
            let step = situation.step(seated.record, &stored.incarnation);
            if !matches!(step, Step::Rest(_)) {
                return self.take_step(seated, sight, step).await.map(|()| Next::Now);
            }
        }
        self.erase_former_copies(seated.volume).await?;

        let is_in_sync =
            sight.attached.is_some_and(|it| matches!(it.device.link, Link::Connected(_, Replication::InSync)));
        Ok(Next::After(match seated.record.stage {
            _ if is_offered || self.is_machine_leaving() => URGENT_PAUSE,
            Stage::Paired if is_in_sync && seated.volume.status.filesystem_bytes >= seated.volume.spec.bytes => {
                SETTLED_PAUSE
            }
            Stage::Paired | Stage::Alone | Stage::Joining | Stage::Meeting => UNSETTLED_PAUSE,
        }))
    }

    pub fn is_machine_leaving(&self) -> bool {
        *self.replicas.is_leaving.borrow()
    }

    /// Whether the other node should get the volume as soon as nothing has it open here.
    fn offers_volume(&self, seated: Seated<'_>) -> bool {
        let takes_it = |peer: &Replica| {
            let is_leaving_too = peer.report.condition == Some(Condition::Offline);
            !peer.is_gone && !is_leaving_too && (peer.is_wanted || self.is_machine_leaving())
        };
        seated.seat == Seat::Owner && seated.volume.status.is_paired() && seated.peer.is_some_and(takes_it)
    }

    fn is_idle(&self, sight: &Sight) -> bool {
        !sight.is_mounted && !sight.has_users && self.chore.is_none()
    }

    fn advice_without_record(&self, sight: &Sight) -> Advice {
        let now = self.ctx.clock.elapsed();
        let is_suspended = sight.attached.is_some_and(|it| it.device.is_suspended);
        let is_written = sight.attached.is_some_and(|it| it.figures.written_bytes != self.noted.1);
        Advice {
            is_overdue: self.link.is_overdue(now),
            // The end of the link would suspend the unmount.
            is_leaving: self.is_machine_leaving() && (self.is_idle(sight) || is_suspended),
            is_stamp_due: is_written && now >= self.noted.0 + STAMP_PERIOD,
            ..Advice::default()
        }
    }

    fn advice(&self, seated: Seated<'_>, sight: &Sight, is_offered: bool) -> Advice {
        let local = self.advice_without_record(sight);
        let is_peer_gone = seated.peer.is_none_or(|peer| peer.is_gone);
        Advice {
            is_peer_gone,
            hands_over: is_offered && self.is_idle(sight),
            is_refused: self.link.is_refused(seated.record.link(), self.ctx.clock.elapsed()),
            is_leaving: local.is_leaving || (seated.own.is_dismissed && seated.seat == Seat::Standby && !is_peer_gone),
            ..local
        }
    }

    /// Whether the next step towards two current copies is this node's, and the other node is there for it.
    async fn may_join(&self, seated: Seated<'_>, sight: &Sight) -> bool {
        let is_announced = seated.record.standby.attachment.is_some();
        let is_due = match seated.seat {
            Seat::Owner => is_announced && self.link.may_try(self.ctx.clock.elapsed()),
            Seat::Standby => !is_announced && seated.volume.status.is_served(),
        };
        if seated.record.stage != Stage::Alone || !is_due || sight.attached.is_none() || self.is_machine_leaving() {
            return false;
        }

        let node = seated.peer.and_then(|peer| self.ctx.cache.snapshot().find::<Node>("", &peer.node));
        let Some(address) = node.and_then(|node| machine::address_of(&node)) else { return false };
        pulse::answers(address, PROBE_TIMEOUT).await
    }

    /// Returns whether it has written to the store.
    async fn report(&mut self, seated: Seated<'_>, sight: &Sight, condition: Condition) -> Result<bool, Status> {
        let is_replaceable = condition == Condition::Serving && seated.volume.status.is_paired();
        let standing = match sight.attached {
            Some(_) if is_replaceable => Standing::Replaceable(sight.resource.files.dir.clone()),
            Some(_) => Standing::Attached,
            None => Standing::Detached,
        };
        self.replicas.set_standing(&self.name, Some(standing));

        let closed_port = seated.peer.filter(|peer| self.link.is_failing() && !peer.is_gone).map(|peer| {
            format!(
                "DRBD cannot connect to node {}: both nodes must admit TCP port {}",
                peer.node, seated.volume.status.port
            )
        });
        let damage = sight.has_errors.then(|| DAMAGED.to_owned());
        let message =
            sight.obstacle.clone().or_else(|| self.upkeep.failure()).or(damage).or(closed_port).unwrap_or_default();
        let report = Report {
            condition: Some(condition),
            message: abbreviate(&message, MESSAGE_BYTES_MAX).into_owned(),
            content: sight.content(),
            is_mounted: sight.is_mounted,
            resync_percent: sight.resync_percent(),
            reserved_bytes: self.upkeep.reserved_bytes().max(sight.file_bytes),
        };

        let mut status = seated.volume.status.clone();
        status.copy_mut(seated.own.id).into_iter().for_each(|own| own.report = report.clone());
        let is_news = status != seated.volume.status;
        if is_news {
            store::write(&self.ctx.client, seated.volume, &status).await?;
        }
        Ok(is_news)
    }

    async fn note_failure(&mut self, error: &StepError) {
        self.failures = self.failures.saturating_add(1);
        let message = abbreviate(&ErrorChain(error).to_string(), MESSAGE_BYTES_MAX).into_owned();
        if self.failures != REPORTED_FAILURES_MIN {
            tracing::debug!(volume = self.name, message, "a step of a replicated volume has failed; retrying");
        } else {
            tracing::warn!(volume = self.name, message, "a step of a replicated volume fails; retrying");
        }
        if self.failures < REPORTED_FAILURES_MIN {
            return;
        }
        STEP_FAILS.raise(&self.name, "");

        // The report is only for people, and the next failure tries again.
        let Ok(Stored { volume, .. }) = store::read(&self.ctx.client, &self.name).await else { return };
        let mut status = volume.status.clone();
        let own =
            status.copies.iter_mut().filter(|it| it.node == self.ctx.config.node_name && it.fate == Fate::Current);
        own.for_each(|own| own.report.message.clone_from(&message));
        if status != volume.status {
            let _ = store::write(&self.ctx.client, &volume, &status).await;
        }
    }

    /// Returns whether the gate has changed.
    pub fn set_gate(&self, gate: Gate) -> bool {
        let is_open = gate == Gate::Open;
        let has_changed = self.ctx.volumes.replicated.set(&self.name, Some(gate));
        if has_changed && is_open {
            self.pods.retry_claims();
        }
        has_changed
    }
}

impl Sight {
    fn situation(&self, advice: Advice) -> Situation {
        Situation { copy: self.resource.files.id, note: self.note, device: self.attached.map(|it| it.device), advice }
    }

    pub fn content(&self) -> Content {
        match self.attached.map(|it| it.device.disk) {
            Some(Disk::Outdated | Disk::Consistent | Disk::UpToDate) => Content::Whole,
            Some(Disk::Inconsistent) if self.is_untouched => Content::Whole,
            Some(Disk::Inconsistent) => Content::Partial,
            None if self.is_missing => Content::Missing,
            Some(Disk::Failed) | None => Content::Unknown,
        }
    }

    /// The steps are coarse, because each one is a write to the store.
    fn resync_percent(&self) -> Option<u8> {
        let Attached { device, figures, .. } = self.attached?;
        let done = figures.bytes.saturating_sub(figures.differing_bytes);
        let percent = u8::try_from((done * 100).checked_div(figures.bytes)?).ok()?;
        matches!(device.link, Link::Connected(_, Replication::Target)).then_some(percent / 5 * 5)
    }

    pub fn check_usable(&self) -> Result<(), StepError> {
        self.obstacle.clone().map_or(Ok(()), |why| Err(StepError::Refused(why)))
    }
}

impl<'a> Seated<'a> {
    fn find(volume: &'a ReplicatedVolume, sight: &Sight) -> Option<Self> {
        let record = volume.status.record.as_ref()?;
        let seat = record.seat_of(sight.resource.files.id)?;
        Some(Self { volume, record, seat, own: volume.status.at(seat)?, peer: volume.status.at(seat.other()) })
    }
}
