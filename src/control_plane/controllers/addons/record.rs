//! The `Addon` object, in which a server tells users and the other servers about one of its files.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};
use skiff_base::hex::hex;
use skiff_object::tree::{json, to_tree};
use skiff_object::{Kind, Tree, TreePath};

use super::object_id::ObjectId;

pub(super) const NAMESPACE: &str = "kube-system";
pub(super) static KIND: Kind = Kind::fixed("addons.skiff.io", "v1", "Addon", "addons", true);

/// A file of one server, its objects and the result of applying it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub source: String,
    pub server: Server,
    /// Empty if the file has never been read.
    pub checksum: String,
    pub is_packaged: bool,
    pub outcome: Outcome,
    pub message: String,
    /// The declared objects with their digests, which are empty in Addons of releases up to 0.2.
    pub objects: BTreeMap<ObjectId, String>,
    /// Objects that the file declared, and that wait for their deletion.
    pub removed: BTreeSet<ObjectId>,
    /// Removed objects, also of other files, that must not be deleted until this file is repaired.
    pub held: BTreeSet<ObjectId>,
    /// Objects that no file declares any more and that were not deleted, with the reason.
    pub kept: BTreeMap<ObjectId, String>,
}

/// Stored as `NAME/ID`. Releases up to 0.2 stored only the name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Server {
    pub name: String,
    /// The ID of its ledger.
    pub id: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Outcome {
    #[default]
    Applying,
    Applied,
    /// Applied, except for objects that another file declares differently.
    Conflict,
    /// The file is applied, but may be cut off. The objects that it has lost stay until a person confirms its end.
    Unconfirmed,
    Failed,
    Skipped,
    /// The file is gone. The Addon remains while it has removed or kept objects, or takes part in a conflict.
    Removed,
}

impl Outcome {
    const ALL: [Self; 7] =
        [Self::Applying, Self::Applied, Self::Conflict, Self::Unconfirmed, Self::Failed, Self::Skipped, Self::Removed];

    fn as_str(self) -> &'static str {
        match self {
            Self::Applying => "Applying",
            Self::Applied => "Applied",
            Self::Conflict => "Conflict",
            Self::Unconfirmed => "Unconfirmed",
            Self::Failed => "Failed",
            Self::Skipped => "Skipped",
            Self::Removed => "Removed",
        }
    }
}

impl Record {
    /// Parses an Addon, passing each object's identity through `normalize`.
    pub fn read(addon: &Tree, normalize: impl Fn(ObjectId) -> ObjectId) -> Self {
        let id = |entry: &Tree| {
            normalize(ObjectId {
                api_version: entry.text("apiVersion").to_owned(),
                kind: entry.text("kind").to_owned(),
                namespace: entry.text("namespace").to_owned(),
                name: entry.text("name").to_owned(),
            })
        };
        let ids = |list: &str| addon.items(list).iter().map(id).collect();
        let ids_with =
            |list: &str, field: &str| addon.items(list).iter().map(|it| (id(it), it.text(field).to_owned())).collect();

        let server = addon.text("spec.server");
        let (name, ledger_id) = server.split_once('/').unwrap_or((server, ""));
        let outcome = Outcome::ALL.into_iter().find(|outcome| outcome.as_str() == addon.text("status.result"));
        Self {
            source: addon.text("spec.source").to_owned(),
            server: Server { name: name.to_owned(), id: ledger_id.to_owned() },
            checksum: addon.text("spec.checksum").to_owned(),
            is_packaged: addon.flag("spec.packaged") == Some(true),
            outcome: outcome.unwrap_or_default(),
            message: addon.text("status.message").to_owned(),
            objects: ids_with("status.objects", "digest"),
            removed: ids("status.removed"),
            held: ids("status.held"),
            kept: ids_with("status.kept", "reason"),
        }
    }

    /// Replaces the spec and the status of `addon`.
    pub(crate) fn write_to(&self, addon: &mut Tree) {
        let entries_with = |objects: &BTreeMap<ObjectId, String>, field: &str| -> Vec<Tree> {
            let entry = |(id, value): (&ObjectId, &String)| {
                let mut entry = to_tree(id);
                entry.set(field, value.as_str());
                entry
            };
            objects.iter().map(entry).collect()
        };

        let server = format!("{}/{}", self.server.name, self.server.id);
        let spec =
            json!({"source": self.source, "server": server, "checksum": self.checksum, "packaged": self.is_packaged});
        addon.set("spec", spec);
        addon.set("status", json!({"result": self.outcome.as_str(), "message": self.message}));

        let lists = [
            ("status.objects", entries_with(&self.objects, "digest")),
            ("status.removed", self.removed.iter().map(to_tree).collect()),
            ("status.held", self.held.iter().map(to_tree).collect()),
            ("status.kept", entries_with(&self.kept, "reason")),
        ];
        for (path, entries) in lists.into_iter().filter(|(_, entries)| !entries.is_empty()) {
            addon.set(path, entries);
        }
    }

    /// The file and its server, for messages.
    pub fn location(&self) -> String {
        format!("{} on {}", self.source, self.server.name)
    }

    /// Whether nothing is left to tell about the file.
    pub(crate) fn is_obsolete(&self) -> bool {
        self.outcome == Outcome::Removed && self.objects.is_empty() && self.removed.is_empty() && self.kept.is_empty()
    }
}

/// `dns` for `dns.yaml`. A path that is not a valid name gets a hash suffix, which keeps names unique.
pub(super) fn addon_name(source: &str) -> String {
    let stem = source.rsplit_once('.').map_or(source, |(stem, _)| stem);
    let letters = stem.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' });
    let name: String = letters.take(200).collect();
    let name = name.trim_matches('-');
    if format!("{name}.yaml") == source {
        return name.to_owned();
    }
    let digest = hex(&Sha256::digest(source)[..4]);
    format!("{name}-{digest}").trim_start_matches('-').to_owned()
}

/// The custom resource definition of `Addon`.
pub(super) fn definition() -> Tree {
    let text = |description: &str| json!({"type": "string", "description": description});
    let objects = |description: &str, extra_field: Option<&str>| {
        let fields = ["apiVersion", "kind", "namespace", "name"].into_iter().chain(extra_field);
        let mut list = json!({"type": "array", "description": description, "items": {"type": "object"}});
        for field in fields {
            list.set(&format!("items.properties.{field}.type"), "string");
        }
        list
    };
    let column = |name: &str, path: &str, priority: i64| json!({"name": name, "type": "string", "jsonPath": path, "priority": priority});
    json!({
        "metadata": {"name": format!("{}.{}", KIND.plural, KIND.group)},
        "spec": {
            "group": KIND.group,
            "scope": "Namespaced",
            "names": {"plural": KIND.plural, "singular": "addon", "kind": KIND.kind, "listKind": "AddonList"},
            "versions": [{
                "name": KIND.version, "served": true, "storage": true,
                "additionalPrinterColumns": [
                    column("Source", ".spec.source", 0),
                    column("Result", ".status.result", 0),
                    column("Server", ".spec.server", 0),
                    column("Message", ".status.message", 1),
                    column("Checksum", ".spec.checksum", 1),
                    {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"},
                ],
                "schema": {"openAPIV3Schema": {
                    "type": "object",
                    "description": "Addon is a file of manifests that a server keeps applied.",
                    "properties": {
                        "spec": {"type": "object", "properties": {
                            "source": text("Path of the file, relative to the manifests directory."),
                            "server": text("The server that has the file: its name and the ID of its data directory."),
                            "checksum": text("SHA-256 of the file."),
                            "packaged": {"type": "boolean", "description": "The file is a packaged component's."},
                        }},
                        "status": {"type": "object", "properties": {
                            "result": text("Applying, Applied, Conflict, Unconfirmed, Failed, Skipped or Removed."),
                            "message": text("Details of the result."),
                            "objects": objects("The objects that the file declares.", Some("digest")),
                            "removed": objects("Objects that it declared, and that wait for their deletion.", None),
                            "held": objects("Objects whose deletion waits until this file is repaired.", None),
                            "kept": objects("Objects that it declared, and that were not deleted.", Some("reason")),
                        }},
                    },
                }},
            }],
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_round_trips() {
        let id = |namespace: &str| ObjectId {
            api_version: "v1".into(),
            kind: "ConfigMap".into(),
            namespace: namespace.into(),
            name: "c".into(),
        };
        let record = Record {
            source: "a/b.yaml".into(),
            server: Server { name: "n1".into(), id: "x2".into() },
            checksum: "00".into(),
            is_packaged: true,
            outcome: Outcome::Failed,
            message: "no".into(),
            objects: [(id("a"), "01".into()), (id(""), String::new())].into(),
            removed: [id("b")].into(),
            held: [id("c")].into(),
            kept: [(id("d"), "why".into())].into(),
        };

        let mut addon = json!({});
        record.write_to(&mut addon);
        assert_eq!(Record::read(&addon, |id| id), record);
    }

    #[test]
    fn addon_names_derive_from_file_names_and_are_unique() {
        assert_eq!(addon_name("dns.yaml"), "dns");
        let names: BTreeSet<_> =
            ["a-b.yaml", "a/b.yaml", "a-b.json", "A-B.yaml", "a_b.yaml", "ä.yaml", "."].map(addon_name).into();
        assert_eq!(names.len(), 7, "{names:?}");
        assert!(names.iter().all(|name| name.starts_with(|c: char| c.is_ascii_alphanumeric())), "{names:?}");
    }
}
