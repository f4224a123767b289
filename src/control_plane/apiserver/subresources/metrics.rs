//! `metrics.k8s.io`: NodeMetrics and PodMetrics, computed on each read.
//!
//! Nodes and pods are selected as in their own lists. Those without metrics yet are left out of lists, as
//! metrics-server does. An APIService that gives the group to another server has precedence.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::negotiate::Format;
use crate::pipeline::Api;
use crate::pipeline::resolved_request::{ResolvedRequest, no_such_resource};
use crate::pipeline::select::Selection;
pub use crate::usage_source::UsageSource;
use crate::{encode, extension};
use skiff_object::pick::pick;
use skiff_object::selector::LabelQuery;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::view::Pod;
use skiff_object::{Answer, GroupResource, Key, List, Object, ObjectRef, Reply, Status, Target, Verb};
use skiff_resources::{Resource, metrics};
use skiff_store::KeyRange;

/// Maximum objects in a response with histories.
const HISTORIES_MAX: usize = 200;

/// Starts serving the group.
pub fn serve(api: &Api, source: Arc<dyn UsageSource>) {
    if api.usage.set(source).is_ok() {
        let resources = metrics::RESOURCES.iter().filter_map(|def| Resource::built_in(def, |_, _| true));
        resources.for_each(|resource| api.registry.add(Arc::new(resource)));
    }
}

/// Answers a read of the group.
pub async fn run(api: &Api, resolved: ResolvedRequest) -> Result<Answer, Status> {
    let source = api.usage.get().ok_or_else(no_such_resource)?;
    // The nodes and pods themselves.
    let of = GroupResource::new("", &resolved.resource.plural);
    let state = api.state();
    let read = |object: &ObjectRef| describe(api, &resolved, object, source.as_ref());
    let reply = match resolved.call.verb {
        Verb::Get => {
            let key = Key::new(&of, resolved.namespace(), resolved.name());
            let object = state.get(&key).ok_or_else(|| Status::not_found(&of, resolved.name()))?;
            source.prepare(nodes_of(&[object])).await;
            Reply::Tree { tree: read(object).ok_or_else(|| no_metrics(&resolved))?, created: false }
        }
        _ => {
            let selection = Selection::of(&resolved)?;
            let range = range_of(&of, resolved.namespace());
            let selected: Vec<_> = state.range(&range).filter(|object| selection.matches(object)).collect();
            source.prepare(nodes_of(&selected)).await;
            let items = selected.into_iter().filter_map(|object| {
                let bytes = encode::object(&read(object)?, resolved.version(), Format::JSON);
                let key = Key::new(&resolved.resource.name, object.key().namespace(), object.key().name());
                Some(Object::new(key, Default::default(), bytes))
            });
            Reply::List(List { items: items.collect(), ..List::default() })
        }
    };
    Ok(Answer { reply, warnings: resolved.warnings })
}

/// Answers a read of the group with skiff's parameter `history`: the last hour of each selected node or pod.
pub async fn history(api: &Api, target: &Target, selector: &str) -> Result<extension::Reply, Status> {
    let (source, labels) = (api.usage.get().ok_or_else(no_such_resource)?, LabelQuery::parse(selector)?);
    let (state, range) = (api.state(), range_of(&GroupResource::new("", &target.resource), &target.namespace));
    let named = state.range(&range).filter(|object| target.name.is_empty() || object.key().name() == target.name);
    let history = |object: &ObjectRef| match (object.key().namespace(), object.key().name()) {
        ("", node) => source.history(node, None),
        pod => source.history(&object.view::<Pod>().spec.node_name, Some(pod)),
    };
    let selected: Vec<_> = named.filter(|it| labels.matches(&it.meta().labels)).take(HISTORIES_MAX + 1).collect();
    if selected.len() > HISTORIES_MAX {
        return Err(Status::bad_request(format!("history is limited to {HISTORIES_MAX} {}", target.resource)));
    }
    source.prepare(nodes_of(&selected)).await;
    Ok(extension::Reply::json(&selected.into_iter().map(history).collect::<Vec<_>>()))
}

/// The names of these nodes, or of the nodes of these pods.
fn nodes_of(objects: &[&ObjectRef]) -> Vec<String> {
    let node = |object: &&ObjectRef| match object.key().namespace() {
        "" => object.key().name().to_owned(),
        _ => object.view::<Pod>().spec.node_name.clone(),
    };
    objects.iter().map(node).filter(|node| !node.is_empty()).collect::<BTreeSet<_>>().into_iter().collect()
}

fn range_of(resource: &GroupResource, namespace: &str) -> KeyRange {
    if namespace.is_empty() { KeyRange::resource(resource) } else { KeyRange::namespace(resource, namespace) }
}

fn describe(api: &Api, resolved: &ResolvedRequest, object: &ObjectRef, source: &dyn UsageSource) -> Option<Tree> {
    let (namespace, name) = (object.key().namespace(), object.key().name());
    let mut tree = match resolved.resource.is_namespaced() {
        true => source.pod(&object.view::<Pod>().spec.node_name, namespace, name),
        false => source.node(name),
    }?;
    let mut metadata = json!({"name": name, "creationTimestamp": api.now()});
    if !namespace.is_empty() {
        metadata.set("namespace", namespace);
    }
    if let Some(labels) = pick(&object.bytes(), "metadata.labels") {
        metadata.set("labels", labels);
    }
    tree.set("kind", &*resolved.resource.kind);
    tree.set("apiVersion", resolved.api_version());
    tree.set("metadata", metadata);
    Some(tree)
}

/// The error for an existing object without metrics yet.
fn no_metrics(resolved: &ResolvedRequest) -> Status {
    let kind = GroupResource::new(metrics::GROUP, &resolved.resource.kind.to_ascii_lowercase());
    match resolved.namespace() {
        "" => Status::not_found(&kind, resolved.name()),
        namespace => Status::not_found(&kind, &format!("{namespace}/{}", resolved.name())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::world;

    /// Has metrics only for the pod `busy` on node `n1`.
    struct Busy;

    impl UsageSource for Busy {
        fn node(&self, _: &str) -> Option<Tree> {
            None
        }

        fn pod(&self, node: &str, namespace: &str, name: &str) -> Option<Tree> {
            let container = json!({"name": "c", "usage": {"cpu": "1500m", "memory": "2Mi"}});
            let metrics = json!({"timestamp": "2026-01-01T00:00:00Z", "window": "15s", "containers": [container]});
            ((node, namespace, name) == ("n1", "default", "busy")).then_some(metrics)
        }
    }

    #[tokio::test]
    async fn pods_are_selected_as_in_their_own_list() {
        let world = world().await;
        let at = "/apis/metrics.k8s.io/v1beta1";
        assert_eq!(world.send(&format!("GET {at}/pods"), Tree::Null).await.0, 404);
        serve(&world.api, Arc::new(Busy));
        let account = json!({"metadata": {"name": "default"}});
        assert_eq!(world.send("POST /api/v1/namespaces/default/serviceaccounts", account).await.0, 201);
        for name in ["busy", "young"] {
            let pod = json!({
                "metadata": {"name": name, "labels": {"app": "web"}},
                "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]},
            });
            let (code, made) = world.send("POST /api/v1/namespaces/default/pods", pod).await;
            assert_eq!(code, 201, "{made}");
        }
        let list =
            async |query: &str| world.send(&format!("GET {at}/namespaces/default/pods{query}"), Tree::Null).await;
        let (code, found) = list("?labelSelector=app%3Dweb").await;
        assert_eq!((code, found.text("kind"), found.items("items").len()), (200, "PodMetricsList", 1), "{found}");
        let one = &found.items("items")[0];
        assert_eq!((one.text("metadata.name"), one.text("metadata.labels.app")), ("busy", "web"));
        assert_eq!(one.items("containers")[0].text("usage.cpu"), "1500m");
        assert_eq!(list("?labelSelector=app%3Dother").await.1.items("items").len(), 0);
        assert_eq!(list("?fieldSelector=metadata.name%3Dyoung").await.1.items("items").len(), 0);
        let (code, young) = list("/young").await;
        let expected = "podmetrics.metrics.k8s.io \"default/young\" not found";
        assert_eq!((code, young.text("message")), (404, expected));
        assert_eq!(list("/nobody").await.1.text("message"), "pods \"nobody\" not found");
        assert_eq!(list("?watch=true").await.0, 405);
        let (_, group) = world.send(&format!("GET {at}"), Tree::Null).await;
        let names: Vec<&str> = group.items("resources").iter().map(|resource| resource.text("name")).collect();
        assert_eq!(names, ["nodes", "pods"]);
        let table = [("accept", "application/json;as=Table;g=meta.k8s.io;v=v1")];
        let (_, table) = world.send_with(&format!("GET {at}/pods"), Tree::Null, &table).await;
        assert_eq!(table.items("rows")[0].get("cells"), Some(&json!(["busy", "1500m", "2Mi", "15s"])), "{table}");
    }
}
