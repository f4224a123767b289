//! Looks at the destination before this server adds to it, and begins a new incarnation if the destination is ahead.

use std::path::PathBuf;
use std::sync::Weak;
use std::time::Duration;

use crate::journal::Distance;
use crate::ledger::{Ledger, Place};
use crate::lineage::{Header, Lineage};
use crate::name::{self, Name};
use crate::repositories::{self, Directory, Repositories};
use crate::s3::{Depth, S3, S3Error};
use crate::survey::{Observer, Survey};
use crate::{Backup, BackupError, files};
use skiff_base::error::ErrorChain;
use skiff_base::fs;
use skiff_base::rand::{self, SystemRand};
use skiff_base::service::Scope;
use skiff_client::identity::Identity;
use skiff_object::Revision;
use skiff_store::{Command, Outcome, Payload};

/// A destination that hangs must not keep a snapshot from this server's own disk.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(30);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
/// Each survey reads so many snapshots that are new to this process, the newest first.
const HEADERS_MAX: usize = 256;
/// The first block of most snapshots ends within the first of these sizes.
const HEADER_BYTES: [usize; 2] = [64 << 10, 1 << 20];

/// A place with snapshots.
#[derive(Clone, Copy)]
pub(crate) enum Shelf<'a> {
    Bucket(&'a S3),
    Directory(&'a Directory),
    Folder,
}

/// The result of looking at the destination.
#[derive(Default)]
pub(crate) struct Look {
    pub survey: Survey,
    /// The destination has nothing of this incarnation that the server lacks.
    pub is_level: bool,
}

impl Shelf<'_> {
    pub fn place(self) -> Place {
        match self {
            Self::Bucket(_) | Self::Directory(_) => Place::Destination,
            Self::Folder => Place::Folder,
        }
    }
}

impl Repositories {
    /// Call it before a volume is backed up. Returns the incarnation under which that may be done, or `None` if the
    /// cluster has no snapshots.
    pub async fn record_incarnation(&self) -> Result<Option<String>, BackupError> {
        let Some(snapshots) = self.snapshots.get().and_then(Weak::upgrade) else { return Ok(None) };
        snapshots.record_incarnation().await
    }

    /// Asks for a snapshot, because the destination has new data that only a snapshot leads to.
    pub fn ask_for_snapshot(&self) {
        if let Some(snapshots) = self.snapshots.get().and_then(Weak::upgrade) {
            snapshots.note(|journal| journal.owes_volume_change = true);
            snapshots.owed.notify_one();
        }
    }
}

impl Backup {
    /// The snapshots at the destination with changes that this cluster does not have, the newest first.
    pub fn diverged(&self) -> Vec<String> {
        self.diverged.lock().clone()
    }

    /// Returns `None` unless the destination answers, and has no snapshot with changes that this cluster lacks.
    pub(crate) async fn survey_unless_diverged(&self) -> Option<Survey> {
        let look = self.look(&mut *self.ledger().await).await?;
        (look.is_level && self.diverged.lock().is_empty()).then_some(look.survey)
    }

    async fn record_incarnation(&self) -> Result<Option<String>, BackupError> {
        let mut ledger = self.ledger().await;
        let look = self.look(&mut ledger).await;
        let Some(own) = self.lineage() else { return Ok(None) };

        // The volumes may have another destination than the snapshots, and need not share its outages.
        let was_recorded = own.incarnation == own.cluster || self.journal.lock().recorded == own.incarnation;
        let is_recorded = match look {
            // Its owner wants no snapshots, and no restore could take another incarnation for this one.
            Some(look) if look.survey.is_empty() && self.config.schedule.is_none() => own.incarnation == own.cluster,
            Some(look) => look.survey.records(&own),
            None => was_recorded,
        };
        if !is_recorded {
            match self.take_for_volumes(&mut ledger).await {
                Ok(()) => (),
                Err(error) if was_recorded => self.set_failure(Some(ErrorChain(&error).to_string())),
                Err(error) => return Err(error),
            }
        }
        Ok(self.lineage().map(|own| own.incarnation))
    }

    /// Returns `None` if the destination does not answer, or the server has no cluster yet.
    pub(crate) async fn look(&self, ledger: &mut Ledger) -> Option<Look> {
        let survey = self.survey(None).await?;

        // A server that lags behind its peers is no older image.
        let barrier = tokio::time::timeout(QUORUM_TIMEOUT, self.store.read_barrier()).await;
        if !matches!(barrier, Ok(Ok(()))) {
            return Some(Look { survey, is_level: false });
        }

        self.follow_incarnation(ledger).await;
        let mut is_level = true;
        if let Some(shared) = self.observe(ledger, |server| survey.split_at(server))? {
            is_level = self.begin_incarnation(shared).await;
            self.follow_incarnation(ledger).await;
        }

        let own = self.lineage()?;
        self.note(|journal| survey.witness(&own, self.store.id(), journal));
        let diverged = self.observe(ledger, |server| survey.diverged(server))?;
        *self.diverged.lock() = diverged.into_iter().map(|saved| saved.name.clone()).collect();
        Some(Look { survey, is_level })
    }

    /// Surveys `shelf`, or else the destination.
    pub(crate) async fn survey(&self, shelf: Option<Shelf<'_>>) -> Option<Survey> {
        let cluster = self.lineage()?.cluster;
        let reading = async {
            let shelf = if let Some(shelf) = shelf { shelf } else { self.destination().await? };
            self.headers(shelf).await
        };

        let why = match tokio::time::timeout(SURVEY_TIMEOUT, reading).await {
            Ok(Ok(headers)) => return Some(Survey::of(&cluster, headers)),
            Ok(Err(error)) => ErrorChain(&error).to_string(),
            Err(_) => format!("no answer within {SURVEY_TIMEOUT:?}"),
        };
        tracing::warn!(error = why, "cannot read the snapshots at the destination");
        None
    }

    /// Returns `None` while the server has no cluster.
    pub(crate) fn observe<T>(&self, ledger: &Ledger, conclude: impl FnOnce(Observer<'_>) -> T) -> Option<T> {
        let id = self.store.id();
        let members = self.store.members().borrow().clone();
        let mut others = [members.voters, members.learners, members.voters_outgoing, members.learners_next].concat();
        others.retain(|other| *other != id);

        let lineage = self.lineage()?;
        let distance = self.distance();
        Some(conclude(Observer {
            id,
            others: &others,
            lineage: &lineage,
            ledger,
            journal: &self.journal.lock(),
            distance,
        }))
    }

    pub(crate) fn distance(&self) -> Distance {
        let is_at_home = self.s3.is_none() && self.repositories.get().is_none() && self.has_private_folder();
        if is_at_home { Distance::AtHome } else { Distance::Away }
    }

    pub(crate) fn lineage(&self) -> Option<Lineage> {
        Lineage::of(&self.store.state())
    }

    /// Without a bucket or a directory of backups, the folder is the destination. It may be on another disk.
    pub(crate) async fn destination(&self) -> Result<Shelf<'_>, repositories::Error> {
        Ok(match &self.s3 {
            Some(s3) => Shelf::Bucket(s3),
            None => self.copies().await?.map_or(Shelf::Folder, Shelf::Directory),
        })
    }

    pub(crate) async fn list(&self, shelf: Shelf<'_>) -> Result<Vec<String>, repositories::Error> {
        let mut names: Vec<String> = match shelf {
            Shelf::Bucket(s3) => s3.list().await?.into_iter().map(|item| item.name).collect(),
            Shelf::Directory(directory) => {
                directory.list("", Depth::Children).await?.files.into_iter().map(|(name, _)| name).collect()
            }
            Shelf::Folder => files(&self.config.folder),
        };
        names.retain(|name| name::is_snapshot(name));
        Ok(names)
    }

    async fn headers(&self, shelf: Shelf<'_>) -> Result<Vec<(String, Option<Header>)>, repositories::Error> {
        let mut names = self.list(shelf).await?;
        names.sort_by_cached_key(|name| std::cmp::Reverse(Name::sequence_of(name)));

        // The map is filled as the files are read, so that a timeout on a slow link loses no progress.
        let mut known = self.headers[shelf.place() as usize].lock().await;
        known.retain(|name, _| names.contains(name));
        let new: Vec<&String> = names.iter().filter(|name| !known.contains_key(*name)).take(HEADERS_MAX).collect();
        for name in new {
            match self.header(shelf, name).await {
                Ok(header) => drop(known.insert(name.clone(), header)),
                Err(error) => tracing::warn!(name, error = %ErrorChain(&error), "cannot read a snapshot"),
            }
        }
        Ok(names.iter().map(|name| (name.clone(), known.get(name).cloned().flatten())).collect())
    }

    /// Returns `None` for a damaged snapshot.
    async fn header(&self, shelf: Shelf<'_>, name: &str) -> Result<Option<Header>, S3Error> {
        let s3 = match shelf {
            Shelf::Bucket(s3) => s3,
            Shelf::Directory(directory) => return Ok(read_header(directory.root.join(name)).await),
            Shelf::Folder => return Ok(read_header(self.config.folder.join(name)).await),
        };

        // The download reports a folder that is missing.
        let _ = fs::private_dir(&self.config.folder);
        let path = self.config.folder.join(format!("{:016x}.download", self.store.id()));
        let mut header = Ok(None);
        for bytes in HEADER_BYTES {
            if matches!(header, Ok(None)) {
                header = match s3.get_start(name, &path, bytes).await {
                    Ok(()) => Ok(read_header(path.clone()).await),
                    Err(error) => Err(error),
                };
            }
        }
        let _ = std::fs::remove_file(&path); // the next download overwrites it
        header
    }

    /// Ends this incarnation at the revision `shared`. Only the leader can, and it looks at the destination itself.
    async fn begin_incarnation(&self, shared: Revision) -> bool {
        let state = self.store.state();
        let Some(identity) = Identity::find(|key| state.get(key)) else { return false };
        let id = rand::uuid(&*SystemRand::shared());
        let record = identity.ended_at(shared).record_of_next(&id, self.now());
        let Some(payload) = Payload::find(record.to_string()) else { return false };

        let command = match state.get(&Identity::record_key()) {
            Some(old) => Command::update(Identity::record_key(), old.revision(), payload),
            None => Command::create(Identity::record_key(), payload),
        };
        let has_begun = matches!(self.store.propose(command).await, Ok(Outcome::Committed { .. }));
        tracing::warn!(
            new_incarnation = has_begun.then_some(id),
            "the destination is ahead of this server: its disk was put back from an older image, or a clone of it runs"
        );
        has_begun
    }
}

async fn read_header(path: PathBuf) -> Option<Header> {
    let keys = Scope::blocking(move || skiff_store::read_snapshot_keys(&path)).await.ok()?;
    Some(keys.and_then(|keys| Header::parse(&keys)).unwrap_or_default())
}
