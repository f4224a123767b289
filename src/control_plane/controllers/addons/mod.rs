//! Addons: every server applies the files in its manifests folder. `docs/tasks/manifests.md` has the rules for users.
//!
//! Servers coordinate through `Addon` objects, one for each file of each server, and each writes only its own. A sync
//! publishes what this server's files declare, reads what all servers declare, and only then deletes and applies.
//!
//! Absence alone deletes nothing. Addons can prevent a deletion; only the server's own [`ledger`] can cause one.

mod apply;
mod declarations;
pub mod definitions;
mod draft;
mod ending;
mod files;
mod folder;
mod ledger;
mod manifest;
mod object_id;
mod prune;
mod publish;
mod record;
mod records;
pub mod shipped;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skiff_base::backoff::Backoff;
use skiff_base::error::ErrorChain;
use skiff_base::fs;
use skiff_base::health::Fault;
use skiff_base::rand::RandRef;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client, EventRecorder};
use skiff_object::kind::CUSTOM_RESOURCE_DEFINITION;
use skiff_object::{Reason, Revision, Status};

use apply::Progress;
use files::{FileState, Files};
use folder::{Folder, Reread};
use ledger::Ledger;
pub use object_id::Kinds;
use object_id::{ObjectId, Resolver};
use prune::Timer;
use shipped::Packaged;

/// The field manager of applied objects.
const MANAGER: &str = "skiff-addons";
/// Not `skiff_base::watch`: what may be deleted depends on the mounts in the folder, and inotify reports no new mount.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// How often all files are read and synced although nothing seems to have changed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// Failures that are not logged: in a new cluster it takes a moment until Addons are served.
const QUIET_FAILURES: u32 = 5;
/// Maximum number of objects that one message names.
const NAMED_MAX: usize = 10;

static NOT_SYNCED: Fault =
    Fault::warning("ManifestsNotSynced", "the manifests folder is not applied", "The server's log has the error.")
        .after_secs(60);

/// The settings and dependencies of one server's controller.
#[derive(Clone)]
pub struct Addons {
    /// Must forward writes to the leader.
    pub client: Client,
    pub cache: Arc<Cache>,
    pub recorder: EventRecorder,
    pub kinds: Kinds,
    pub rand: RandRef,
    pub folder: PathBuf,
    /// The file in which the server notes what it has applied.
    pub ledger: PathBuf,
    pub packaged: Vec<Packaged>,
    /// The names in `--disable` that no packaged component has, in lower case.
    pub skipped: Vec<String>,
    /// The node name.
    pub server: String,
    pub membership: Arc<dyn Fn() -> Membership + Send + Sync>,
}

/// The servers of the cluster, as this one knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    pub role: Role,
    /// The names of all members, running or not. While they are unknown, every Addon counts.
    pub servers: Option<BTreeSet<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
}

/// Syncs one server's manifests folder with the cluster.
pub struct Controller {
    addons: Addons,
    /// Those of `addons`, shared with the thread that scans.
    packaged: Arc<[Packaged]>,
    folder: Arc<Folder>,
    ledger: Ledger,
    /// The ledger as it was last written.
    saved: Option<Ledger>,
    /// The ledger has a new marker, which could not be written to the folder yet.
    is_marker_pending: bool,
    is_definition_applied: bool,
    has_published: bool,
    progress: BTreeMap<String, Progress>,
    timers: BTreeMap<ObjectId, Timer>,
    /// A file that somebody has removed keeps its side of a conflict until this time.
    departures: BTreeMap<String, Duration>,
}

/// What stays the same during one sync.
struct Context {
    now: Duration,
    files: Files,
    resolver: Resolver,
    membership: Membership,
}

/// Everything whose change calls for a sync.
#[derive(PartialEq, Eq)]
struct Watched {
    folder: Arc<Folder>,
    membership: Membership,
    addons: Vec<Revision>,
}

impl Addons {
    pub fn start(self, scope: &Scope) {
        scope.supervise("addons", move || {
            let addons = self.clone();
            async move { Controller::open(addons).await.run().await }
        });
    }
}

impl Controller {
    pub async fn open(addons: Addons) -> Self {
        addons.cache.synced().await;

        let path = addons.ledger.clone();
        let rand = addons.rand.clone();
        let ledger = Scope::blocking(move || Ledger::load(&path, &*rand)).await;
        Self {
            packaged: addons.packaged.clone().into(),
            addons,
            folder: Arc::default(),
            saved: Some(ledger.clone()),
            ledger,
            is_marker_pending: false,
            is_definition_applied: false,
            has_published: false,
            progress: BTreeMap::new(),
            timers: BTreeMap::new(),
            departures: BTreeMap::new(),
        }
    }

    /// Reads all files and syncs them once. Fails if Addons cannot be read or written; errors of files are in these.
    pub async fn resync(&mut self) -> Result<(), Status> {
        self.scan(Reread::All).await;
        self.sync().await
    }

    async fn run(mut self) -> Result<(), !> {
        let mut watched = None;
        let mut failures = 0;
        let mut resync_at = Duration::ZERO;
        let mut retry_at = None;
        let _fault = NOT_SYNCED.clear_on_drop();

        self.scan(Reread::All).await;
        for name in &self.addons.skipped {
            if !self.folder.files.keys().any(|source| files::is_named(source, name)) {
                tracing::warn!(
                    name,
                    "--disable: unknown component or manifest; `skiff server --help` lists the components"
                );
            }
        }

        loop {
            let now = self.addons.cache.elapsed();
            let result = if now >= resync_at {
                resync_at = now + RESYNC_INTERVAL;
                Some(self.resync().await)
            } else {
                self.scan(Reread::Touched).await;
                let current = Some(self.watched());
                let is_due = current != watched || retry_at.map_or_else(|| self.has_work(now), |at| now >= at);
                watched = current;
                if is_due { Some(self.sync().await) } else { None }
            };

            let mut pause = SCAN_INTERVAL;
            match result {
                None => (),
                Some(Ok(())) => {
                    (failures, retry_at) = (0, None);
                    NOT_SYNCED.clear("");
                }
                Some(Err(status)) => {
                    NOT_SYNCED.raise("", "");
                    failures += 1;
                    if failures > QUIET_FAILURES {
                        tracing::warn!(error = %status, "cannot sync the manifests folder; retrying");
                    }
                    pause = pause.min(RETRY.delay(failures));
                    retry_at = Some(self.addons.cache.elapsed() + RETRY.delay(failures));
                }
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn watched(&self) -> Watched {
        let prefix = record::KIND.resource().prefix();
        let addons = self.addons.cache.snapshot().range(&prefix).map(|addon| addon.revision()).collect();
        Watched { folder: self.folder.clone(), membership: (self.addons.membership)(), addons }
    }

    /// A running timer needs a sync after every scan: only then does a failure show that the cluster was unreachable.
    fn has_work(&self, now: Duration) -> bool {
        self.timers.values().any(|timer| timer.due.is_some())
            || !self.departures.is_empty()
            || self.progress.values().any(|progress| progress.retry_at.is_some_and(|at| now >= at))
    }

    async fn scan(&mut self, reread: Reread) {
        let root = self.addons.folder.clone();
        let marker = root.join(self.ledger.marker_name());
        let previous = self.folder.clone();
        let packaged = self.packaged.clone();
        let scan = move || Folder::scan(&root, &marker, &previous, reread).with_packaged(&root, &packaged, &previous);
        let folder = Scope::blocking(scan).await;
        self.folder = Arc::new(folder.with_unknown_links(&self.addons.folder, |link| self.ledger.has_sources_in(link)));
    }

    async fn sync(&mut self) -> Result<(), Status> {
        let resolver = Resolver { kinds: self.addons.kinds.clone(), snapshot: self.addons.cache.snapshot() };
        let cx = Context {
            now: self.addons.cache.elapsed(),
            files: Files::new(self.folder.clone(), &resolver, &self.addons, &self.ledger),
            resolver,
            membership: (self.addons.membership)(),
        };

        for source in self.ledger.follow(&cx.files) {
            self.departures.entry(source).or_insert(cx.now + prune::DELAY);
        }
        if self.ledger.is_folder_replaced(&cx.files) {
            self.mark_folder().await;
        }

        let result = self.sync_cluster(&cx).await;
        if result.is_err() {
            // Other servers may not have been able to publish their files either. They get the full delay again.
            self.timers.clear();
            self.is_definition_applied = false;
        }
        self.save_ledger().await;
        result
    }

    async fn sync_cluster(&mut self, cx: &Context) -> Result<(), Status> {
        if !self.is_definition_applied {
            self.addons.client.apply(&CUSTOM_RESOURCE_DEFINITION, record::definition(), MANAGER, true).await?;
            self.is_definition_applied = true;
        }

        let records = self.list_records(&cx.resolver, &cx.membership).await?;
        if records.has_twin {
            // The next sync takes this server's Addons over by its name, and marks the folder anew.
            self.ledger.id = ledger::random_id(&*self.addons.rand);
            self.has_published = false;
            return Err(Status::new(Reason::Conflict, "another server has a copy of the record of applied manifests"));
        }
        self.adopt_disabled(cx, &records);
        self.forget_deleted(cx, &records).await;
        self.departures.retain(|source, _| {
            let still_declares = records.own.get(source).is_some_and(|stored| !stored.record.objects.is_empty());
            still_declares && matches!(cx.files.state(source), FileState::Removed)
        });
        // A file is applied anew when its content has changed, and when its Addon was deleted.
        self.progress.retain(|source, progress| {
            let is_same = matches!(cx.files.state(source), FileState::Valid(it) if it.checksum == progress.checksum);
            is_same && records.own.contains_key(source)
        });

        let published = self.publish(cx, &records, &BTreeMap::new()).await;
        self.has_published |= published.is_ok();
        let records = self.list_records(&cx.resolver, &cx.membership).await?;

        // Applying may take long, so deletions come first, while the scan and the list are fresh. They need the
        // declarations of all files, but a file whose Addon was refused must not keep the others from being applied.
        let kept = if published.is_ok() { self.prune(cx, &records).await } else { BTreeMap::new() };
        self.apply(cx, &records).await;
        self.save_ledger().await;

        published.and(self.publish(cx, &records, &kept).await)
    }

    /// Ties the ledger to the present folder. A new marker makes the previous folder a stranger, should it return.
    async fn mark_folder(&mut self) {
        if !self.is_marker_pending {
            self.ledger.marker = ledger::random_id(&*self.addons.rand);
        }

        let path = self.addons.folder.join(self.ledger.marker_name());
        let marker = self.ledger.marker.clone();
        let written = Scope::blocking(move || fs::write_atomic(&path, marker.as_bytes(), 0o600)).await;
        if let (Err(error), false) = (&written, self.is_marker_pending) {
            tracing::warn!(error = %ErrorChain(error), "objects of removed manifests will be kept");
        }
        self.is_marker_pending = written.is_err();
    }

    /// On a full disk the ledger in memory goes on, and the next sync tries again.
    async fn save_ledger(&mut self) {
        if self.saved.as_ref() == Some(&self.ledger) {
            return;
        }

        let path = self.addons.ledger.clone();
        let ledger = self.ledger.clone();
        let saved = Scope::blocking(move || ledger.save(&path).map(|()| ledger)).await;
        if let (Err(error), Some(_)) = (&saved, &self.saved) {
            tracing::warn!(error = %ErrorChain(error), "cannot note which manifests are applied");
        }
        self.saved = saved.ok();
    }
}

/// Joins the first few of `messages`, and counts the rest.
fn summarize(mut messages: impl Iterator<Item = String>) -> String {
    let mut named: Vec<String> = messages.by_ref().take(NAMED_MAX).collect();
    let more = messages.count();
    if more > 0 {
        named.push(format!("and {more} more"));
    }
    named.join("; ")
}
