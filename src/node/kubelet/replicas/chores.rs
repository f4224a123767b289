//! What a node does for a volume while the protocol rests: mounting it, growing it, and comparing its copies.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};

use super::keeper::{DAMAGED, Keeper, Seated, Sight, StepError};
use super::steps::run;
use super::store;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_replication::local::{Link, Replication};
use skiff_replication::record::{AttachmentId, LinkId};
use skiff_volume_api::replicated::{Condition, Stage, Status};
use skiff_volumes::drbd::filesystem::{self, History};
use skiff_volumes::drbd::{Attached, Resource};
use skiff_volumes::replicated::Gate;

const COMPARISON_PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);
/// A backup may have the volume open, and a full disk may get room.
const RETRY: Duration = Duration::from_secs(3);
/// The address of a node may have changed, and in `Meeting` no step of the protocol ends a link that never comes up.
const MEETING_RETRY: Duration = Duration::from_secs(60);

/// Work on the volume's file system. It goes on beside the protocol, because it hangs while the device is suspended.
pub(super) struct Chore {
    work: Shared<BoxFuture<'static, Result<(), String>>>,
    /// If the chore succeeds, the file system of this attachment has this size.
    grows_to: Option<(AttachmentId, u64)>,
}

#[derive(Default)]
pub(super) struct Upkeep {
    /// The last chore has failed at this time.
    chore_failure: Option<(Duration, String)>,
    grown: Option<(AttachmentId, u64)>,
    /// The last attempt to set space aside was for this size and at this time, and has had this result.
    reservation: Option<(u64, Duration, Result<(), String>)>,
    /// This process has begun a comparison over this link.
    comparison: Option<LinkId>,
    met_at: Duration,
}

impl Chore {
    /// Returns when a chore has ended, and never without one. Cancel-safe.
    pub async fn until_done(chore: Option<&Self>) {
        match chore {
            Some(chore) => drop(chore.work.clone().await),
            None => std::future::pending().await,
        }
    }
}

impl Upkeep {
    pub fn failure(&self) -> Option<String> {
        let of_reservation = self.reservation.as_ref().and_then(|(.., result)| result.clone().err());
        self.chore_failure.as_ref().map(|(_, why)| why.clone()).or(of_reservation)
    }

    pub fn reserved_bytes(&self) -> u64 {
        self.reservation.as_ref().filter(|(.., result)| result.is_ok()).map_or(0, |(bytes, ..)| *bytes)
    }
}

impl Keeper {
    /// Takes the result of a chore that has ended.
    pub fn collect_chore(&mut self) {
        let Some(result) = self.chore.as_ref().and_then(|chore| chore.work.clone().now_or_never()) else { return };
        let grows_to = self.chore.take().and_then(|chore| chore.grows_to);
        match result {
            Err(why) => {
                if self.upkeep.failure().as_ref() != Some(&why) {
                    tracing::warn!(
                        volume = self.name,
                        why,
                        "cannot use the file system of a replicated volume; retrying"
                    );
                }
                self.upkeep.chore_failure = Some((self.ctx.clock.elapsed(), why));
            }
            Ok(()) => {
                self.upkeep.chore_failure = None;
                self.upkeep.grown = grows_to;
            }
        }
    }

    /// Does what is due in this `condition`. Returns whether the next round should follow at once.
    pub async fn keep_up(
        &mut self,
        seated: Seated<'_>,
        sight: &Sight,
        condition: Condition,
        is_offered: bool,
    ) -> Result<bool, StepError> {
        self.set_gate_for(seated, sight, condition, is_offered);
        let Some(attached) = sight.attached else { return Ok(false) };
        if condition != Condition::Serving {
            self.upkeep.chore_failure = None;
        } else if is_offered || self.is_machine_leaving() || sight.has_errors {
            self.begin_unmount(sight);
        } else if !sight.is_mounted {
            self.begin_mount(seated, attached)?;
        }

        // After a restart of skiff, this brings back the rules for a link that has stayed.
        if attached.device.link != Link::StandAlone {
            self.admit_peer(seated).await?;
        }
        if self.renew_meeting(seated, sight).await? || self.grow_copy(seated, sight, attached).await? {
            return Ok(true);
        }
        if condition != Condition::Serving || !sight.is_mounted || is_offered || sight.has_errors {
            return Ok(false);
        }

        let mut status = seated.volume.status.clone();
        self.grow_filesystem(sight, attached, &mut status).await?;
        self.compare(sight, attached, &mut status).await?;
        let is_news = status != seated.volume.status;
        if is_news {
            store::write(&self.ctx.client, seated.volume, &status).await?;
        }
        Ok(is_news)
    }

    fn set_gate_for(&self, seated: Seated<'_>, sight: &Sight, condition: Condition, is_offered: bool) {
        let why = match condition {
            Condition::Serving if is_offered => return,
            Condition::Serving if self.is_machine_leaving() => "the machine is shutting down".into(),
            Condition::Serving if sight.has_errors => DAMAGED.into(),
            // The chore may be an unmount from a handover that was called off.
            Condition::Serving if sight.is_mounted && self.chore.as_ref().is_none_or(|it| it.grows_to.is_some()) => {
                self.set_gate(Gate::Open);
                return;
            }
            Condition::Serving => self.upkeep.failure().unwrap_or("it is being mounted".into()),
            Condition::Waiting if seated.record.stage != Stage::Meeting => {
                format!("node {} owns it", seated.peer.map_or("", |peer| &peer.node))
            }
            Condition::Offline => "this node's copy is leaving".into(),
            Condition::Waiting | Condition::Lost | Condition::Estranged | Condition::Split | Condition::Replaced => {
                "no copy here is known to be current: see `skiff status`".into()
            }
        };
        self.set_gate(Gate::Shut(why));
    }

    fn begin_mount(&mut self, seated: Seated<'_>, attached: Attached) -> Result<(), StepError> {
        let history = if seated.volume.status.filesystem_bytes == 0 { History::New } else { History::Formatted };
        let device = attached.path()?;
        self.begin(None, move |name| filesystem::mount(name, &device, history));
        Ok(())
    }

    /// The gate must be shut.
    pub fn begin_unmount(&mut self, sight: &Sight) {
        let Some(device) = sight.attached.and_then(|it| it.path().ok()) else { return };
        if sight.is_mounted && !sight.has_users {
            let pods = self.ctx.paths.pods();
            self.begin(None, move |name| filesystem::unmount(name, &device, &pods));
        }
    }

    fn begin<E: std::error::Error + 'static>(
        &mut self,
        grows_to: Option<(AttachmentId, u64)>,
        work: impl FnOnce(&str) -> Result<(), E> + Send + 'static,
    ) {
        let has_just_failed =
            self.upkeep.chore_failure.as_ref().is_some_and(|(at, _)| self.ctx.clock.elapsed() < *at + RETRY);
        if self.chore.is_none() && !has_just_failed {
            let name = self.name.clone();
            let work = Scope::blocking(move || work(&name).map_err(|error| error.to_string()));
            self.chore = Some(Chore { work: work.boxed().shared(), grows_to });
        }
    }

    async fn renew_meeting(&mut self, seated: Seated<'_>, sight: &Sight) -> Result<bool, StepError> {
        let now = self.ctx.clock.elapsed();
        if seated.record.stage != Stage::Meeting
            || !self.link.is_overdue(now)
            || now < self.upkeep.met_at + MEETING_RETRY
        {
            return Ok(false);
        }
        self.upkeep.met_at = now;
        self.link.note_disconnect(now);
        run(sight, Resource::disconnect).await?;
        Ok(true)
    }

    /// Sets space aside for the wanted size, and extends the copy when the leader has seen that both nodes have done so.
    async fn grow_copy(&mut self, seated: Seated<'_>, sight: &Sight, attached: Attached) -> Result<bool, StepError> {
        let now = self.ctx.clock.elapsed();
        let wanted = seated.volume.spec.bytes.max(sight.file_bytes);
        let is_due = match &self.upkeep.reservation {
            Some((bytes, at, result)) => *bytes != wanted || (result.is_err() && now >= *at + RETRY),
            None => wanted > sight.file_bytes,
        };
        if is_due {
            let files = sight.resource.files.clone();
            let result = Scope::blocking(move || files.reserve(wanted)).await;
            let result = result.map_err(|error| format!("cannot grow the volume: {}", ErrorChain(&error)));
            self.upkeep.reservation = Some((wanted, now, result));
        }

        let agreed = seated.volume.status.bytes;
        if agreed.max(sight.file_bytes) > attached.figures.bytes {
            run(sight, move |resource| resource.files.extend(agreed).and_then(|()| resource.offer_space())).await?;
        }
        Ok(agreed > sight.file_bytes)
    }

    async fn grow_filesystem(
        &mut self,
        sight: &Sight,
        attached: Attached,
        status: &mut Status,
    ) -> Result<(), StepError> {
        let size = (attached.device.attachment, attached.figures.bytes);
        let is_in_sync = matches!(attached.device.link, Link::Connected(_, Replication::InSync));
        // This has no effect until the standby has extended its copy too.
        if sight.file_bytes > size.1 && is_in_sync && status.is_paired() && !attached.figures.is_comparing {
            run(sight, Resource::resize).await?;
        }

        // A chore that has outlived its attachment proves nothing, because its suspended writes were dropped.
        if self.upkeep.grown == Some(size) {
            status.filesystem_bytes = size.1;
        } else if status.filesystem_bytes < size.1 {
            let device = attached.path()?;
            self.begin(Some(size), move |name| filesystem::grow(name, &device));
        }
        Ok(())
    }

    /// The protocol sees differences as soon as DRBD has marked them, and has the standby get every block again.
    async fn compare(&mut self, sight: &Sight, attached: Attached, status: &mut Status) -> Result<(), StepError> {
        let now = self.ctx.now();
        let link = match attached.device.link {
            Link::Connected(link, Replication::InSync) if status.is_paired() => link,
            _ => {
                self.upkeep.comparison = None;
                return Ok(());
            }
        };

        // A time in the future is from a wrong clock.
        let is_due = status
            .comparison_time
            .is_none_or(|last| now.secs_since(last).unsigned_abs() >= COMPARISON_PERIOD.as_secs());
        if attached.figures.is_comparing {
            return Ok(());
        }
        if self.upkeep.comparison.take() == Some(link) {
            status.comparison_time = Some(now);
            status.had_differences = false;
        } else if is_due {
            tracing::info!(volume = self.name, "comparing the copies of a replicated volume");
            run(sight, Resource::compare).await?;
            self.upkeep.comparison = Some(link);
        }
        Ok(())
    }

    /// Notes in `status` that a comparison has found differences, before the protocol ends the link over them.
    pub fn note_differences(&self, sight: &Sight, status: &mut Status) {
        let Some(Attached { device, figures, .. }) = sight.attached else { return };
        if figures.is_comparing || self.upkeep.comparison.is_some() {
            let differs =
                matches!(device.link, Link::Connected(_, Replication::Degraded)) && figures.has_complete_disks;
            if differs {
                status.comparison_time = Some(self.ctx.now());
                status.had_differences = true;
            }
        }
    }
}
