//! Packaged CustomResourceDefinitions of APIs that users may also install themselves.
//!
//! Unlike manifests, these are never deleted, and upgraded only if users have not modified them: anything else could
//! destroy the users' objects. If users installed any definition of a group, nothing is added to it.

use std::sync::Arc;
use std::time::Duration;

use skiff_base::backoff::Backoff;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client, Snapshot};
use skiff_object::codec::yaml;
use skiff_object::kind::CUSTOM_RESOURCE_DEFINITION as DEFINITION;
use skiff_object::tree::json;
use skiff_object::{Kind, ObjectRef, PatchKind, Status, Tree, TreePath};

const LABEL: &str = "skiff.io/packaged";
/// Annotation with the `revision` of the schemas. An older skiff leaves a higher one alone.
const REVISION: &str = "skiff.io/packaged-revision";
/// Annotation with the generation that skiff wrote last.
const GENERATION: &str = "skiff.io/packaged-generation";
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(60));

/// The definitions of one API group.
#[derive(Debug)]
pub struct Definitions {
    pub kinds: &'static [&'static Kind],
    /// YAML with `annotations` and, for each kind, `versions`, `names`, `columns` and the schema's `properties`.
    /// The line `revision: N` has to be raised with every change, or existing clusters keep their definitions.
    pub schemas: &'static str,
}

impl Definitions {
    /// Creates the missing definitions and upgrades the outdated ones, in a task of `scope`.
    pub fn install(&'static self, scope: &Scope, cache: Arc<Cache>, client: Client) {
        scope.supervise_with("definitions", (self, cache, client), |(definitions, cache, client)| {
            Box::pin(definitions.write_with_retries(cache, client))
        });
    }

    async fn write_with_retries(&self, cache: &Cache, client: &Client) {
        cache.synced().await;
        for failures in 1.. {
            let Err(error) = self.write(cache, client).await else { return };
            tracing::info!(%error, "cannot write a packaged CustomResourceDefinition; retrying");
            tokio::time::sleep(RETRY.delay(failures)).await;
        }
    }

    /// Read without parsing the YAML, which most starts do not need.
    fn revision(&self) -> i64 {
        self.schemas.lines().find_map(|line| line.strip_prefix("revision: ")?.parse().ok()).unwrap_or_default()
    }

    async fn write(&self, cache: &Cache, client: &Client) -> Result<(), Status> {
        let outdated = |kind: &Kind| {
            let stored = cache.snapshot().object(&DEFINITION.key("", kind.resource().as_str())).cloned();
            stored.filter(|it| is_packaged(it) && number(it, REVISION).unwrap_or_default() < self.revision())
        };
        if !self.kinds.iter().any(|kind| is_wanted(&cache.snapshot(), kind) || outdated(kind).is_some()) {
            return Ok(());
        }
        let schemas = yaml::to_json(self.schemas.as_bytes()).map_err(Status::internal)?;
        let schemas: Tree = serde_json::from_slice(&schemas).map_err(Status::internal)?;
        for kind in self.kinds {
            let wanted = |generation| definition(kind, &schemas, self.revision(), generation);
            let written = if let Some(stored) = outdated(kind).filter(|it| has_annotations(it, &schemas)) {
                let mut patch = wanted(stored.meta().generation + 1);
                patch.set("metadata.resourceVersion", stored.revision().0.to_string());
                client.patch(&DEFINITION, stored.key(), "", PatchKind::Merge, &patch).await?
            } else if is_wanted(&cache.snapshot(), kind) {
                client.create(&DEFINITION, wanted(1)).await?
            } else {
                continue;
            };
            client.patch(&DEFINITION, written.key(), "", PatchKind::Merge, &disown(&written)).await?;
        }
        Ok(())
    }
}

/// Whether the definition is missing, and all others of its group are unchanged packaged ones.
fn is_wanted(snap: &Snapshot, kind: &Kind) -> bool {
    let is_obstacle = |other: &ObjectRef| {
        let (plural, group) = other.key().name().split_once('.').unwrap_or_default();
        group == kind.group && (plural == kind.plural || !is_packaged(other))
    };
    !snap.range(&DEFINITION.resource().prefix()).any(is_obstacle)
}

/// Whether skiff was the last to change the spec.
fn is_packaged(stored: &ObjectRef) -> bool {
    stored.meta().label(LABEL).is_some() && stored.meta().generation <= number(stored, GENERATION).unwrap_or(1)
}

/// Detects a user's definition that has kept the label, and whose generation a restore has reset.
fn has_annotations(stored: &ObjectRef, schemas: &Tree) -> bool {
    let mut own = schemas.map("annotations").into_iter().flatten();
    own.all(|(key, value)| stored.meta().annotation(key) == value.as_str())
}

fn number(stored: &ObjectRef, annotation: &str) -> Option<i64> {
    stored.meta().annotation(annotation)?.parse().ok()
}

fn definition(kind: &Kind, schemas: &Tree, revision: i64, generation: i64) -> Tree {
    let marks =
        [(REVISION, revision), (GENERATION, generation)].map(|(key, number)| (key.into(), number.to_string().into()));
    let own = schemas.map("annotations").into_iter().flatten().map(|(key, value)| (key.clone(), value.clone()));
    let annotations: Tree = own.chain(marks).collect();
    let entry = schemas.at(&kind.kind).unwrap_or(&Tree::Null);
    let age = json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"});
    let version = |name: &Tree| {
        json!({
            "name": name,
            "served": true,
            "storage": name.as_str() == Some(&*kind.version),
            "schema": {"openAPIV3Schema": {"type": "object", "required": ["spec"], "properties": entry.at("properties")}},
            "subresources": if entry.has("properties.status") { json!({"status": {}}) } else { json!({}) },
            "additionalPrinterColumns": entry.items("columns").iter().chain([&age]).collect::<Vec<_>>(),
        })
    };
    let mut names = entry.at("names").cloned().unwrap_or_else(|| json!({}));
    names.set("kind", &*kind.kind);
    names.set("plural", &*kind.plural);
    json!({
        "metadata": {"name": kind.resource().as_str(), "labels": {LABEL: "true"}, "annotations": annotations},
        "spec": {
            "group": kind.group,
            "names": names,
            "scope": if kind.namespaced { "Namespaced" } else { "Cluster" },
            "versions": entry.items("versions").iter().map(version).collect::<Vec<_>>(),
        },
    })
}

/// A patch that gives up all fields but the label, so that users can apply their own definition without conflicts.
/// It also corrects the recorded generation, which an upgrade without changes does not raise.
fn disown(written: &ObjectRef) -> Tree {
    let label = format!("f:{LABEL}");
    json!({"metadata": {"annotations": {GENERATION: written.meta().generation.to_string()}, "managedFields": [{
        "manager": "skiff",
        "operation": "Update",
        "apiVersion": DEFINITION.api_version(),
        "fieldsType": "FieldsV1",
        "fieldsV1": {"f:metadata": {"f:labels": {label: {}}}},
    }]}})
}
