//! Custom resources: builds registry entries from CustomResourceDefinitions.
//!
//! A definition becomes a [`Resource`] like the built-in ones; only this module and `api::crd` tell
//! them apart, besides [`Resource::is_custom`].

pub mod embedded;
pub(crate) mod expressions;
mod rules;
mod schema;

use std::sync::Arc;

pub use rules::CustomRules;
pub use schema::CustomSchema;

use skiff_object::gvk::join_api_version;
use skiff_object::pick;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{GroupResource, Object};

use super::column::{Columns, CustomColumn};
use super::def::{ScalePaths, Scope, Subresource, Verbs};
use super::registry::version_rank;
use super::resource::{Resource, ResourceVersion, RulesRef, SchemaRef, Text};
use super::table;

/// Fields of a definition that its outline omits: schemas and managed fields, which are most of its size.
const DETAILS: &[&[&str]] = &[
    &["spec", "versions", "schema"],
    &["metadata", "managedFields"],
    &["metadata", "annotations", "kubectl.kubernetes.io/last-applied-configuration"],
];

/// A definition without its schemas.
pub fn outline(definition: &Object) -> Tree {
    pick::without(&definition.bytes(), DETAILS).unwrap_or_default()
}

/// The resource that a definition's accepted names and served versions describe; `None` if it
/// serves no version. `outline` is [`outline`] of the definition.
pub fn resource_of(definition: &Object, outline: &Tree) -> Option<Resource> {
    let bytes = definition.bytes();
    let definition = outline;
    let group = definition.text("spec.group").to_owned();
    let names = definition.at("status.acceptedNames")?;
    let name = |path: &str| Text::from(names.text(path).to_owned());
    let list = |path: &str| names.items(path).iter().filter_map(|n| Some(Text::from(n.as_str()?.to_owned()))).collect();
    let all = definition.items("spec.versions");
    let mut served: Vec<&Tree> = all.iter().filter(|version| version.flag("served") == Some(true)).collect();
    served.sort_by_key(|version| std::cmp::Reverse(version_rank(version.text("name"))));
    let storage = all.iter().find(|version| version.flag("storage") == Some(true))?.text("name");
    let rules = CustomRules::of(definition, &bytes);
    let version = |version: &&Tree| {
        let schema = rules.version(&join_api_version(&group, version.text("name")))?.schema.clone();
        Some(version_of(version, &served, schema, names.text("kind"), &group))
    };
    let versions: Vec<ResourceVersion> = served.iter().filter_map(version).collect();
    let is_terminating = definition.has("metadata.deletionTimestamp");
    (!versions.is_empty()).then(|| Resource {
        kind: name("kind"),
        list_kind: name("listKind"),
        plural: name("plural"),
        singular: name("singular"),
        short_names: list("shortNames"),
        categories: list("categories"),
        scope: if definition.text("spec.scope") == "Namespaced" { Scope::Namespaced } else { Scope::Cluster },
        versions,
        verbs: if is_terminating { Verbs::CustomTerminating } else { Verbs::Custom },
        rules: RulesRef::Shared(Arc::new(rules)),
        is_custom: true,
        storage: join_api_version(&group, storage).into(),
        name: GroupResource::new(&group, names.text("plural")),
        stored_as: GroupResource::new(&group, names.text("plural")),
        group: group.into(),
    })
}

/// The deprecation warning of a version, or an empty string. `served` is sorted, the newest version first.
fn deprecation_of(version: &Tree, served: &[&Tree], kind: &str, group: &str) -> String {
    let own = version.text("deprecationWarning");
    if version.flag("deprecated") != Some(true) || !own.is_empty() {
        return own.to_owned();
    }
    let name = version.text("name");
    let rank = |version: &Tree| version_rank(version.text("name"));
    let newer = served.iter().find(|other| other.flag("deprecated") != Some(true) && rank(other) > rank(version));
    let instead = newer.map(|newer| format!("; use {group}/{} {kind}", newer.text("name"))).unwrap_or_default();
    format!("{group}/{name} {kind} is deprecated{instead}")
}

fn version_of(version: &Tree, served: &[&Tree], schema: Arc<CustomSchema>, kind: &str, group: &str) -> ResourceVersion {
    let name = version.text("name");
    let mut subresources = Vec::new();
    if version.has("subresources.status") {
        subresources.push(Subresource::Status);
    }
    if let Some(scale) = version.at("subresources.scale") {
        subresources.push(Subresource::Scale(scale_paths(scale)));
    }
    ResourceVersion {
        name: name.to_owned().into(),
        schema: SchemaRef::Own(schema),
        subresources,
        columns: Columns::Custom(columns_of(version)),
        selectable: version
            .items("selectableFields")
            .iter()
            .map(|field| Text::from(without_dot(field.text("jsonPath")).to_owned()))
            .collect(),
        deprecation: deprecation_of(version, served, kind, group),
    }
}

fn scale_paths(scale: &Tree) -> ScalePaths {
    let path = |name: &str| without_dot(scale.text(name)).to_owned().into();
    ScalePaths {
        replicas: path("specReplicasPath"),
        status_replicas: path("statusReplicasPath"),
        selector: path("labelSelectorPath"),
    }
}

fn without_dot(path: &str) -> &str {
    path.strip_prefix('.').unwrap_or(path)
}

fn columns_of(version: &Tree) -> Vec<CustomColumn> {
    let columns = version.items("additionalPrinterColumns");
    if columns.is_empty() {
        return vec![CustomColumn {
            name: "Age".into(),
            kind: "date".into(),
            format: String::new(),
            description: table::about("", "Age").into(),
            priority: 0,
            json_path: ".metadata.creationTimestamp".into(),
        }];
    }
    let column = |column: &Tree| CustomColumn {
        name: column.text("name").into(),
        kind: column.text("type").into(),
        format: column.text("format").into(),
        description: column.text("description").into(),
        priority: column.int("priority").and_then(|priority| i32::try_from(priority).ok()).unwrap_or(0),
        json_path: column.text("jsonPath").into(),
    };
    columns.iter().map(column).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn deprecation_warnings_suggest_a_newer_version() {
        let version = |name: &str, deprecated: bool| json!({"name": name, "deprecated": deprecated});
        let all = [version("v2", true), version("v1", false), version("v1beta1", true)];
        let served: Vec<&Tree> = all.iter().collect();
        let warning = |at: usize| deprecation_of(served[at], &served, "Dep", "example.com");
        assert_eq!(warning(2), "example.com/v1beta1 Dep is deprecated; use example.com/v1 Dep");
        assert_eq!(warning(0), "example.com/v2 Dep is deprecated", "v1 is older");
        assert_eq!(warning(1), "");
        let own = json!({"name": "v1", "deprecated": true, "deprecationWarning": "gone soon"});
        assert_eq!(deprecation_of(&own, &served, "Dep", "example.com"), "gone soon");
    }
}
