//! A server's view of the settings: it follows the record in its store, and tells the leader what its own files have.
//!
//! Until the leader has answered, the server uses what the answer will be. So its files work without a quorum, and
//! under a leader of the previous release.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::timeout;

use super::{Current, NOT_APPLIED, drill, publish};
use skiff_base::backoff::Backoff;
use skiff_base::clock::ClockRef;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_cluster::cluster::PeerClient;
use skiff_cluster::sealed_record::{SealedRecord, sealed_text, settings_key, settings_resource};
use skiff_config::ServerConfig;
use skiff_config::shared::memory::Memory;
use skiff_config::shared::record::{Change, Origin, PLACE, Record, Start};
use skiff_config::shared::{Definition, Fitness, Machine, Shared, Values, fingerprint};
use skiff_object::{Reason, Timestamp};
use skiff_security::pki::Pki;
use skiff_store::{KeyRange, Store};

const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));

static REFUSED: Fault = Fault::error(
    "SettingsRefused",
    "the changes in this server's flags and files have no effect, because they do not fit the settings of the cluster",
    "Compare them with `skiff config`, correct one side, and restart this server.",
);

static WAITING: Fault = Fault::warning(
    "SettingsWait",
    "the changes in this server's flags and files have no effect yet",
    "They take effect within 30 s of the backup's end.",
);

static OVERRIDDEN: Fault = Fault::warning(
    "SettingOverridden",
    "the cluster has another value than this server's flags or files, which have no effect",
    "`skiff config` shows who has set it. Remove the setting from this server, or change it with `skiff config set`.",
);

static KEPT: Fault = Fault::warning(
    "SettingNotShared",
    "this server goes on with the value that it had before its upgrade, although the cluster has another",
    "Choose one for all servers with `skiff config set`. Backups at the other destination stay where they are.",
);

static RESTORED_PLACE: Fault = Fault::warning(
    "DestinationOfRestore",
    "snapshots and backups go to the place from which the cluster was restored, and not where they went before",
    "Choose the destination with `skiff config set`.",
);

pub struct Setup<'a> {
    pub config: &'a ServerConfig,
    pub store: Store,
    pub pki: &'a Pki,
    pub peers: PeerClient,
    pub clock: ClockRef,
    pub is_drill: bool,
    /// The data directory had a cluster before this start.
    pub has_run_before: bool,
}

pub struct SettingsServer {
    pub(crate) store: Store,
    pub(crate) peers: PeerClient,
    pub(crate) sealed: SealedRecord<Record>,
    pub(crate) machine: Machine,
    pub(crate) fitness: Fitness,
    pub(crate) clock: ClockRef,
    /// This lock is held from reading the record to storing its successor.
    pub(crate) changing: Mutex<()>,
    /// The record as this server has last read it.
    pub(crate) record: watch::Sender<Record>,
    pub(crate) is_drill: bool,
    given: Values,
    own: Mutex<Own>,
    is_announced: Notify,
    current: watch::Sender<Arc<Shared>>,
}

struct Own {
    memory: Memory,
    announcement: Announcement,
}

/// How far this server has got with telling the leader about its files.
#[derive(Clone, Copy, PartialEq)]
enum Announcement {
    Pending,
    Accepted,
    /// The next start tries again.
    Refused,
    /// A server in safe mode is often started by hand, without the flags of its service.
    Omitted,
}

impl SettingsServer {
    /// Returns when the settings of the local state are known.
    pub async fn start(scope: &Scope, setup: Setup<'_>) -> Result<Arc<Self>> {
        let Setup { config, store, pki, peers, clock, is_drill, has_run_before } = setup;
        let memory =
            config.memory.clone().unwrap_or_else(|| Memory { is_upgraded: has_run_before, ..Memory::default() });
        let announcement = if config.is_safe_mode { Announcement::Omitted } else { Announcement::Pending };
        let first = usable(&config.shared.values, &config.machine, is_drill)?;

        let server = Arc::new(Self {
            sealed: SealedRecord::new(settings_key(), store.clone(), pki)?,
            store,
            peers,
            machine: config.machine.clone(),
            fitness: Fitness::of(config),
            clock,
            changing: Mutex::default(),
            record: watch::Sender::default(),
            is_drill,
            given: config.own_values.clone(),
            own: Mutex::new(Own { memory, announcement }),
            is_announced: Notify::new(),
            current: watch::Sender::new(Arc::new(first)),
        });
        server.refresh().await;

        scope.supervise_with("cluster settings", (server.clone(), config.memory.clone()), |(server, saved)| {
            Box::pin(server.follow(saved))
        });
        if announcement == Announcement::Pending {
            scope.supervise_with("own settings", server.clone(), |server| Box::pin(server.announce()));
        }
        Ok(server)
    }

    pub fn current(&self) -> Current {
        self.current.subscribe()
    }

    pub fn fitness(&self) -> &Fitness {
        &self.fitness
    }

    pub(crate) fn after(&self, record: &Record, change: &Change) -> Record {
        let members = Vec::from_iter(self.peers.directory().all().into_iter().map(|member| member.name));
        record.after(change, &members, self.now())
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock.wall_nanos())
    }

    /// Applies the settings of the local state, and returns what this server should remember.
    pub(crate) async fn refresh(&self) -> Memory {
        let mut own = self.own.lock().await;
        self.refresh_locked(&mut own).await;
        own.memory.clone()
    }

    async fn refresh_locked(&self, own: &mut Own) {
        let applied = async {
            self.read_record(&mut own.memory).await?;
            self.apply(own)
        };
        let failure = applied.await.err().map(|error| format!("{error:#}"));
        if let Some(error) = &failure {
            tracing::error!(error, "cannot use the settings of the cluster; the previous ones stay in use");
        }
        NOT_APPLIED.set("", failure.as_deref());
    }

    async fn read_record(&self, memory: &mut Memory) -> Result<()> {
        let state = self.store.state();
        let stored = state.get(&settings_key()).cloned();
        let found = fingerprint(&stored.as_ref().map(sealed_text));

        // A server that waits for its state goes on with what it remembers.
        if !state.is_empty() && found != memory.record.0 {
            memory.record = (found, self.sealed.open(stored).await?);
        }
        self.record.send_if_modified(|record| std::mem::replace(record, memory.record.1.clone()) != memory.record.1);
        Ok(())
    }

    fn apply(&self, own: &mut Own) -> Result<()> {
        let memory = &mut own.memory;
        let stored = memory.record.1.clone();
        let change = self.start_of(memory);
        let expected = (own.announcement == Announcement::Pending).then(|| self.after(&stored, &change));
        let is_valid = |next: &Record| {
            self.refuse_during_backup(&stored, next, &change).is_ok()
                && Shared::read(next.values(), &self.machine, &mut Vec::new()).is_ok()
        };
        let record = expected.filter(is_valid).unwrap_or(stored);

        if memory.is_upgraded {
            memory.kept = record.to_keep(&self.given);
        }
        let kept = record.still_kept(&self.given, &memory.kept);
        let values = record.values().under(&kept);
        publish(&self.current, usable(&values, &self.machine, self.is_drill)?);
        memory.values = values;

        if own.announcement == Announcement::Accepted {
            self.report(&record, &kept);
        }
        Ok(())
    }

    fn report(&self, record: &Record, kept: &Values) {
        let (own, overridden): (Vec<_>, Vec<_>) =
            record.overrides(&self.given).into_iter().partition(|name| kept.0.contains_key(name));
        for (fault, names) in [(&KEPT, own), (&OVERRIDDEN, overridden)] {
            fault.set("", Some(names.join(", ")).filter(|names| !names.is_empty()).as_deref());
        }

        let moved = PLACE.into_iter().find_map(|name| {
            let entry = record.entries.get(name)?;
            let Origin::Restore { replaced } = &entry.origin else { return None };
            let [now, before] = [&entry.values, replaced].map(|values| Some(Definition::named(name)?.show(values)));
            (!replaced.is_empty()).then_some(format!("{name} is '{}', and was '{}'", now?, before?))
        });
        RESTORED_PLACE.set("", moved.filter(|_| !self.is_drill).as_deref());
    }

    fn start_of(&self, memory: &Memory) -> Change {
        Change::Start(Start {
            server: self.machine.name.clone(),
            restored: memory.restored.clone(),
            given: self.given.clone(),
            before: memory.given.clone(),
        })
    }

    async fn follow(&self, saved: &mut Option<Memory>) {
        let mut failures = 0;
        loop {
            let revision = self.store.state().revision();
            let memory = self.refresh().await;
            if saved.as_ref() != Some(&memory) {
                let written = memory.clone();
                let dir = self.machine.data_dir.join("server");
                match Scope::blocking(move || written.write(&dir)).await {
                    Ok(()) => (*saved, failures) = (Some(memory), 0),
                    Err(error) => {
                        failures += 1;
                        tracing::debug!("cannot save the settings of the cluster; retrying: {error:#}");
                    }
                }
            }

            let keys = KeyRange::resource(&settings_resource());
            tokio::select! {
                is_open = self.store.wait_for_change(keys, revision) => if !is_open { return },
                () = self.is_announced.notified() => (),
                () = tokio::time::sleep(RETRY.delay(failures)), if failures > 0 => (),
            }
        }
    }

    async fn announce(&self) {
        let memory = self.refresh().await;
        let change = self.start_of(&memory);
        // Most servers have nothing to say, and must not need a leader for that.
        let is_silent = self.given.0.is_empty() && self.after(&memory.record.1, &change) == memory.record.1;

        let mut outcome = Announcement::Accepted;
        for failures in (1..).take_while(|_| !is_silent) {
            let mut roles = self.store.role();
            roles.mark_unchanged();
            match self.submit(&change).await {
                Ok(_) => break,
                Err(status) if status.is(Reason::Invalid) => {
                    tracing::error!("the cluster refuses this server's settings: {}", status.message);
                    REFUSED.raise("", &status.message);
                    outcome = Announcement::Refused;
                    break;
                }
                Err(status) if status.is(Reason::Conflict) => WAITING.raise("", &status.message),
                Err(status) => tracing::debug!(%status, "cannot give this server's settings to the cluster yet"),
            }
            if let Ok(Err(_)) = timeout(RETRY.delay(failures), roles.changed()).await {
                return;
            }
        }

        WAITING.clear("");
        let mut own = self.own.lock().await;
        own.announcement = outcome;
        self.refresh_locked(&mut own).await;
        if outcome == Announcement::Accepted {
            self.log_removals(&own.memory);
            own.memory.given = Some(self.given.clone());
            own.memory.restored = Values::default();
            own.memory.is_upgraded = false;
        }
        self.is_announced.notify_one();
    }

    fn log_removals(&self, memory: &Memory) {
        let removed = memory.given.iter().flat_map(|before| before.0.keys()).filter(|it| self.given.get(it).is_empty());
        for name in removed.filter(|name| !memory.values.get(name).is_empty()) {
            tracing::warn!(
                "{name} was removed here, but stays set for the cluster: `skiff config show {name}` says by whom, and \
                 `skiff config reset {name}` resets it"
            );
        }
    }
}

fn usable(values: &Values, machine: &Machine, is_drill: bool) -> Result<Shared> {
    if !is_drill {
        return Shared::read(values.clone(), machine, &mut Vec::new());
    }
    let mut shared = Shared::read(drill::harmless(values), machine, &mut Vec::new())?;
    drill::keep_snapshots_here(&mut shared, machine);
    Ok(shared)
}
