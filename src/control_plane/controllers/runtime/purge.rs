//! Deletes a namespace's objects, both local and in aggregated APIs.
//!
//! Aggregated objects are not cached, so the remaining ones are listed here and reported in [`Failure::leftovers`].

use std::collections::BTreeMap;
use std::sync::Arc;

use super::plan::Failure;
use skiff_client::{Client, DeleteOptions, Propagation, target};
use skiff_object::kind::NAMESPACE;
use skiff_object::{Body, Kind, Options, Reason, Reply, Status, Target, Tree, TreePath, Verb};

/// The objects to delete from a namespace.
#[derive(Clone, Debug, Default)]
pub struct Purge {
    pub namespace: String,
    pub kinds: Vec<Kind>,
    /// Aggregated group versions whose objects are all deleted.
    pub aggregated: Vec<(String, String)>,
}

/// What a purge could not delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leftovers {
    /// Group versions whose resources could not be discovered, and why.
    pub undiscovered: BTreeMap<String, String>,
    /// Why objects could not be deleted.
    pub errors: Vec<String>,
    /// Objects of aggregated APIs that are left, by `resource.group`.
    pub counts: BTreeMap<String, usize>,
    /// How many of them each finalizer holds.
    pub finalizers: BTreeMap<String, usize>,
}

/// Continues after a failure, so that one rejecting webhook does not block other deletions.
pub(super) async fn run(client: &Client, purge: &Purge) -> Result<(), Failure> {
    confirm_terminating(client, &purge.namespace).await?;

    let mut left = Leftovers::default();
    for kind in &purge.kinds {
        delete_all(client, kind, &purge.namespace, &mut left).await;
    }
    for (group, version) in &purge.aggregated {
        match discover(client, group, version).await {
            Ok(resources) => {
                for (kind, verbs) in resources {
                    empty(client, &kind, &verbs, &purge.namespace, &mut left).await;
                }
            }
            Err(status) => drop(left.undiscovered.insert(format!("{group}/{version}"), status.message)),
        }
    }
    if left == Leftovers::default() {
        return Ok(());
    }
    left.errors.sort();
    let counts = left.counts.iter().map(|(resource, count)| format!("{count} {resource} are left"));
    let why = left.errors.iter().chain(left.undiscovered.values()).cloned().chain(counts).collect::<Vec<_>>();
    let failure = Failure::new("empty the namespace", Reason::Conflict, why.join(", "));
    Err(Failure { leftovers: Some(Arc::new(left)), ..failure })
}

/// The cache may still show a namespace that was finalized by hand and created again.
async fn confirm_terminating(client: &Client, namespace: &str) -> Result<(), Failure> {
    match client.get(&NAMESPACE, "", namespace).await {
        Ok(current) if current.meta().is_deleting() => Ok(()),
        Ok(_) => Err(Failure::new("check", Reason::Conflict, format!("the namespace {namespace} is not terminating"))),
        Err(status) => Err(Failure::new("get", status.reason, status.message)),
    }
}

fn options() -> DeleteOptions {
    DeleteOptions { propagation: Some(Propagation::Background), ..DeleteOptions::default() }
}

/// Returns whether `deletecollection` succeeded.
async fn delete_all(client: &Client, kind: &Kind, namespace: &str, left: &mut Leftovers) -> bool {
    match client.delete_all(kind, namespace, &options()).await {
        Ok(()) => true,
        Err(status) if is_unsupported(&status) => false,
        Err(status) => {
            left.errors.push(status.message);
            true
        }
    }
}

fn is_unsupported(status: &Status) -> bool {
    matches!(status.reason, Reason::NotFound | Reason::MethodNotAllowed)
}

/// The namespaced resources of an aggregated API that can be deleted, with their verbs.
async fn discover(client: &Client, group: &str, version: &str) -> Result<Vec<(Kind, Vec<String>)>, Status> {
    let place = Target { group: group.into(), version: version.into(), ..Target::default() };
    let document = match client.send(Verb::Get, place, Options::default(), Body::None).await? {
        Reply::Tree { tree, .. } => tree,
        _ => return Err(Status::internal(format!("{group}/{version} has no discovery document"))),
    };
    let resources = document.items("resources").iter().filter_map(|resource| {
        let verbs: Vec<String> = resource.items("verbs").iter().filter_map(Tree::as_str).map(str::to_owned).collect();
        let name = resource.text("name");
        let counts = resource.flag("namespaced") == Some(true) && !name.contains('/') && has(&verbs, "delete");
        let kind = Kind {
            group: group.to_owned().into(),
            version: version.to_owned().into(),
            kind: resource.text("kind").to_owned().into(),
            plural: name.to_owned().into(),
            namespaced: true,
        };
        counts.then_some((kind, verbs))
    });
    Ok(resources.collect())
}

fn has(verbs: &[String], verb: &str) -> bool {
    verbs.iter().any(|known| known == verb)
}

/// Deletes all objects of an aggregated resource and records the remaining ones.
async fn empty(client: &Client, kind: &Kind, verbs: &[String], namespace: &str, left: &mut Leftovers) {
    let can_list = has(verbs, "list");
    let errors = left.errors.len();
    let deleted = has(verbs, "deletecollection") && delete_all(client, kind, namespace, left).await;
    if !deleted && can_list {
        for item in list(client, kind, namespace, left).await {
            let key = kind.key(namespace, item.text("metadata.name"));
            match client.delete(kind, &key, &options()).await {
                Err(status) if !is_unsupported(&status) => left.errors.push(status.message),
                _ => (),
            }
        }
    }
    if !can_list || left.errors.len() > errors {
        return;
    }
    let items = list(client, kind, namespace, left).await;
    if items.is_empty() {
        return;
    }
    let mut held = false;
    for finalizer in items.iter().flat_map(|item| item.items("metadata.finalizers")).filter_map(Tree::as_str) {
        *left.finalizers.entry(finalizer.into()).or_default() += 1;
        held = true;
    }
    left.counts.insert(format!("{}.{}", kind.plural, kind.group), items.len());
    if !held {
        let resource = format!("{}/{}, Resource={}", kind.group, kind.version, kind.plural);
        left.errors.push(format!("unexpected items still remain in namespace: {namespace} for gvr: {resource}"));
    }
}

async fn list(client: &Client, kind: &Kind, namespace: &str, left: &mut Leftovers) -> Vec<Tree> {
    match client.send(Verb::List, target(kind, namespace, "", ""), Options::default(), Body::None).await {
        Ok(Reply::Tree { tree, .. }) => tree.items("items").to_vec(),
        Ok(_) => Vec::new(),
        Err(status) if is_unsupported(&status) => Vec::new(),
        Err(status) => {
            left.errors.push(status.message);
            Vec::new()
        }
    }
}

#[cfg(test)]
mod tests {

    use futures_util::future::BoxFuture;
    use parking_lot::Mutex;

    use super::*;
    use crate::testing::situation;
    use skiff_client::{Backend, WatchStream};
    use skiff_object::kind::SECRET;
    use skiff_object::{Answer, Call, ObjectRef, User};

    /// Answers every call with the namespace, and notes its verb.
    struct Server {
        namespace: ObjectRef,
        verbs: Mutex<Vec<Verb>>,
    }

    impl Backend for Server {
        fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
            self.verbs.lock().push(call.verb);
            let reply = Reply::Object { object: self.namespace.clone(), created: false };
            Box::pin(async { Ok(Answer { reply, warnings: Vec::new() }) })
        }

        fn watch(&self, _: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
            unreachable!()
        }
    }

    #[tokio::test]
    async fn a_namespace_that_was_created_again_keeps_its_objects() {
        for (namespace, is_purged) in [("ns a", false), ("ns a deleting", true)] {
            let server = Arc::new(Server { namespace: situation(namespace).remove(0), verbs: Mutex::default() });
            let client = Client::new(server.clone(), Arc::new(User::default()), "test");
            let purge = Purge { namespace: "a".into(), kinds: vec![SECRET.clone()], ..Purge::default() };

            let result = run(&client, &purge).await;
            assert!(is_purged || result.is_err());
            assert_eq!(*server.verbs.lock() != [Verb::Get], is_purged);
        }
    }
}
