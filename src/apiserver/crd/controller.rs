//! Syncs the registry with the stored CRDs and maintains their conditions.
//!
//! A change to a CRD reconciles its whole group, within which names must be unique. A pass accepts names, serves
//! established CRDs, and finalizes terminating ones by deleting their objects. It writes only differences, so it
//! converges. CRDs are cached as outlines, without schemas.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use super::DEFINITIONS;
use super::names::UsedNames;
use super::status::{FINALIZER, has_finalizer, is_true, set_condition, settle_names};
use crate::pipeline::{Api, metadata};
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Body, Call, GroupResource, Key, ObjectRef, Options, Reason, Revision, Status, Target, User, Verb};
use skiff_resources::custom::{outline, resource_of};
use skiff_store::{KeyRange, State, WatchEnd};

/// Retry interval for a pending deletion.
const PENDING_EVERY: Duration = Duration::from_millis(500);
/// Compiled schemas are dropped after this idle time.
const IDLE_AFTER: Duration = Duration::from_secs(60);
pub const GROUP: &str = "apiextensions.k8s.io";

/// The CRDs as of the last pass.
#[derive(Default)]
pub struct Definitions {
    /// Outlines by key, as of a revision.
    seen: HashMap<Key, (Revision, Tree)>,
    /// Groups to reconcile.
    changed: BTreeSet<String>,
    /// CRDs whose entry in the registry is outdated.
    outdated: BTreeSet<Key>,
    /// Keys of the CRDs in the registry.
    served: BTreeSet<Key>,
}

/// Watches CRDs until the server stops.
pub async fn run(api: Arc<Api>) -> Result<(), Status> {
    let mut definitions = Definitions::default();
    loop {
        let state = api.state();
        let range = KeyRange::resource(&GroupResource::new(GROUP, "customresourcedefinitions"));
        let mut watch = api
            .store
            .watch(range, state.revision())
            .map_err(|error| Status::new(Reason::ServiceUnavailable, error.to_string()))?;
        loop {
            let is_pending = definitions.pass(&api).await;
            let wait = if is_pending { PENDING_EVERY } else { IDLE_AFTER };
            match tokio::time::timeout(wait, watch.next()).await {
                Err(_) if !is_pending => definitions.drop_idle(&api),
                Err(_) => (),
                Ok(Ok(_)) => while let Ok(Some(_)) = watch.try_next() {},
                Ok(Err(WatchEnd::TooSlow)) => break,
                Ok(Err(WatchEnd::Closed)) => return Ok(()),
            }
        }
    }
}

impl Definitions {
    /// Reconciles with the latest state. Returns whether to retry soon.
    async fn pass(&mut self, api: &Api) -> bool {
        self.load(api);
        let mut is_pending = false;
        let changed = std::mem::take(&mut self.changed);
        let mut keys: Vec<Key> = self.seen.keys().filter(|key| changed.contains(group_of(key))).cloned().collect();
        keys.sort_by(|a, b| (group_of(a), a).cmp(&(group_of(b), b)));
        let groups: Vec<&[Key]> = keys.chunk_by(|a, b| group_of(a) == group_of(b)).collect();
        for group in groups {
            for key in group {
                let mut is_unfinished = false;
                if let Err(status) = self.reconcile(api, key, group, &mut is_unfinished).await {
                    is_unfinished = true;
                    if !matches!(status.reason, Reason::Conflict | Reason::NotFound) {
                        tracing::warn!(definition = key.name(), %status, "cannot reconcile a CustomResourceDefinition");
                    }
                }
                if is_unfinished {
                    is_pending = true;
                    self.changed.insert(group_of(key).to_owned());
                }
            }
        }
        is_pending
    }

    /// Serves all established CRDs of the latest state.
    pub fn load(&mut self, api: &Api) {
        self.read(&api.state());
        self.serve(api);
    }

    /// Reads the definitions that changed.
    fn read(&mut self, state: &State) {
        let range = KeyRange::resource(&GroupResource::new(GROUP, "customresourcedefinitions"));
        let mut count = 0;
        for object in state.range(&range) {
            count += 1;
            if self.seen.get(object.key()).is_none_or(|(revision, _)| *revision != object.revision()) {
                self.see(object);
            }
        }
        if count < self.seen.len() {
            for (key, (_, tree)) in self.seen.extract_if(|key, _| state.get(key).is_none()) {
                self.changed.insert(tree.text("spec.group").to_owned());
                self.outdated.insert(key);
            }
        }
    }

    fn see(&mut self, definition: &ObjectRef) {
        let tree = outline(definition);
        self.changed.insert(tree.text("spec.group").to_owned());
        self.outdated.insert(definition.key().clone());
        self.seen.insert(definition.key().clone(), (definition.revision(), tree));
    }

    /// Registers idle resources again, which frees their compiled schemas.
    fn drop_idle(&mut self, api: &Api) {
        let served = api.registry.load();
        let idle: BTreeSet<&str> = served
            .resources()
            .filter(|resource| resource.is_custom && resource.is_idle())
            .map(|resource| resource.name.as_str())
            .collect();
        self.outdated.extend(self.served.iter().filter(|key| idle.contains(key.name())).cloned());
        self.serve(api);
    }

    /// Makes the registry serve exactly the established CRDs.
    fn serve(&mut self, api: &Api) {
        let state = api.state();
        for key in std::mem::take(&mut self.outdated) {
            let resource = match self.seen.get(&key).filter(|(_, tree)| is_true(tree, "Established")) {
                Some((revision, tree)) => match state.get(&key).filter(|stored| stored.revision() == *revision) {
                    Some(definition) => resource_of(definition, tree),
                    None => continue, // deleted or changed meanwhile: the next pass handles it
                },
                None => None,
            };
            if let Some(resource) = resource {
                api.registry.add(Arc::new(resource));
                self.served.insert(key);
            } else if self.served.remove(&key) {
                let (plural, group) = key.name().split_once('.').unwrap_or_default();
                api.registry.remove(group, plural);
                crate::stale_series::remove(api);
            }
        }
    }

    async fn reconcile(&mut self, api: &Api, key: &Key, group: &[Key], is_pending: &mut bool) -> Result<(), Status> {
        let Some((revision, tree)) = self.seen.get(key) else { return Ok(()) };
        let mut wanted = tree.clone();
        if tree.has("metadata.deletionTimestamp") {
            if !has_finalizer(tree) {
                return Ok(());
            }
            *is_pending |= !finalize_objects(api, &mut wanted).await?;
        } else {
            let same_group = group.iter().filter_map(|other| self.seen.get(other)).map(|(_, tree)| tree);
            settle_names(&mut wanted, &UsedNames::of(same_group), api.now());
        }
        if wanted == *tree {
            return Ok(());
        }
        write_status(api, key, *revision, &wanted).await?;
        // The names just accepted affect the remaining CRDs.
        self.load(api);
        Ok(())
    }
}

/// The name of a CRD is `plural.group`.
fn group_of(key: &Key) -> &str {
    key.name().split_once('.').map_or("", |(_, group)| group)
}

/// Deletes a CRD's objects and removes its finalizer when none remain. Returns whether any remain.
async fn finalize_objects(api: &Api, definition: &mut Tree) -> Result<bool, Status> {
    let now = api.now();
    if is_true(definition, "Established") {
        let (group, plural) =
            (definition.text("spec.group").to_owned(), definition.text("spec.names.plural").to_owned());
        let namespaces = namespaces_of(api, &group, &plural);
        let version = api.registry.find_any(&group, &plural).map(|resource| resource.versions[0].name.to_string());
        if let (Some(version), false) = (version, namespaces.is_empty()) {
            for namespace in namespaces {
                let target = Target {
                    group: group.clone(),
                    version: version.clone(),
                    resource: plural.clone(),
                    namespace,
                    ..Target::default()
                };
                api.run_boxed(own_call(Verb::DeleteCollection, target, Body::None)).await?;
            }
            if !namespaces_of(api, &group, &plural).is_empty() {
                let message = "CustomResource deletion is in progress";
                set_condition(definition, "Terminating", true, "InstanceDeletionInProgress", message, now);
                return Ok(false);
            }
        }
        set_condition(definition, "Terminating", false, "InstanceDeletionCompleted", "removed all instances", now);
    } else {
        set_condition(definition, "Terminating", false, "NeverEstablished", "resource was never established", now);
    }
    let finalizers = definition.items("metadata.finalizers");
    let kept: Vec<Tree> = finalizers.iter().filter(|finalizer| *finalizer != FINALIZER).cloned().collect();
    match kept.is_empty() {
        true => drop(definition.unset("metadata.finalizers")),
        false => drop(definition.set("metadata.finalizers", kept)),
    }
    Ok(true)
}

/// The namespaces with objects of a resource. The name is empty for a cluster-scoped resource.
fn namespaces_of(api: &Api, group: &str, plural: &str) -> BTreeSet<String> {
    let range = KeyRange::resource(&GroupResource::new(group, plural));
    api.state().range(&range).map(|object| object.key().namespace().to_owned()).collect()
}

/// Writes an outline's changes to the CRD that it was read from at `revision`.
async fn write_status(api: &Api, key: &Key, revision: Revision, outline: &Tree) -> Result<(), Status> {
    let state = api.state();
    let Some(stored) = state.get(key).filter(|stored| stored.revision() == revision) else { return Ok(()) };
    let mut definition = stored.tree();
    for part in ["status", "metadata.finalizers"] {
        metadata::copy_path(&mut definition, outline, part);
    }
    let target = Target {
        group: GROUP.into(),
        version: "v1".into(),
        resource: "customresourcedefinitions".into(),
        name: key.name().into(),
        subresource: "status".into(),
        ..Target::default()
    };
    debug_assert_eq!(key.resource(), DEFINITIONS);
    api.run_boxed(own_call(Verb::Update, target, Body::Tree(definition))).await.map(drop)
}

/// A call made as the API server itself.
pub(crate) fn own_call(verb: Verb, target: Target, body: Body) -> Call {
    Call {
        user: User::named("system:apiserver", &["system:masters"]),
        verb,
        target,
        options: Options::default(),
        body,
        user_agent: "kube-apiserver".into(),
    }
}
