//! This node's copies of replicated volumes. Each volume has a task that runs [`skiff_replication`] for it.
//!
//! A node without such a volume loads no module, starts no program and watches nothing but its own Node.
//! See `docs/development/design/replication.md`.

mod chores;
mod events;
mod former;
mod keeper;
mod link;
pub mod rescue;
mod steps;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::process::Child;
use tokio::sync::watch;

use self::keeper::Keeper;
use crate::context::{Context, ContextRef};
use crate::pods::manager::Pods;
use skiff_base::service::{OwnedScope, Scope};
use skiff_cri::paths::Paths;
use skiff_network::replication::Links;
use skiff_object::kind::NODE;
use skiff_volume_api::replicated::VOLUMES_OF_NODE;
use skiff_volumes::persistent;
use skiff_volumes::replicated::{self, Attachments};

const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
const READ_RETRY: Duration = Duration::from_secs(5);

/// What the tasks share with the rest of the kubelet.
pub struct Replicas {
    links: Arc<Links>,
    /// The machine is about to go down.
    is_leaving: watch::Sender<bool>,
    /// The volumes that have a task.
    standings: watch::Sender<BTreeMap<String, Standing>>,
    /// This changes with the state of any DRBD resource.
    events: watch::Sender<()>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Standing {
    Detached,
    Attached,
    /// This node owns the volume, and the other node could take over. The copy is in this directory.
    Replaceable(PathBuf),
}

impl Replicas {
    pub(crate) fn new(links: Arc<Links>) -> Self {
        Self { links, is_leaving: Default::default(), standings: Default::default(), events: Default::default() }
    }

    /// If one of these directories hangs, the node's pods are better off elsewhere. DRBD only notices a disk that fails.
    pub(crate) fn vital_directories(&self) -> BTreeSet<PathBuf> {
        let parent = |standing: &Standing| match standing {
            Standing::Replaceable(dir) => dir.parent().map(PathBuf::from),
            Standing::Detached | Standing::Attached => None,
        };
        self.standings.borrow().values().filter_map(parent).collect()
    }

    /// Whether the pod has a replicated volume.
    pub(crate) async fn serve(&self, ctx: &Context, uid: &str) -> bool {
        let names = Vec::from_iter(self.standings.borrow().keys().cloned());
        let paths = ctx.paths.clone();
        let uid = uid.to_owned();
        let uses = move |name: &String| replicated::users(&paths, name).is_ok_and(|users| users.contains(&uid));
        !names.is_empty() && Scope::blocking(move || names.iter().any(uses)).await
    }

    /// How long [`Self::leave`] takes at most.
    pub(crate) fn leave_time(&self) -> Duration {
        if self.standings.borrow().is_empty() { Duration::ZERO } else { LEAVE_TIMEOUT }
    }

    /// Hands the volumes over, and seals and detaches the copies, before the machine goes down. Its pods have stopped.
    pub(crate) async fn leave(&self) {
        self.is_leaving.send_replace(true);
        let mut standings = self.standings.subscribe();
        let detached = standings.wait_for(|all| all.values().all(|standing| *standing == Standing::Detached));
        if tokio::time::timeout(LEAVE_TIMEOUT, detached).await.is_err() {
            tracing::warn!("some replicated volumes are still attached, as if the machine had lost power");
        }
    }

    pub(crate) fn stay(&self) {
        self.is_leaving.send_replace(false);
    }

    fn set_standing(&self, name: &str, standing: Option<Standing>) {
        self.standings.send_if_modified(|all| match &standing {
            Some(standing) => all.insert(name.to_owned(), standing.clone()).as_ref() != Some(standing),
            None => all.remove(name).is_some(),
        });
    }
}

/// Keeps a task for each volume that the Node names, or that still has a resource.
pub(crate) async fn run(scope: &Scope, ctx: &ContextRef, pods: &Arc<Pods>, replicas: &Arc<Replicas>) {
    if persistent::refuses_remote_volumes() {
        return;
    }
    let mut attached = loop {
        let attachments = Attachments::of(&ctx.paths);
        match Scope::blocking(move || attachments.all()).await {
            Ok(attached) => break attached,
            Err(error) => tracing::error!(%error, "cannot read which replicated volumes are attached; retrying"),
        }
        tokio::time::sleep(READ_RETRY).await;
    };

    let mut nodes = ctx.cache.subscribe(&[&NODE]);
    let mut standings = replicas.standings.subscribe();
    let mut tasks: BTreeMap<String, OwnedScope> = BTreeMap::new();
    let mut follower: Option<OwnedScope> = None;
    let mut rescuer = None;
    loop {
        tasks.retain(|name, _| standings.borrow_and_update().contains_key(name));
        for name in listed(ctx).into_iter().chain(Vec::from_iter(attached.keys().cloned())) {
            let copy = attached.remove(&name);
            tasks.entry(name.clone()).or_insert_with(|| {
                let own = scope.owned_child("replicated volume");
                let keeper = Keeper::new(&own, name, copy, ctx.clone(), pods.clone(), replicas.clone());
                own.supervise_with("replicated volume", keeper, |keeper| Box::pin(keeper.run()));
                own
            });
        }

        follower = (!tasks.is_empty()).then(|| {
            follower.take().unwrap_or_else(|| {
                let own = scope.owned_child("DRBD events");
                own.supervise_with("DRBD events", replicas.clone(), |it| Box::pin(events::follow(&it.events)));
                own
            })
        });
        keep_rescuer(&mut rescuer, !tasks.is_empty(), &ctx.paths);
        tokio::select! {
            _ = nodes.next() => (),
            _ = standings.changed() => (),
        }
    }
}

/// The shell has to outlive a skiff that stops, so dropping it leaves it running.
fn keep_rescuer(shell: &mut Option<Child>, is_needed: bool, paths: &Paths) {
    shell.take_if(|shell| !matches!(shell.try_wait(), Ok(None)));
    let result = match (shell.as_mut(), is_needed) {
        (None, true) => rescue::watch(paths).map(|started| *shell = Some(started)),
        (Some(running), false) => running.start_kill().map(|()| *shell = None),
        (None, false) | (Some(_), true) => Ok(()),
    };
    if let Err(error) = result {
        tracing::warn!(%error, "cannot start or end the shell that watches skiff for its replicated volumes");
    }
}

/// The volumes that the leader says have a copy here.
fn listed(ctx: &Context) -> Vec<String> {
    let snap = ctx.cache.snapshot();
    let node = snap.object(&NODE.key("", &ctx.config.node_name));
    let names = node.and_then(|node| node.meta().annotation(VOLUMES_OF_NODE)).unwrap_or_default().split(',');
    // A name becomes a part of paths.
    let is_name = |name: &&str| {
        name.starts_with(|it: char| it.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
    };
    names.filter(is_name).map(str::to_owned).collect()
}
