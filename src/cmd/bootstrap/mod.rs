//! Objects that every cluster has. A server creates the missing ones when it starts.
//!
//! Namespaces come first, because other objects live in them. The rest is written concurrently, so that the store can
//! batch it. An existing object that differs is reconciled as upstream does: bootstrap RBAC roles and flow schemas are
//! completed, the administrator's changes stay.

mod system;

use anyhow::{Context, Result};
use futures_util::stream::{self, StreamExt, TryStreamExt};

use skiff_apiserver::{authz, flow};
use skiff_client::Client;
use skiff_object::{Key, Kind, Reason, Status, Tree, TreePath};
use skiff_store::State;

pub use system::BootstrapConfig;

/// Number of concurrent writes.
const CONCURRENT_WRITES_MAX: usize = 64;

/// An object to create, and how to reconcile an existing one.
pub struct BootstrapObject {
    kind: &'static Kind,
    tree: Tree,
    reconcile: Reconcile,
}

/// Returns the object to write, given the wanted and the stored one, or `None` if the stored one is right.
type Reconcile = fn(&Tree, &Tree) -> Option<Tree>;

impl BootstrapObject {
    fn new(tree: Tree, reconcile: Reconcile) -> Self {
        let kind = Kind::of_reference(tree.text("apiVersion"), tree.text("kind"));
        Self { kind: kind.expect("bootstrap objects are of built-in kinds"), tree, reconcile }
    }

    fn key(&self) -> Key {
        self.kind.key(self.tree.text("metadata.namespace"), self.name())
    }

    fn name(&self) -> &str {
        self.tree.text("metadata.name")
    }
}

/// Creates and reconciles all objects.
pub async fn ensure(client: &Client, config: &BootstrapConfig) -> Result<()> {
    ensure_all(client, system::namespaces()).await?;
    ensure_all(client, items(config).collect()).await
}

/// Whether all objects exist.
pub fn is_complete(state: &State, config: &BootstrapConfig) -> bool {
    let mut items = items(config).chain(system::namespaces());
    items.all(|item| state.get(&item.key()).is_some())
}

/// The objects other than namespaces.
fn items(config: &BootstrapConfig) -> impl Iterator<Item = BootstrapObject> {
    let roles = authz::bootstrap::objects().into_iter();
    let roles = roles.map(|(_, tree)| {
        BootstrapObject::new(tree, |wanted, stored| authz::bootstrap::reconcile(wanted, Some(stored)))
    });
    let flow = flow::bootstrap::objects().into_iter().map(|tree| BootstrapObject::new(tree, flow::bootstrap::revise));
    roles.chain(system::objects(config)).chain(flow)
}

/// What the leader also repairs while it runs: the `kubernetes` service, its endpoints and the system namespaces.
fn maintained(config: &BootstrapConfig) -> impl Iterator<Item = BootstrapObject> {
    system::servers(config).into_iter().chain([system::service(config)]).chain(system::namespaces())
}

/// The keys of the objects that [`maintain`] writes.
pub fn maintained_keys(config: &BootstrapConfig) -> Vec<Key> {
    maintained(config).map(|item| item.key()).collect()
}

/// Goes on after a failure, so that one refused object does not keep a dead server in the endpoints.
pub async fn maintain(client: &Client, config: &BootstrapConfig) -> Result<()> {
    let mut result = Ok(());
    for item in maintained(config) {
        result = result.and(ensure_all(client, vec![item]).await);
    }
    result
}

async fn ensure_all(client: &Client, items: Vec<BootstrapObject>) -> Result<()> {
    stream::iter(items)
        .map(|item| async move {
            ensure_one(client, &item).await.with_context(|| format!("cannot write {} {}", item.kind.kind, item.name()))
        })
        .buffer_unordered(CONCURRENT_WRITES_MAX)
        .try_collect()
        .await
}

async fn ensure_one(client: &Client, item: &BootstrapObject) -> Result<(), Status> {
    let stored = client.find(item.kind, item.tree.text("metadata.namespace"), item.name()).await?;
    let written = match stored {
        None => client.create(item.kind, item.tree.clone()).await,
        Some(stored) => match (item.reconcile)(&item.tree, &stored.tree()) {
            Some(reconciled) => client.update(item.kind, reconciled).await,
            None => return Ok(()),
        },
    };
    match written {
        Ok(_) => Ok(()),
        // Another server or an administrator wrote it first.
        Err(status) if status.is(Reason::AlreadyExists) || status.is(Reason::Conflict) => Ok(()),
        Err(status) => Err(status),
    }
}

/// Keeps the stored object.
fn keep_stored(_: &Tree, _: &Tree) -> Option<Tree> {
    None
}

/// Overwrites these fields and keeps the others.
fn overwrite_fields(wanted: &Tree, stored: &Tree, fields: &[&str]) -> Option<Tree> {
    let mut reconciled = stored.clone();
    for field in fields {
        if let Some(value) = wanted.at(field) {
            reconciled.set(field, value.clone());
        }
    }
    (reconciled != *stored).then_some(reconciled)
}
