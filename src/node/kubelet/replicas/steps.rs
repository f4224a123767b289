//! Takes the steps that the protocol has decided.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::Standing;
use super::keeper::{Keeper, Seated, Sight, StepError};
use super::store;
use crate::failover::remains;
use skiff_base::error::ErrorChain;
use skiff_base::rand::SystemRand;
use skiff_base::service::Scope;
use skiff_cri::paths::Paths;
use skiff_network::replication::Ends;
use skiff_replication::local::{Disk, Role};
use skiff_replication::record::{AttachmentId, LinkId};
use skiff_replication::step::Step;
use skiff_volume_api::replicated::{Content, Record, Seat, Stage, Status};
use skiff_volumes::drbd::{Attached, DrbdError, Resource, Route};
use skiff_volumes::replicated::{self, Gate};

/// After a failed step, the disk gets this long to recover, and the other node to take over.
const DISTRUST: Duration = Duration::from_secs(60);
/// The creation of a container may hang on the suspended volume.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
const KILL_PAUSE: Duration = Duration::from_millis(100);

impl Keeper {
    pub async fn take_step(&mut self, seated: Seated<'_>, sight: &Sight, step: Step) -> Result<(), StepError> {
        match step {
            Step::Commit(record) => self.commit(seated, sight, record).await,
            Step::Join { record, link, is_full } => {
                let ends = self.prepare_link(seated, sight).await?;
                if is_full {
                    run(sight, Resource::mark_all).await?;
                }
                self.commit(seated, sight, record).await?;
                run(sight, Resource::arm).await?;
                self.connect(seated, sight, link, ends).await
            }
            Step::Connect(link) => {
                let ends = self.prepare_link(seated, sight).await?;
                self.connect(seated, sight, link, ends).await
            }
            Step::Create(origin, note) => {
                sight.check_usable()?;
                let bytes = seated.volume.status.bytes;
                tracing::info!(volume = self.name, bytes, "creating a copy of a replicated volume");
                Ok(run(sight, move |resource| resource.create(origin, note, bytes)).await?)
            }
            local => self.take_local_step(sight, local).await,
        }
    }

    /// Takes a step that needs nothing of the record.
    pub async fn take_local_step(&mut self, sight: &Sight, step: Step) -> Result<(), StepError> {
        tracing::debug!(volume = self.name, ?step, "taking a step of a replicated volume");
        let of_disk = match step {
            Step::WriteNote(note) => {
                self.noted = (self.ctx.clock.elapsed(), sight.attached.map_or(0, |it| it.figures.written_bytes));
                run(sight, move |resource| resource.files.write_note(note)).await
            }
            Step::Up(sealed) => {
                self.replicas.set_standing(&self.name, Some(Standing::Attached));
                let attachment = sealed.unwrap_or_else(|| AttachmentId(SystemRand::shared().next_u64()));
                run(sight, move |resource| resource.up(attachment)).await
            }
            Step::MarkIncomplete => {
                self.take_down(sight).await?;
                run(sight, |resource| {
                    resource.files.note_untouched();
                    resource.mark_incomplete()
                })
                .await
            }
            Step::Down => return self.take_down(sight).await,
            Step::Disconnect => {
                self.link.note_disconnect(self.ctx.clock.elapsed());
                return Ok(run(sight, Resource::disconnect).await?);
            }
            Step::Disarm => return Ok(run(sight, Resource::disarm).await?),
            Step::Promote => return Ok(run(sight, Resource::promote).await?),
            Step::Demote => return Ok(run(sight, Resource::demote).await?),
            Step::Resume => return Ok(run(sight, Resource::resume).await?),
            Step::Rest(_) => return Ok(()),
            Step::Commit(_) | Step::Join { .. } | Step::Connect(_) | Step::Create(..) => {
                return Err(StepError::Refused("this step needs a record".into()));
            }
        };

        if let Err(error) = &of_disk {
            let why = ErrorChain(error).to_string();
            tracing::warn!(
                volume = self.name,
                why,
                "the disk of a copy has failed, so the copy counts as lost for now"
            );
            self.distrust = Some((self.ctx.clock.elapsed() + DISTRUST, why));
        }
        Ok(of_disk?)
    }

    async fn commit(&self, seated: Seated<'_>, sight: &Sight, record: Record) -> Result<(), StepError> {
        let is_news = (record.stage, record.owner.id) != (seated.record.stage, seated.record.owner.id);
        let mut status = Status { record: Some(record), ..seated.volume.status.clone() };
        status.unpaired_time = (!status.is_paired()).then(|| status.unpaired_time.unwrap_or_else(|| self.ctx.now()));
        self.note_differences(sight, &mut status);
        store::write(&self.ctx.client, seated.volume, &status).await?;

        if let Some((stage, owner)) = status.stage().zip(status.at(Seat::Owner)).filter(|_| is_news) {
            tracing::info!(volume = self.name, ?stage, owner = owner.node, "a replicated volume has entered a stage");
        }
        Ok(())
    }

    /// Returns the ends of the link once only they can use its port, and the copy has the size that the peer's may have.
    async fn prepare_link(&self, seated: Seated<'_>, sight: &Sight) -> Result<Ends, StepError> {
        let ends = self.admit_peer(seated).await?;
        let ends = ends.ok_or_else(|| StepError::Refused("the two nodes have no addresses of one family".into()))?;

        let bytes = seated.volume.status.bytes;
        run(sight, move |resource| {
            resource.files.extend(bytes)?;
            resource.offer_space()?;
            resource.files.forget_untouched()
        })
        .await?;
        Ok(ends)
    }

    pub async fn admit_peer(&self, seated: Seated<'_>) -> Result<Option<Ends>, StepError> {
        let links = &self.replicas.links;
        let snap = self.ctx.cache.snapshot();
        let ends = seated.peer.and_then(|peer| links.ends(&snap, &peer.node, seated.volume.status.port));
        // Without the peer's Node, the rules stay for the link that may still exist.
        if ends.is_some() {
            links.admit(&self.name, ends).await?;
        }
        Ok(ends)
    }

    async fn connect(&mut self, seated: Seated<'_>, sight: &Sight, link: LinkId, ends: Ends) -> Result<(), StepError> {
        let route = Route { own: ends.own, peer: ends.peer, key: seated.volume.status.key.clone() };
        run(sight, move |resource| resource.connect(link, &route)).await?;
        self.link.note_connect(link);
        Ok(())
    }

    /// Removes the resource, if there is one. The pods of a primary are killed first, and then wait for the volume (rule 7).
    pub async fn take_down(&mut self, sight: &Sight) -> Result<(), StepError> {
        let Some(attached) = sight.attached else {
            self.replicas.set_standing(&self.name, Some(Standing::Detached));
            return Ok(());
        };
        self.set_gate(Gate::Revoked);
        self.replicas.set_standing(&self.name, Some(Standing::Attached));
        self.link.note_disconnect(self.ctx.clock.elapsed());

        let mut uids = BTreeSet::new();
        if attached.device.role == Role::Primary {
            let (name, paths) = (self.name.clone(), self.ctx.paths.clone());
            let users =
                move || replicated::users(&paths, &name).map_err(|source| DrbdError::Io { path: paths.pods(), source });
            uids = Scope::blocking(users).await?;
        }
        if !uids.is_empty() {
            tracing::warn!(
                volume = self.name,
                pods = uids.len(),
                "killing the pods of a volume that this node may no longer write"
            );
        }
        let paused = self.pods.pause_only(&uids);
        let _ = tokio::time::timeout(IDLE_TIMEOUT, join_all(paused.iter().map(|pod| pod.until_idle()))).await;

        let (name, paths, killed) = (self.name.clone(), self.ctx.paths.clone(), uids.clone());
        let result = run(sight, move |resource| kill_and_remove(resource, &paths, &name, &attached, &killed)).await;

        // Even after a failure, the gate keeps them from the volume.
        paused.iter().for_each(|pod| pod.forget_volumes());
        self.pods.resume_only(&uids);
        result?;

        self.replicas.set_standing(&self.name, Some(Standing::Detached));
        self.set_gate(Gate::Shut("this node does not own it".into()));
        Ok(())
    }

    /// Makes DRBD accept the copy that a person has chosen. Returns whether that was due.
    pub async fn mend_choice(&mut self, seated: Seated<'_>, sight: &Sight) -> Result<bool, StepError> {
        let is_chosen = seated.volume.status.chosen == Some(seated.own.id)
            && (seated.record.stage, seated.seat) == (Stage::Alone, Seat::Owner);
        let is_refused = sight.attached.is_some_and(|it| it.device.disk < Disk::Consistent);
        if !is_chosen || !is_refused || sight.content() != Content::Whole {
            return Ok(false);
        }

        self.take_down(sight).await?;
        run(sight, Resource::mark_complete).await?;
        Ok(true)
    }
}

/// Runs a command on a thread, which keeps the resource locked even if skiff stops meanwhile.
pub async fn run(
    sight: &Sight,
    command: impl FnOnce(&Resource) -> Result<(), DrbdError> + Send + 'static,
) -> Result<(), DrbdError> {
    let resource = sight.resource.clone();
    Scope::blocking(move || command(&resource)).await
}

/// Rule 7. `uids` are the pods that have the volume `name`. Blocks.
pub fn kill_and_remove(
    resource: &Resource,
    paths: &Paths,
    name: &str,
    attached: &Attached,
    uids: &BTreeSet<String>,
) -> Result<(), DrbdError> {
    let are_ended = uids.is_empty() || remains::kill(uids);
    resource.down(|| {
        if !are_ended {
            kill_until_ended(uids)?;
        }
        replicated::abandon(paths, name, attached, uids)
    })
}

fn kill_until_ended(uids: &BTreeSet<String>) -> io::Result<()> {
    let deadline = Instant::now() + KILL_TIMEOUT;
    while !remains::kill(uids) {
        if Instant::now() > deadline {
            return Err(io::Error::other("the processes of a killed pod do not end"));
        }
        std::thread::sleep(KILL_PAUSE);
    }
    Ok(())
}
