//! API requests of one user.

use std::sync::Arc;

use bytes::Bytes;

use super::backend::{Backend, WatchStream};
use skiff_object::node_sync::QUIET;
use skiff_object::patch::merge;
use skiff_object::tree::json;
use skiff_object::{
    Body, Call, Key, Kind, List, Object, ObjectRef, Options, PatchKind, Reason, Reply, Revision, Status, Target, Tree,
    TreePath, User, Verb,
};

/// A typed client for one user. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    backend: Arc<dyn Backend>,
    user: Arc<User>,
    user_agent: Arc<str>,
}

/// Deletion propagation: what happens to dependents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    Background,
    Foreground,
    Orphan,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    pub grace_period_seconds: Option<i64>,
    /// Precondition: delete only the object with this UID.
    pub uid: Option<String>,
    pub resource_version: Option<String>,
    pub propagation: Option<Propagation>,
}

impl DeleteOptions {
    pub fn of_uid(uid: &str) -> Self {
        Self { uid: Some(uid.into()), ..Self::default() }
    }

    pub fn to_tree(&self) -> Tree {
        let mut tree = json!({"kind": "DeleteOptions", "apiVersion": "v1"});
        if let Some(seconds) = self.grace_period_seconds {
            tree.set("gracePeriodSeconds", seconds);
        }
        if let Some(uid) = &self.uid {
            tree.set("preconditions.uid", uid.as_str());
        }
        if let Some(version) = &self.resource_version {
            tree.set("preconditions.resourceVersion", version.as_str());
        }
        if let Some(propagation) = self.propagation {
            tree.set("propagationPolicy", format!("{propagation:?}"));
        }
        tree
    }
}

impl Client {
    /// `user_agent` names the component. The part before its first `/` is the default field manager.
    pub fn new(backend: Arc<dyn Backend>, user: Arc<User>, user_agent: &str) -> Self {
        Self { backend, user, user_agent: user_agent.into() }
    }

    /// The same backend with another user.
    pub fn acting_as(&self, user: Arc<User>) -> Self {
        Self { user, ..self.clone() }
    }

    pub fn user(&self) -> &User {
        &self.user
    }

    /// See [`Backend::is_offline`].
    pub fn is_offline(&self) -> bool {
        self.backend.is_offline()
    }

    /// Reads an object from the API, not from the cache.
    pub async fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Result<ObjectRef, Status> {
        let target = target(kind, namespace, name, "");
        object(kind, self.send(Verb::Get, target, Options::default(), Body::None).await?)
    }

    /// As [`Client::get`], but fails where a node would answer from its offline copy.
    pub async fn get_current(&self, kind: &Kind, namespace: &str, name: &str) -> Result<ObjectRef, Status> {
        let target = target(kind, namespace, name, "");
        let other = vec![(skiff_object::node_sync::CURRENT.into(), "1".into())];
        object(kind, self.send(Verb::Get, target, Options { other, ..Options::default() }, Body::None).await?)
    }

    /// As [`Client::get`], but returns `None` if the object does not exist.
    pub async fn find(&self, kind: &Kind, namespace: &str, name: &str) -> Result<Option<ObjectRef>, Status> {
        match self.get(kind, namespace, name).await {
            Ok(found) => Ok(Some(found)),
            Err(status) if status.is(Reason::NotFound) => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Lists one page, or all objects without a limit in `options`. An empty namespace selects all namespaces.
    pub async fn list(&self, kind: &Kind, namespace: &str, options: Options) -> Result<List, Status> {
        match self.send(Verb::List, target(kind, namespace, "", ""), options, Body::None).await? {
            Reply::List(list) => Ok(list),
            _ => Err(unexpected("a list")),
        }
    }

    /// Creates the object in `tree`. Missing `apiVersion` and `kind` are filled in.
    pub async fn create(&self, kind: &Kind, tree: Tree) -> Result<ObjectRef, Status> {
        let place = target(kind, tree.text("metadata.namespace"), "", "");
        object(kind, self.send(Verb::Create, place, Options::default(), Body::Tree(typed(kind, tree))).await?)
    }

    /// Replaces the object in `tree`. A `resourceVersion` in it is a precondition.
    pub async fn update(&self, kind: &Kind, tree: Tree) -> Result<ObjectRef, Status> {
        self.put(kind, "", tree).await
    }

    /// As [`Client::update`], for the status subresource.
    pub async fn update_status(&self, kind: &Kind, tree: Tree) -> Result<ObjectRef, Status> {
        self.put(kind, "status", tree).await
    }

    /// Replaces a subresource of the object in `tree`.
    pub async fn put(&self, kind: &Kind, subresource: &str, tree: Tree) -> Result<ObjectRef, Status> {
        let place = target(kind, tree.text("metadata.namespace"), tree.text("metadata.name"), subresource);
        object(kind, self.send(Verb::Update, place, Options::default(), Body::Tree(typed(kind, tree))).await?)
    }

    pub async fn patch(
        &self,
        kind: &Kind,
        key: &Key,
        subresource: &str,
        patch: PatchKind,
        body: &Tree,
    ) -> Result<ObjectRef, Status> {
        let place = target(kind, key.namespace(), key.name(), subresource);
        let body = Body::Patch(patch, Bytes::from(body.to_string()));
        object(kind, self.send(Verb::Patch, place, Options::default(), body).await?)
    }

    /// A merge patch whose result the server does not send back.
    pub async fn patch_quietly(&self, kind: &Kind, key: &Key, subresource: &str, body: &Tree) -> Result<(), Status> {
        let place = target(kind, key.namespace(), key.name(), subresource);
        let options = Options { other: vec![(QUIET.into(), "1".into())], ..Options::default() };
        let body = Body::Patch(PatchKind::Merge, Bytes::from(body.to_string()));
        self.send(Verb::Patch, place, options, body).await.map(drop)
    }

    /// As [`Client::update_status`], but sends only how `new` differs from `old`.
    pub async fn change_status(&self, kind: &Kind, old: &ObjectRef, new: &Tree) -> Result<(), Status> {
        let mut patch = merge::difference(&old.tree(), new);
        patch.set("metadata.resourceVersion", old.revision().to_string());
        self.patch_quietly(kind, old.key(), "status", &patch).await
    }

    /// Server-side apply as `manager`; `force` takes ownership of conflicting fields.
    pub async fn apply(&self, kind: &Kind, tree: Tree, manager: &str, force: bool) -> Result<ObjectRef, Status> {
        let place = target(kind, tree.text("metadata.namespace"), tree.text("metadata.name"), "");
        let options = Options { field_manager: manager.into(), force: Some(force), ..Options::default() };
        let body = Body::Patch(PatchKind::Apply, Bytes::from(typed(kind, tree).to_string()));
        object(kind, self.send(Verb::Patch, place, options, body).await?)
    }

    /// Deletes an object. Returns it if finalizers or a grace period delay the deletion.
    pub async fn delete(&self, kind: &Kind, key: &Key, options: &DeleteOptions) -> Result<Option<ObjectRef>, Status> {
        let place = target(kind, key.namespace(), key.name(), "");
        match self.send(Verb::Delete, place, Options::default(), Body::Tree(options.to_tree())).await? {
            Reply::Object { object, .. } => Ok(Some(object)),
            _ => Ok(None),
        }
    }

    /// Deletes all objects of `kind` in the namespace.
    pub async fn delete_all(&self, kind: &Kind, namespace: &str, options: &DeleteOptions) -> Result<(), Status> {
        let place = target(kind, namespace, "", "");
        self.send(Verb::DeleteCollection, place, Options::default(), Body::Tree(options.to_tree())).await.map(drop)
    }

    /// Creates a subresource such as `binding`, `eviction` or `token`.
    pub async fn post(&self, kind: &Kind, key: &Key, subresource: &str, tree: Tree) -> Result<Tree, Status> {
        let place = target(kind, key.namespace(), key.name(), subresource);
        match self.send(Verb::Create, place, Options::default(), Body::Tree(tree)).await? {
            Reply::Object { object, .. } => Ok(object.tree()),
            Reply::Tree { tree, .. } | Reply::Success(tree) => Ok(tree),
            Reply::List(_) | Reply::Accepted(_) => Err(unexpected("an object")),
        }
    }

    /// Reads a subresource such as `scale`.
    pub async fn read(&self, kind: &Kind, namespace: &str, name: &str, subresource: &str) -> Result<Tree, Status> {
        match self.send(Verb::Get, target(kind, namespace, name, subresource), Options::default(), Body::None).await? {
            Reply::Object { object, .. } => Ok(object.tree()),
            Reply::Tree { tree, .. } | Reply::Success(tree) => Ok(tree),
            Reply::List(_) | Reply::Accepted(_) => Err(unexpected("an object")),
        }
    }

    /// Creates a SubjectAccessReview. Returns whether the access is allowed.
    pub async fn review_access(&self, mut review: Tree) -> Result<bool, Status> {
        const GROUP: &str = "authorization.k8s.io";
        review.set("apiVersion", format!("{GROUP}/v1"));
        review.set("kind", "SubjectAccessReview");
        let place = Target {
            group: GROUP.into(),
            version: "v1".into(),
            resource: "subjectaccessreviews".into(),
            ..Target::default()
        };
        match self.send(Verb::Create, place, Options::default(), Body::Tree(review)).await? {
            Reply::Tree { tree, .. } => Ok(tree.flag("status.allowed") == Some(true)),
            Reply::Object { object, .. } => Ok(object.tree().flag("status.allowed") == Some(true)),
            _ => Err(unexpected("a review")),
        }
    }

    /// Watches a collection from `options.resource_version` on.
    pub async fn watch(&self, kind: &Kind, namespace: &str, options: Options) -> Result<WatchStream, Status> {
        let place = target(kind, namespace, "", "");
        self.backend.watch(self.call_of(Verb::Watch, place, options, Body::None)).await
    }

    /// Sends any other request.
    pub async fn send(&self, verb: Verb, target: Target, options: Options, body: Body) -> Result<Reply, Status> {
        let started = std::time::Instant::now();
        let answer = self.backend.call(self.call_of(verb, target, options, body)).await;
        super::metrics::count(verb, answer.as_ref().err(), started.elapsed());
        Ok(answer?.reply)
    }

    fn call_of(&self, verb: Verb, target: Target, options: Options, body: Body) -> Call {
        Call { user: self.user.clone(), verb, target, options, body, user_agent: self.user_agent.clone() }
    }
}

/// The resource path of a request.
pub fn target(kind: &Kind, namespace: &str, name: &str, subresource: &str) -> Target {
    Target {
        group: kind.group.to_string(),
        version: kind.version.to_string(),
        resource: kind.plural.to_string(),
        namespace: if kind.namespaced { namespace.into() } else { String::new() },
        name: name.into(),
        subresource: subresource.into(),
    }
}

fn typed(kind: &Kind, mut tree: Tree) -> Tree {
    tree.set_default("apiVersion", kind.api_version());
    tree.set_default("kind", &*kind.kind);
    tree
}

/// The object in a reply. The final state of a deleted object, such as a namespace without its last finalizer, is a
/// tree.
fn object(kind: &Kind, reply: Reply) -> Result<ObjectRef, Status> {
    match reply {
        Reply::Object { object, .. } => Ok(object),
        Reply::Tree { tree, .. } if tree.has("metadata.name") => {
            let key = Key::new(&kind.resource(), tree.text("metadata.namespace"), tree.text("metadata.name"));
            let revision = tree.text("metadata.resourceVersion").parse().map_or(Revision::ZERO, Revision);
            Ok(Object::new(key, revision, tree.to_string().into()))
        }
        _ => Err(unexpected("an object")),
    }
}

fn unexpected(wanted: &str) -> Status {
    Status::internal(format!("unexpected response: the server did not return {wanted}"))
}
