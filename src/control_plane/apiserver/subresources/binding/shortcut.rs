//! A shortcut for the scheduler's Bindings, which add a node's name and some labels to a pod.
//!
//! It copies the other fields from the stored bytes, and stores exactly what the whole pipeline would. The pipeline takes
//! every Binding that does more or may be refused.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::set_scheduled;
use skiff_object::codec::json::to_json;
use skiff_object::schema::{Schema, Shape, builtin};
use skiff_object::tree::{Map, Tree, TreePath, json};
use skiff_object::{Object, Timestamp, names};
use skiff_resources::check::Field;
use skiff_resources::labels::check_labels;
use skiff_resources::path::collect_errors;
use skiff_store::Payload;
use skiff_store::command::OBJECT_BYTES_MAX;

/// Room for the node's name, its labels and the condition.
const ADDED_BYTES: usize = 512;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct StoredPod<'a> {
    kind: &'a str,
    api_version: &'a str,
    #[serde(borrow)]
    metadata: Fields<'a>,
    spec: Fields<'a>,
    status: Tree,
}

/// The fields of a struct in their stored order, each with its JSON.
struct Fields<'a>(Vec<(&'a str, Cow<'a, [u8]>)>);

struct FieldsVisitor;

/// The payload of `pod` after `binding`. `None` leaves the Binding to the pipeline.
pub fn bound(pod: &Object, binding: &Tree, now: Timestamp) -> Option<Payload> {
    if !is_plain(binding) {
        return None;
    }
    let bytes = pod.bytes();
    let stored = serde_json::from_str(std::str::from_utf8(&bytes).ok()?).ok()?;
    let StoredPod { kind, api_version, mut metadata, mut spec, status } = stored;
    let schema = builtin().kind(api_version, kind)?;

    let uid = binding.text("metadata.uid");
    let is_other_pod = !uid.is_empty() && uid != pod.meta().uid();
    let has_obstacle = ["nodeName", "schedulingGates"].iter().any(|name| spec.get(name).is_some());
    if is_other_pod || has_obstacle || pod.meta().is_deleting() || metadata.get("selfLink").is_some() {
        return None;
    }

    spec.set("nodeName", &binding["target"]["name"], schema.child("spec")?)?;
    if let Some(added) = binding.map("metadata.labels").filter(|added| !added.is_empty()) {
        let mut labels = match metadata.get("labels") {
            Some(json) => serde_json::from_slice::<Tree>(json).ok()?,
            None => Map::new().into(),
        };
        labels.as_object_mut()?.extend(added.clone());
        metadata.set("labels", &labels, schema.child("metadata")?)?;
    }
    metadata.set("resourceVersion", &"".into(), schema.child("metadata")?)?;
    let mut rest = json!({"status": status});
    rest.unset("status.nominatedNodeName");
    set_scheduled(&mut rest, now);

    let mut out = Vec::with_capacity(bytes.len() + ADDED_BYTES);
    out.extend_from_slice(br#"{"kind":"Pod","apiVersion":"v1","metadata":"#);
    let revision_at = metadata.write(&mut out)?;
    out.extend_from_slice(br#","spec":"#);
    spec.write(&mut out);
    out.extend_from_slice(br#","status":"#);
    out.extend(to_json(&rest["status"], schema.child("status")));
    out.push(b'}');

    // The pipeline makes room by dropping the managed fields.
    if out.len() > OBJECT_BYTES_MAX {
        return None;
    }
    Some(Payload { bytes: out.into(), revision_at: u32::try_from(revision_at).ok()? })
}

/// Whether the Binding brings only a valid node name and valid labels, which no other field of a pod constrains.
fn is_plain(binding: &Tree) -> bool {
    binding.map("metadata.annotations").is_none_or(Map::is_empty)
        && binding.text("metadata.resourceVersion").is_empty()
        && names::is_dns1123_subdomain(binding.text("target.name")).is_empty()
        && collect_errors(|errors| check_labels(&Field::root(binding).child("metadata.labels"), errors)).is_empty()
}

impl Fields<'_> {
    fn get(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, json)| &**json)
    }

    /// Replaces a field, or inserts it in the order of `schema`.
    fn set(&mut self, name: &'static str, value: &Tree, schema: Schema<'_>) -> Option<()> {
        let Shape::Struct { fields, .. } = schema.shape() else { return None };
        let earlier = &fields[..fields.iter().position(|field| field.name == name)?];

        self.0.retain(|(known, _)| *known != name);
        let at = self.0.iter().take_while(|(known, _)| earlier.iter().any(|field| field.name == *known)).count();
        self.0.insert(at, (name, to_json(value, schema.child(name)).into()));
        Some(())
    }

    /// Returns where the digits of the revision belong, if the struct has one.
    fn write(&self, out: &mut Vec<u8>) -> Option<usize> {
        let mut revision_at = None;
        out.push(b'{');
        for (at, (name, json)) in self.0.iter().enumerate() {
            out.extend_from_slice(if at == 0 { b"\"" } else { b",\"" });
            out.extend_from_slice(name.as_bytes());
            out.extend_from_slice(b"\":");
            if *name == "resourceVersion" {
                revision_at = Some(out.len() + 1);
            }
            out.extend_from_slice(json);
        }
        out.push(b'}');
        revision_at
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Fields<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(FieldsVisitor)
    }
}

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Fields<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a struct")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Vec::new();
        while let Some((name, value)) = map.next_entry::<&str, &RawValue>()? {
            fields.push((name, Cow::Borrowed(value.get().as_bytes())));
        }
        Ok(Fields(fields))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, world};
    use skiff_object::ObjectRef;
    use skiff_object::kind::POD;

    const PODS: &str = "/api/v1/namespaces/default/pods";

    /// A server with the pod `web`, which has these fields besides a container.
    async fn with_pod(fields: &[(&str, Tree)]) -> World {
        let world = world().await;
        world.ok("POST /api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "default"}})).await;
        let mut pod = json!({"metadata": {"name": "web"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        for (path, value) in fields {
            pod.set(path, value.clone());
        }
        world.ok(&format!("POST {PODS}"), pod).await;
        world
    }

    fn stored(world: &World) -> ObjectRef {
        world.api.state().get(&POD.key("default", "web")).unwrap().clone()
    }

    fn binding(fields: &[(&str, Tree)]) -> Tree {
        let mut binding = json!({"metadata": {"name": "web"}, "target": {"kind": "Node", "name": "n1"}});
        for (path, value) in fields {
            binding.set(path, value.clone());
        }
        binding
    }

    #[tokio::test]
    async fn the_shortcut_stores_the_same_bytes_as_the_pipeline() {
        let rich = [
            ("metadata.labels", json!({"app": "web", "zone": "old", "zz": ""})),
            ("metadata.annotations", json!({"note": "<\"nodeName\":\n\u{2028}"})),
            ("metadata.finalizers", json!(["example.com/hold"])),
            ("spec.hostNetwork", json!(true)),
            ("spec.nodeSelector", json!({"nodeName": "x"})),
        ];
        let refused = json!({"status": {"nominatedNodeName": "n2", "conditions": [
            {"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}, {"type": "Other", "status": "True"},
        ]}});
        for (fields, status) in [(&[][..], None), (&rich[..], Some(&refused))] {
            for labels in [json!({}), json!({"zone": "a", "b": "c"})] {
                let world = with_pod(fields).await;
                if let Some(status) = status {
                    let merge = [("content-type", "application/merge-patch+json")];
                    let patched = world.send_with(&format!("PATCH {PODS}/web/status"), status.clone(), &merge).await;
                    assert_eq!(patched.0, 200);
                }
                let pod = stored(&world);
                let mut binding = binding(&[("metadata.labels", labels), ("metadata.uid", pod.meta().uid().into())]);
                let short = bound(&pod, &binding, world.api.now()).unwrap();

                // A version leads through the pipeline.
                binding.set("metadata.resourceVersion", pod.revision().to_string());
                assert_eq!(bound(&pod, &binding, world.api.now()), None);
                world.ok(&format!("POST {PODS}/web/binding"), binding).await;
                assert_eq!(short, Payload::of_object(&stored(&world)));
            }
        }
    }

    #[tokio::test]
    async fn anything_but_a_plain_binding_goes_through_the_pipeline() {
        let takes_shortcut =
            |world: &World, fields: &[(&str, Tree)]| bound(&stored(world), &binding(fields), world.api.now()).is_some();
        let world = with_pod(&[]).await;
        assert!(takes_shortcut(&world, &[]));
        assert!(!takes_shortcut(&world, &[("metadata.uid", json!("other"))]));
        assert!(!takes_shortcut(&world, &[("metadata.annotations", json!({"a": "b"}))]));
        assert!(!takes_shortcut(&world, &[("metadata.labels", json!({"a": "not valid"}))]));
        assert!(!takes_shortcut(&world, &[("target.name", json!("Not_Valid"))]));

        assert!(!takes_shortcut(&with_pod(&[("spec.nodeName", json!("n2"))]).await, &[]));
        assert!(!takes_shortcut(&with_pod(&[("spec.schedulingGates", json!([{"name": "gate"}]))]).await, &[]));

        let world = with_pod(&[("metadata.finalizers", json!(["example.com/hold"]))]).await;
        world.ok(&format!("DELETE {PODS}/web"), Tree::Null).await;
        assert!(!takes_shortcut(&world, &[]));
    }

    #[tokio::test]
    async fn a_dry_run_binds_nothing() {
        let world = with_pod(&[]).await;
        world.ok(&format!("POST {PODS}/web/binding?dryRun=All"), binding(&[])).await;
        assert_eq!(stored(&world).node_name(), None);

        world.ok(&format!("POST {PODS}/web/binding"), binding(&[])).await;
        assert_eq!(stored(&world).node_name(), Some("n1"));
    }
}
