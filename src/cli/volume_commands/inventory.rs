//! The local volumes and backups of a cluster, as far as the user may see them.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context, Result, ensure};
use futures_util::StreamExt;
use serde::Serialize;

use super::api::{self, Api, Detail};
use super::copies::Copies;
use skiff_client::volumes::local::{is_provisioned, named_node, path_of};
use skiff_client::volumes::{Claim, Volume};
use skiff_config::volume::Named;
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skiff_object::{ObjectRef, Reason, Timestamp};
use skiff_volume_api::backups::{BackupPhase, BackupState, BackupStatus, VOLUME_BACKUP, VolumeBackup};
use skiff_volume_api::coverage::{Exclusion, is_ephemeral, is_local};
use skiff_volume_api::newest::{FOREIGN, Flaw, Provenance, Rank};
use skiff_volume_api::replicated::{ReplicatedVolume, name_in};

pub const PARALLEL_NODES_MAX: usize = 16;

#[derive(Default)]
pub struct Inventory {
    pub volumes: Vec<LocalVolume>,
    /// The bound claims, local or not, that get no scheduled backups.
    pub excluded: Vec<Excluded>,
    pub unanswered_nodes: Vec<Unanswered>,
    /// All PersistentVolumes; `None` if the user may not list them.
    pub objects: Option<Vec<Volume>>,
    pub copies: Copies,
}

/// A bound claim of the local provisioner.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LocalVolume {
    pub namespace: String,
    pub claim: String,
    pub volume: String,
    /// Empty on a file system that all nodes share, or if it is unknown.
    pub node: String,
    /// The other node of a replicated volume.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub standby_node: String,
    pub path: String,
    pub size_bytes: u64,
    pub used_bytes: Option<u64>,
    /// Its node has said that the directory does not exist.
    pub missing: bool,
    pub last_backup_time: Option<Timestamp>,
    #[serde(skip)]
    pub is_ephemeral: bool,
}

pub struct Excluded {
    pub claim: Named,
    pub why: Exclusion,
}

#[derive(Debug, Serialize)]
pub struct Unanswered {
    pub node: String,
    pub error: String,
}

pub struct Backup {
    pub namespace: String,
    pub name: String,
    pub claim: String,
    pub status: BackupStatus,
    pub provenance: Provenance,
    pub is_foreign: bool,
    pub is_being_forgotten: bool,
}

impl Inventory {
    /// An empty namespace selects all.
    pub async fn read(api: &Api, namespace: &str) -> Result<Self> {
        let claims = api.list(&PERSISTENT_VOLUME_CLAIM, namespace).await.context("cannot list the claims")?;
        let objects: Option<Vec<Volume>> = match api.list(&PERSISTENT_VOLUME, "").await {
            Ok(all) => Some(all.iter().filter_map(Volume::new).collect()),
            Err(status) if status.is(Reason::Forbidden) => None,
            Err(status) => return Err(status).context("cannot list the volumes"),
        };

        let claims: Vec<Claim> = claims.iter().filter_map(Claim::new).filter(Claim::is_bound).collect();
        let by_claim: HashMap<&str, &Volume> = objects.iter().flatten().map(|it| (it.claim_uid(), it)).collect();
        let mut volumes: Vec<LocalVolume> = if objects.is_some() {
            claims.iter().filter_map(|claim| LocalVolume::of(claim, by_claim.get(claim.uid())?)).collect()
        } else {
            let backups = backups(api, namespace).await?;
            claims.iter().filter_map(|claim| LocalVolume::of_tenant(claim, &backups)).collect()
        };

        let copies = Copies::read(api).await?;
        for volume in &mut volumes {
            if let Some(replicated) = name_in(volume.path.as_ref()).and_then(|name| copies.find(name)) {
                volume.node.clone_from(&replicated.status.owner_node);
                volume.standby_node.clone_from(&replicated.status.standby_node);
            }
        }

        let excluded = claims.iter().filter_map(|claim| {
            let why = Exclusion::of(claim, by_claim.get(claim.uid()).copied())?;
            Some(Excluded { claim: Named { namespace: claim.namespace().into(), name: claim.name().into() }, why })
        });
        let excluded = excluded.collect();
        Ok(Self { volumes, excluded, objects, copies, unanswered_nodes: Vec::new() })
    }

    pub(crate) fn replicated(&self, volume: &LocalVolume) -> Option<&ReplicatedVolume> {
        self.copies.find(name_in(volume.path.as_ref())?)
    }

    /// `None` if backups cover the claim.
    pub(crate) fn exclusion(&self, claim: &Named) -> Option<Exclusion> {
        self.excluded.iter().find(|excluded| excluded.claim == *claim).map(|excluded| excluded.why)
    }

    pub(crate) fn require_volumes(&self) -> Result<()> {
        ensure!(self.objects.is_some(), "this needs the permission to list PersistentVolumes");
        Ok(())
    }

    pub fn on<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a LocalVolume> {
        self.volumes.iter().filter(move |volume| volume.node == node)
    }

    /// Asks the nodes about the directories of their volumes.
    pub(crate) async fn inspect(&mut self, api: &Api, detail: Detail) {
        let mut paths = BTreeMap::<String, Vec<String>>::new();
        for volume in self.volumes.iter().filter(|volume| !volume.node.is_empty()) {
            paths.entry(volume.node.clone()).or_default().push(volume.path.clone());
            if !volume.standby_node.is_empty() {
                paths.entry(volume.standby_node.clone()).or_default();
            }
        }

        let asking = paths.iter().map(|(node, paths)| async move { (node, api.inspect(node, paths, detail).await) });
        let mut answers = futures_util::stream::iter(asking).buffered(PARALLEL_NODES_MAX);
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Ok(states) => {
                    for (volume, state) in self.volumes.iter_mut().filter(|volume| volume.node == *node).zip(states) {
                        volume.missing = !state.exists;
                        volume.used_bytes = state.used_bytes;
                    }
                }
                Err(error) => {
                    self.unanswered_nodes.push(Unanswered { node: node.clone(), error: format!("{error:#}") })
                }
            }
        }
    }
}

impl LocalVolume {
    pub fn named(&self) -> Named {
        Named { namespace: self.namespace.clone(), name: self.claim.clone() }
    }

    fn of(claim: &Claim, volume: &Volume) -> Option<Self> {
        let path = path_of(volume).filter(|_| is_provisioned(volume))?;
        Some(Self {
            node: named_node(volume).unwrap_or_default(),
            path,
            size_bytes: volume.bytes().unsigned_abs(),
            last_backup_time: BackupState::of(volume.meta()).and_then(|state| state.last_backup_time),
            ..Self::of_claim(claim)
        })
    }

    fn of_tenant(claim: &Claim, backups: &[Backup]) -> Option<Self> {
        let now = api::now();
        let own = backups.iter().filter(|backup| backup.is_usable_by(claim) && !backup.is_foreign);
        let last_backup_time = own.max_by_key(|backup| backup.rank(now)).and_then(|backup| backup.status.start_time);
        is_local(claim).then(|| Self { last_backup_time, ..Self::of_claim(claim) })
    }

    fn of_claim(claim: &Claim) -> Self {
        Self {
            namespace: claim.namespace().into(),
            claim: claim.name().into(),
            volume: claim.spec.volume_name.clone(),
            size_bytes: claim.requested_bytes().unsigned_abs(),
            is_ephemeral: is_ephemeral(claim),
            ..Self::default()
        }
    }
}

impl Backup {
    pub fn read(object: &ObjectRef) -> Option<Self> {
        let VolumeBackup { spec, status } = VolumeBackup::read(object).ok()?;
        let key = object.key();
        Some(Self {
            namespace: key.namespace().into(),
            name: key.name().into(),
            claim: spec.claim_name,
            status,
            provenance: Provenance::of(object).unwrap_or_default(),
            is_foreign: object.meta().label(FOREIGN).is_some(),
            is_being_forgotten: spec.forget,
        })
    }

    pub(crate) fn rank(&self, now: Timestamp) -> Rank {
        self.provenance.rank(self.status.start_time.unwrap_or(Timestamp::UNIX_EPOCH), now)
    }

    pub(crate) fn is_usable_by(&self, claim: &Claim) -> bool {
        self.is_kept_for(claim) && self.status.phase == BackupPhase::Completed
    }

    /// Compares the UID, since an earlier claim of the same name has another repository.
    pub(crate) fn is_kept_for(&self, claim: &Claim) -> bool {
        self.status.repository.as_ref().is_some_and(|id| id.claim_uid() == claim.uid()) && !self.is_being_forgotten
    }

    /// Returns the flaw that its object shows. Only the leader can tell whether restic reads its snapshot.
    pub(crate) fn flaw(&self) -> Option<Flaw> {
        match self.status.phase {
            BackupPhase::Completed => self.status.consistency.is_none().then_some(Flaw::Altered),
            _ => (!self.status.snapshot_id.is_empty()).then_some(Flaw::Missing),
        }
    }
}

pub async fn backups(api: &Api, namespace: &str) -> Result<Vec<Backup>> {
    let objects = api.list(&VOLUME_BACKUP, namespace).await.context("cannot list the backups")?;
    Ok(objects.iter().filter_map(Backup::read).collect())
}
