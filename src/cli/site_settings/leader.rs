//! How a change reaches the store: the leader applies it to the record, and refuses it unless the result can work.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{CHANGE_PATH, SettingsServer, duties, mistakes};
use skiff_backup::repositories::Destination;
use skiff_cluster::cluster::{Feature, failover_obstacle};
use skiff_cluster::sealed_record::settings_key;
use skiff_config::shared::record::{Change, PLACE, Record};
use skiff_config::shared::{Definition, Machine, Shared, Values};
use skiff_object::{ObjectRef, Reason, Revision, Status, TreePath};
use skiff_store::{KeyRange, Role};
use skiff_volume_api::backups::VOLUME_BACKUP;

/// All settings together, with the content of their files. Their encrypted form has to fit into one object.
const RECORD_BYTES_MAX: usize = 1 << 20;
/// A share or a bucket that is slower counts as away.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// The leader's answer to a change.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Changed {
    revision: u64,
    pub warnings: Vec<String>,
}

impl SettingsServer {
    /// Has the leader make a change, and returns when this server's state has it.
    ///
    /// Fails with [`Reason::Invalid`] if repeating the change would not help.
    pub(crate) async fn submit(&self, change: &Change) -> Result<Changed, Status> {
        let role = *self.store.role().borrow();
        let changed = match role {
            Role::Leader { .. } => self.make(change).await?,
            Role::Follower { leader: Some(leader), .. } if leader != self.store.id() => {
                let body = serde_json::to_vec(change).map_err(Status::internal)?;
                let answer = self.peers.post(leader, CHANGE_PATH, body.into()).await.map_err(|it| it.status)?;
                serde_json::from_slice(&answer).map_err(Status::internal)?
            }
            Role::Follower { .. } => return Err(unavailable("no server is the leader")),
        };

        let reached = timeout(CATCH_UP_TIMEOUT, self.store.reached(Revision(changed.revision))).await;
        reached.map_err(|_| unavailable("the change is stored, but this server lags"))?.map_err(unavailable)?;
        Ok(changed)
    }

    /// This works only on the leader.
    pub(crate) async fn make(&self, change: &Change) -> Result<Changed, Status> {
        let _changing = self.changing.lock().await;
        self.store.read_barrier().await.map_err(unavailable)?;
        let stored = self.store.state().get(&settings_key()).cloned();
        let record = self.sealed.open(stored.clone()).await.map_err(|error| Status::internal(format!("{error:#}")))?;

        let next = self.after(&record, change);
        self.refuse_during_backup(&record, &next, change)?;
        let warnings = self.check(&record, &next, change).await?;
        if next != record {
            self.sealed.replace(stored.as_ref(), &next).await?;
            log(&record, &next);
        }
        Ok(Changed { revision: self.store.state().revision().0, warnings })
    }

    pub(crate) fn require_all_upgraded(&self) -> Result<(), Status> {
        Ok(Feature::SETTINGS.check(&self.store, self.peers.directory())?)
    }

    /// Returns warnings for the user.
    async fn check(&self, record: &Record, next: &Record, change: &Change) -> Result<Vec<String>, Status> {
        if next.values() == record.values() {
            return Ok(Vec::new());
        }
        if serde_json::to_vec(next).map_err(Status::internal)?.len() > RECORD_BYTES_MAX {
            return Err(invalid("the settings, with the content of their files, must not exceed 1 MiB together"));
        }

        // Other nodes read `registries.yaml`, even if this one does not.
        let machine = Machine { runs_containerd: true, own_tls_files: Vec::new(), ..self.machine.clone() };
        let mut known = Vec::new();
        let mut warnings = Vec::new();
        let before = Shared::read(record.values(), &machine, &mut known).ok();
        let after = Shared::read(next.values(), &machine, &mut warnings).and_then(Shared::checked);
        let after = after.map_err(|error| invalid(format!("{error:#}")))?;
        warnings.retain(|warning| !known.contains(warning));

        match change {
            // Nobody would see the warning again.
            Change::Command { .. } if !warnings.is_empty() => Err(invalid(warnings.join("; "))),
            Change::Command { .. } => self.check_command(before.as_ref(), &after).await,
            // A server has checked its own files at its start, and its share may be mounted later.
            Change::Start(_) => Ok(Vec::new()),
        }
    }

    async fn check_command(&self, before: Option<&Shared>, after: &Shared) -> Result<Vec<String>, Status> {
        let known = before.map(|before| self.fitness.obstacles(before)).unwrap_or_default();
        if let Some(why) = self.fitness.obstacles(after).into_iter().find(|why| !known.contains(why)) {
            return Err(invalid(why));
        }

        let unset = Values::default();
        let old = before.map_or(&unset, |before| &before.values);
        let changes = |is_meant: &dyn Fn(&str) -> bool| old.filtered(is_meant) != after.values.filtered(is_meant);
        if let Some(why) = mistakes::find(after, &changes, &self.store.state(), self.now()) {
            return Err(invalid(why));
        }
        if let Some(why) = duties::of_hook(after).filter(|_| changes(&|name| name == "acme-dns-hook")) {
            return Err(invalid(format!("on server {}, {why}", self.machine.name)));
        }

        let mut warnings = Vec::new();
        if changes(&|name| name == "private-registry") {
            let unread = after.images.registries.files_without_copy();
            warnings.extend(unread.map(|path| format!("{path} could not be read, so every node has to have it")));
        }
        if changes(&|name| name.starts_with("s3")) {
            warnings.extend(self.check_bucket(after).await?);
        }
        if changes(&|name| name == "volume-backups") && !self.is_drill {
            self.prepare_directory(after).await?;
        }
        if after.failover && changes(&|name| name == "failover") {
            let obstacle = failover_obstacle(&self.store, self.peers.directory());
            warnings.extend(obstacle.map(|why| format!("fail-over has no effect yet: {why}")));
        }
        Ok(warnings)
    }

    /// The backup would have one half of its files at each destination.
    pub(crate) fn refuse_during_backup(&self, record: &Record, next: &Record, change: &Change) -> Result<(), Status> {
        let [old, new] = [record, next].map(|record| record.values().filtered(|name| PLACE.contains(&name)));
        // A restored state may list a backup that has ended with the lost site.
        let is_restored = matches!(change, Change::Start(start) if !start.restored.0.is_empty());
        if old == new || old.get("volume-backups").is_empty() || is_restored {
            return Ok(());
        }

        let state = self.store.state();
        let all = KeyRange::resource(&VOLUME_BACKUP.resource());
        let is_running = |backup: &&ObjectRef| backup.tree().text("status.phase") == "Running";
        let Some(running) = state.range(&all).find(is_running) else { return Ok(()) };

        let namespace = running.key().namespace();
        let name = running.key().name();
        let why = format!(
            "the destination cannot change while a backup is running: wait for it, or cancel it with \
             `kubectl delete volumebackup -n {namespace} {name}`"
        );
        Err(Status::new(Reason::Conflict, why))
    }

    /// With that, the other servers can use the directory as soon as they hear of it.
    async fn prepare_directory(&self, shared: &Shared) -> Result<(), Status> {
        let Some(Destination::Directory(path)) = shared.volume_backups.as_ref().map(|it| &it.destination) else {
            return Ok(());
        };
        let probed = timeout(PROBE_TIMEOUT, skiff_backup::repositories::prepare_new_directory(path)).await;
        let why = match probed {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => skiff_base::error::ErrorChain(&error).to_string(),
            Err(_) => format!("{} does not answer", path.display()),
        };
        Err(invalid(format!("cannot use --volume-backups on server {}: {why}", self.machine.name)))
    }

    /// Only the bucket's own refusal proves a mistake. An uplink may be away for now.
    async fn check_bucket(&self, shared: &Shared) -> Result<Option<String>, Status> {
        let Some(bucket) = shared.backup.s3.as_ref().filter(|_| !self.is_drill) else { return Ok(None) };
        match timeout(PROBE_TIMEOUT, duties::list(bucket, self.clock.clone())).await {
            Ok(Ok(())) => Ok(None),
            Ok(Err(error)) if error.is_permanent() => Err(invalid(error)),
            Ok(Err(error)) => Ok(Some(format!("the bucket could not be tried: {error}"))),
            Err(_) => Ok(Some("the bucket could not be tried, because it does not answer".into())),
        }
    }
}

/// The log has each change, also where no audit log is configured.
fn log(record: &Record, next: &Record) {
    let old = record.values();
    let new = next.values();
    for (name, entry) in next.entries.iter().filter(|(name, _)| old.get(name) != new.get(name)) {
        let value = Definition::named(name).map(|definition| definition.show(&entry.values)).unwrap_or_default();
        tracing::info!(name, value, by = super::listing::origin(name, next), "changed a setting of the cluster");
    }
}

fn invalid(why: impl std::fmt::Display) -> Status {
    Status::new(Reason::Invalid, why.to_string())
}

fn unavailable(why: impl std::fmt::Display) -> Status {
    Status::new(Reason::ServiceUnavailable, why.to_string())
}
