//! Encodes trees and Statuses in the negotiated format.

use std::borrow::Cow;

use bytes::Bytes;

use skiff_object::codec::indent::{Depths, Indenter};
use skiff_object::codec::{json, protobuf, yaml};
use skiff_object::gvk::join_api_version;
use skiff_object::pick::Fields;
use skiff_object::schema::{Schema, builtin};
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Encoding, Status};
use skiff_resources::{Resource, ResourceVersion, SchemaRef};
use skiff_store::Payload;

use super::negotiate::Format;

/// Encodes an object of a resource.
pub fn object(tree: &Tree, version: &ResourceVersion, format: Format) -> Bytes {
    // A subresource may return a different kind than its resource.
    let own = builtin().kind(tree.text("apiVersion"), tree.text("kind"));
    in_encoding(tree, own.or_else(|| order_of(version)), format)
}

/// The schema that determines field order. Fields of custom objects are always sorted by name.
fn order_of(version: &ResourceVersion) -> Option<Schema<'_>> {
    match &version.schema {
        SchemaRef::Own(_) => None,
        schema => schema.of(builtin()),
    }
}

/// Encodes the canonical JSON of an object. Only protobuf needs the schema.
pub fn from_json(json: Bytes, schema: Option<Schema<'_>>, format: Format) -> Bytes {
    match (format.encoding, schema) {
        (Encoding::Yaml, _) => in_yaml(&Fields::Whole.parse(&json)),
        (Encoding::Protobuf, Some(schema)) => protobuf::transcode(&json, schema).into(),
        _ if format.pretty => {
            let mut indented = Indenter::limited().whole(&json);
            indented.push(b'\n');
            indented.into()
        }
        _ => json,
    }
}

/// Encodes a tree of any kind.
pub fn plain(tree: &Tree, format: Format) -> Bytes {
    in_encoding(tree, of_kind(tree, format), format)
}

/// The schema of a tree's kind. Partial metadata gets one only if the encoding needs it: its JSON contains just the
/// fields present.
fn of_kind(tree: &Tree, format: Format) -> Option<Schema<'static>> {
    let (api_version, kind) = (tree.text("apiVersion"), tree.text("kind"));
    match api_version.starts_with("meta.k8s.io/") {
        true if format.encoding != Encoding::Protobuf => None,
        true => builtin().named(&format!("apimachinery.pkg.apis.meta.v1.{kind}")),
        // The document of the core group has no `apiVersion`.
        false if kind == "APIResourceList" && format.encoding != Encoding::Protobuf => builtin().kind("v1", kind),
        false => builtin().kind(api_version, kind),
    }
}

/// A `metav1.Status`.
pub fn status(tree: &Tree, format: Format) -> Bytes {
    in_encoding(tree, builtin().named("apimachinery.pkg.apis.meta.v1.Status"), format)
}

/// A length-prefixed watch event.
pub fn protobuf_event(kind: &str, object: &[u8]) -> Bytes {
    let event = protobuf::watch_event(kind, object);
    let len = u32::try_from(event.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&len[..], &event].concat().into()
}

fn in_encoding(tree: &Tree, schema: Option<Schema<'_>>, format: Format) -> Bytes {
    match (format.encoding, schema) {
        (Encoding::Yaml, _) => in_yaml(tree),
        (Encoding::Protobuf, Some(schema)) => protobuf::encode(tree, schema).into(),
        _ => from_json(json::to_json(tree, schema).into(), None, format),
    }
}

fn in_yaml(tree: &Tree) -> Bytes {
    let mut depths = Depths::default();
    depths.add(tree, 0);
    // Compact JSON is YAML too.
    if depths.are_excessive() { json::to_json(tree, None).into() } else { yaml::to_yaml(tree).into() }
}

/// Encodes an object in the storage version for the store.
pub fn payload(tree: &Tree, resource: &Resource) -> Result<Payload, Status> {
    let schema = match resource.is_custom {
        true => None,
        false => {
            Some(storage_schema(resource).ok_or_else(|| Status::internal(format!("{} has no schema", resource.name)))?)
        }
    };
    let encoded = json::encode(tree, schema);
    let revision_at = u32::try_from(encoded.revision_at).unwrap_or_default();
    Ok(Payload { bytes: encoded.bytes.into(), revision_at })
}

/// The schema of the version that objects are stored in.
fn storage_schema(resource: &Resource) -> Option<Schema<'_>> {
    let stored = resource.versions.iter().find(|version| resource.api_version(&version.name) == resource.storage);
    match stored {
        Some(version) => version.schema.of(builtin()),
        None => builtin().kind(&resource.storage, &resource.kind),
    }
}

/// Converts the tree to `version` of the resource's group. Borrows it if it has that version.
pub fn in_version<'t>(tree: &'t Tree, resource: &Resource, version: &str) -> Cow<'t, Tree> {
    let wanted = join_api_version(&resource.group, version);
    convert(tree, resource, &wanted)
}

/// Converts the tree to the storage version.
pub fn in_storage(tree: Tree, resource: &Resource) -> Tree {
    let wanted = resource.storage.to_string();
    match convert(&tree, resource, &wanted) {
        Cow::Borrowed(_) => tree,
        Cow::Owned(converted) => converted,
    }
}

fn convert<'t>(tree: &'t Tree, resource: &Resource, wanted: &str) -> Cow<'t, Tree> {
    let now = tree.text("apiVersion");
    if now == wanted || now.is_empty() || tree.text("kind") != resource.kind {
        return Cow::Borrowed(tree);
    }
    let mut converted = resource.rules.convert(tree.clone(), now, wanted);
    converted.set("apiVersion", wanted);
    Cow::Owned(converted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indentation_does_not_multiply_a_deep_object() {
        let nested =
            |depth, len| (1..depth).fold(Tree::Array(vec![Tree::Null; len]), |inner, _| Tree::Array(vec![inner]));
        for format in [Format { pretty: true, ..Format::JSON }, Format { encoding: Encoding::Yaml, ..Format::JSON }] {
            let lines = |tree| in_encoding(&tree, None, format).iter().filter(|byte| **byte == b'\n').count();
            assert!(in_encoding(&nested(100, 100_000), None, format).len() < 5 << 20);
            assert!(format.pretty || lines(nested(100, 30_000)) <= 1, "deep YAML is wholly compact");
            assert!(lines(nested(100, 100)) >= 100, "a small object is indented at any depth");
            assert!(lines(nested(10, 220_000)) >= 220_000, "and so is a large one of ordinary depth");
        }
    }
}
