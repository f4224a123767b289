//! OpenAPI documents: what `kubectl explain`, client-side validation and code generators read.
//!
//! They are built on demand from the schema table, the registry and the descriptions, and are kept for a minute.
//! v3 has one document per group version; v2 has a single one.

mod cache;
mod custom;
mod definitions;
mod descriptions;
mod document;
mod endpoints;
mod paths;
mod proto;
mod serve;

use sha2::{Digest, Sha256};

use skiff_object::gvk::join_api_version;
use skiff_object::schema::builtin;
use skiff_object::tree::{Map, Tree, json};
use skiff_resources::{Group, Resource, ResourceVersion, SchemaRef, Served};

use definitions::Definitions;

pub use cache::Cache;
pub use descriptions::Descriptions;
pub use serve::serve;

/// Request and response kinds common to all group versions.
const COMMON: &[&str] = &["DeleteOptions", "Status", "Patch", "WatchEvent", "APIResourceList"];

/// An OpenAPI version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    V2,
    V3,
}

impl Form {
    fn reference(self, name: &str) -> Tree {
        let folder = match self {
            Self::V2 => "#/definitions",
            Self::V3 => "#/components/schemas",
        };
        json!({"$ref": format!("{folder}/{name}")})
    }
}

/// `/openapi/v3`: the documents' URLs, with hashes for caching.
pub fn index(served: &Served) -> Tree {
    let versions = group_versions(served).map(|(group, version)| (path_of(&group.name, version), hash(group, version)));
    let own = endpoints::own(served).into_iter().map(|endpoint| (endpoint.document, own_hash()));
    let entry = |(name, hash)| {
        let url = format!("/openapi/v3/{name}?hash={hash}");
        (name, json!({"serverRelativeURL": url}))
    };
    let paths: Map = versions.chain(own).map(entry).collect();
    json!({"paths": paths})
}

/// The hash of a document of `/openapi/v3/`; `None` if there is none.
pub fn hash_of(served: &Served, name: &str) -> Option<String> {
    match group_versions(served).find(|(group, version)| path_of(&group.name, version) == name) {
        Some((group, version)) => Some(hash(group, version)),
        None => endpoints::own(served).iter().any(|endpoint| endpoint.document == name).then(own_hash),
    }
}

/// The documents of the server's own endpoints depend only on skiff's version.
fn own_hash() -> String {
    digest([env!("CARGO_PKG_VERSION")])
}

fn is_custom(group: &Group, version: &str) -> bool {
    resources(group, version).all(|(resource, _)| resource.is_custom)
}

/// Changes whenever any document does.
fn hash_of_all(served: &Served) -> String {
    digest(group_versions(served).map(|(group, version)| hash(group, version)))
}

/// Changes whenever the document of a group version does.
pub fn hash(group: &Group, version: &str) -> String {
    let described = resources(group, version).map(|(resource, at)| {
        let subresources: Vec<&str> = at.subresources.iter().map(|sub| sub.name()).collect();
        let schema = match &at.schema {
            SchemaRef::Named(name) => *name,
            SchemaRef::Own(schema) => schema.stamp.as_str(),
        };
        format!("{}/{}/{}/{subresources:?}{schema}", resource.name, at.name, resource.kind)
    });
    digest(
        [env!("CARGO_PKG_VERSION").to_owned(), skiff_resources::descriptions::LEN.to_owned()]
            .into_iter()
            .chain(described),
    )
}

pub fn digest(texts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
    let mut digest = Sha256::new();
    texts.into_iter().for_each(|text| digest.update(text));
    digest.finalize().iter().map(|byte| format!("{byte:02X}")).collect()
}

fn path_of(group: &str, version: &str) -> String {
    if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") }
}

fn group_versions(served: &Served) -> impl Iterator<Item = (&Group, &str)> {
    served.groups().flat_map(|group| group.versions.iter().map(move |version| (group, &**version)))
}

fn resources<'s>(group: &'s Group, version: &str) -> impl Iterator<Item = (&'s Resource, &'s ResourceVersion)> {
    group.resources().filter_map(move |resource| Some((&**resource, resource.version(version)?)))
}

/// Adds the definitions that a resource's operations name.
fn describe(needed: &mut Definitions, resource: &Resource, at: &ResourceVersion) {
    let meta = |kind: &&str| format!("apimachinery.pkg.apis.meta.v1.{kind}");
    COMMON.iter().map(meta).for_each(|name| needed.add(&name));
    match &at.schema {
        SchemaRef::Named(name) => {
            needed.add(name);
            needed.add(&format!("{name}List"));
        }
        SchemaRef::Own(..) => custom::describe(needed, resource, at),
    }
    for subresource in &at.subresources {
        if let Some(kind) = paths::kind_of(subresource, resource, at)
            && let Some(schema) = builtin().kind(&join_api_version(&kind.group, &kind.version), &kind.kind)
        {
            needed.add(&schema.node().name);
        }
    }
}

/// The name of a resource's definition at a version.
fn definition_name(resource: &Resource, at: &ResourceVersion) -> String {
    match &at.schema {
        SchemaRef::Named(name) => (*name).to_owned(),
        SchemaRef::Own(..) => custom::name(resource, at, &resource.kind),
    }
}

fn list_definition_name(resource: &Resource, at: &ResourceVersion) -> String {
    match &at.schema {
        SchemaRef::Named(name) => format!("{name}List"),
        SchemaRef::Own(..) => custom::name(resource, at, &resource.list_kind),
    }
}

#[cfg(test)]
mod tests;
