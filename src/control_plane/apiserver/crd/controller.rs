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
use crate::leader_forwarder::is_not_leader;
use crate::pipeline::resolved_request::ResolvedRequest;
use crate::pipeline::{Api, metadata};
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Body, Call, GroupResource, Key, ObjectRef, Options, Reason, Revision, Status, Target, User, Verb};
use skiff_resources::custom::{outline, resource_of};
use skiff_store::{Command, KeyRange, State, WatchEnd};

/// Retry interval for a pending deletion.
const PENDING_EVERY: Duration = Duration::from_millis(500);
/// Compiled schemas are dropped after this idle time.
const IDLE_AFTER: Duration = Duration::from_secs(60);
pub(crate) const GROUP: &str = "apiextensions.k8s.io";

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
                    // Every server makes this pass, and the leader's write settles it for all.
                    if !matches!(status.reason, Reason::Conflict | Reason::NotFound) && !is_not_leader(&status) {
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
            if is_built_in(api, &key) {
                continue;
            }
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
            *is_pending |= !finalize_objects(api, key, &mut wanted).await?;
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

/// Whether a CRD has the name of a built-in resource. It then neither replaces that resource nor owns its objects.
fn is_built_in(api: &Api, key: &Key) -> bool {
    let (plural, group) = key.name().split_once('.').unwrap_or_default();
    api.registry.find_any(group, plural).is_some_and(|resource| !resource.is_custom)
}

/// Deletes a CRD's objects and removes its finalizer when none remain. Returns whether it has done so.
async fn finalize_objects(api: &Api, key: &Key, definition: &mut Tree) -> Result<bool, Status> {
    let now = api.now();
    if is_built_in(api, key) {
        let message = "instances overlap with built-in resources in storage";
        set_condition(definition, "Terminating", false, "OverlappingBuiltInResource", message, now);
    } else if is_true(definition, "Established") {
        let resource = GroupResource::new(definition.text("spec.group"), definition.text("spec.names.plural"));
        delete_objects(api, &resource).await?;
        if !objects_of(api, &resource).is_empty() {
            let message = "CustomResource deletion is in progress";
            set_condition(definition, "Terminating", true, "InstanceDeletionInProgress", message, now);
            return Ok(false);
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

/// Runs no admission: the webhooks of an operator are often gone before its CRDs are deleted.
async fn delete_objects(api: &Api, name: &GroupResource) -> Result<(), Status> {
    let objects = objects_of(api, name);
    let Some(resource) = api.registry.find_any(name.group(), name.resource()) else {
        // No version is served. Objects that stayed would come back with the next CRD of this name.
        for object in objects.iter().filter(|object| object.meta().finalizers.is_empty()) {
            api.propose(Command::delete(object.key().clone(), object.revision())).await?;
        }
        return Ok(());
    };

    // The storage version needs no conversion webhook.
    let stored = resource.versions.iter().find(|version| resource.api_version(&version.name) == resource.storage);
    let version = stored.unwrap_or(&resource.versions[0]);
    let namespaces: BTreeSet<&str> = objects.iter().map(|object| object.key().namespace()).collect();
    for namespace in namespaces {
        let target = Target {
            group: name.group().into(),
            version: version.name.to_string(),
            resource: name.resource().into(),
            namespace: namespace.into(),
            ..Target::default()
        };
        let resolved = ResolvedRequest::admitted(&api.registry, own_call(Verb::DeleteCollection, target, Body::None))?;
        Box::pin(api.delete_collection(resolved)).await?;
    }
    Ok(())
}

fn objects_of(api: &Api, resource: &GroupResource) -> Vec<ObjectRef> {
    api.state().range(&KeyRange::resource(resource)).cloned().collect()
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::subresource_tests::{add_policy, named, ok, rule, send};
    use crate::testing::{World, world};
    use skiff_object::tree::json;

    const PATH: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

    /// Defines the cluster-scoped resource `plural.group`.
    async fn define(world: &World, name: &str, kind: &str) -> Definitions {
        let (plural, group) = name.split_once('.').unwrap();
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let definition = json!({
            "metadata": {"name": name, "annotations": {"api-approved.kubernetes.io": "unapproved"}},
            "spec": {
                "group": group, "scope": "Cluster", "names": {"plural": plural, "kind": kind},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
            },
        });
        ok(world, &format!("POST {PATH}"), definition).await;

        let mut definitions = Definitions::default();
        definitions.pass(&world.api).await;
        definitions
    }

    async fn delete(world: &World, mut definitions: Definitions, name: &str) {
        ok(world, &format!("DELETE {PATH}/{name}"), Tree::Null).await;
        definitions.pass(&world.api).await;
        assert_eq!(send(world, &format!("GET {PATH}/{name}"), Tree::Null).await.0, 404);
    }

    #[tokio::test]
    async fn a_definition_neither_replaces_nor_deletes_a_built_in_resource() {
        let world = world().await;
        let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
        ok(&world, &format!("POST {roles}"), named("r")).await;

        let name = "clusterroles.rbac.authorization.k8s.io";
        let definitions = define(&world, name, "ClusterRole").await;
        assert!(!world.api.registry.find_any("rbac.authorization.k8s.io", "clusterroles").unwrap().is_custom);
        delete(&world, definitions, name).await;
        ok(&world, &format!("GET {roles}/r"), Tree::Null).await;
    }

    #[tokio::test]
    async fn objects_go_with_their_definition_despite_admission_and_without_a_served_version() {
        for is_served in [true, false] {
            let world = world().await;
            let name = "widgets.example.com";
            let definitions = define(&world, name, "Widget").await;
            ok(&world, "POST /apis/example.com/v1/widgets", named("w")).await;
            add_policy(&world, "validating", rule("widgets"), json!({"validations": [{"expression": "false"}]})).await;

            let mut definition = ok(&world, &format!("GET {PATH}/{name}"), Tree::Null).await;
            definition["spec"]["versions"][0]["served"] = is_served.into();
            ok(&world, &format!("PUT {PATH}/{name}"), definition).await;

            delete(&world, definitions, name).await;
            assert!(objects_of(&world.api, &GroupResource::new("example.com", "widgets")).is_empty());
        }
    }
}
