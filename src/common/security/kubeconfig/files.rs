//! Parses and merges kubeconfig files. They are kept untyped, so that a change preserves unknown fields.

use std::path::{Path, PathBuf};

use super::KubeconfigError;
use skiff_object::codec::yaml;
use skiff_object::schema::decode_untyped;
use skiff_object::tree::{Tree, TreePath, json};

pub const SECTIONS: [&str; 3] = ["clusters", "contexts", "users"];
/// Fields that name a file, relative to the kubeconfig. Each has a variant with the suffix `-data`.
pub const FILE_FIELDS: [&str; 3] = ["cluster.certificate-authority", "user.client-certificate", "user.client-key"];

pub struct File {
    pub path: PathBuf,
    pub content: Tree,
}

impl File {
    pub fn parse(path: PathBuf, text: &str) -> Result<Self, KubeconfigError> {
        match parse_document(text).map_err(KubeconfigError::Yaml)? {
            Tree::Null => Ok(Self { path, content: empty() }),
            content if content.is_object() => Ok(Self { path, content }),
            _ => Err(KubeconfigError::Invalid("not a kubeconfig")),
        }
    }

    /// The content, with paths that no longer depend on the file's folder.
    pub fn resolved(&self) -> Tree {
        let mut content = self.content.clone();
        for section in SECTIONS {
            for entry in content.get_mut(section).and_then(Tree::as_array_mut).into_iter().flatten() {
                resolve_paths(entry, &self.path);
            }
        }
        content
    }
}

/// The contents of files as one. The first to set a field, or an entry with a name, wins.
pub fn merge(files: impl IntoIterator<Item = Tree>) -> Tree {
    let mut merged = empty();
    for file in files {
        for (key, value) in file.as_object().into_iter().flatten() {
            let key: &str = key.as_ref();
            if SECTIONS.contains(&key) {
                file.items(key).iter().for_each(|entry| add_entry(&mut merged[key], entry));
            } else if (merged[key].is_null() || merged[key] == "") && *value != json!({}) {
                merged[key] = value.clone();
            }
        }
    }
    merged
}

/// One document of JSON or YAML; `null` if the text is empty.
pub(super) fn parse_document(text: &str) -> Result<Tree, String> {
    serde_json::from_str(text).or_else(
        |_| match &yaml::documents(text.as_bytes()).map_err(|why| why.to_string())?[..] {
            [] => Ok(Tree::Null),
            [json] => Ok(decode_untyped(json).map_err(|why| why.to_string())?.tree),
            documents => Err(format!("expected one document, found {}", documents.len())),
        },
    )
}

fn add_entry(section: &mut Tree, entry: &Tree) {
    match section.as_array_mut() {
        Some(entries) if entries.iter().any(|known| known["name"] == entry["name"]) => (),
        Some(entries) => entries.push(entry.clone()),
        None => *section = json!([entry]),
    }
}

fn resolve_paths(entry: &mut Tree, kubeconfig: &Path) {
    let command = entry.text("user.exec.command").contains('/').then_some("user.exec.command");
    for field in FILE_FIELDS.into_iter().chain(["user.tokenFile"]).chain(command) {
        if !entry.text(field).is_empty() {
            let resolved = kubeconfig.with_file_name(entry.text(field));
            entry.set(field, resolved.to_string_lossy());
        }
    }
}

fn empty() -> Tree {
    json!({"apiVersion": "v1", "kind": "Config", "clusters": null, "contexts": null, "users": null, "current-context": ""})
}
