//! Reads and parses a manifest (YAML or JSON documents, including lists) into objects in apply order.

use std::borrow::Cow;
use std::io::{self, Read};
use std::path::Path;

use sha2::{Digest, Sha256};
use skiff_base::hex::hex;
use skiff_base::text;
use skiff_base::writers::has_writer;
use skiff_object::codec::yaml;
use skiff_object::{Tree, TreePath};

use super::ending::Ending;
use super::object_id::ObjectId;

const BYTES_MAX: u64 = 16 << 20;
const OBJECTS_MAX: usize = 10_000;

/// What stays in memory of a file. Its objects are parsed again when they are applied.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// The objects in apply order, each with a digest of its declaration.
    Valid {
        checksum: String,
        objects: Vec<(ObjectId, String)>,
        ending: Ending,
    },
    /// The text tells which objects the file may be meant to declare.
    Invalid {
        checksum: String,
        error: String,
        text: String,
    },
    Unreadable(String),
}

impl Content {
    pub fn of(bytes: &[u8]) -> Self {
        let checksum = checksum(bytes);
        match parse_in_file_order(bytes) {
            Ok(mut objects) => {
                let ending = Ending::of(bytes, &objects);
                objects.sort_by_key(rank);
                Self::Valid { checksum, objects: objects.into_iter().map(summary).collect(), ending }
            }
            Err(error) => {
                let text = String::from_utf8_lossy(&text::to_utf8(bytes)).into_owned();
                Self::Invalid { checksum, error, text }
            }
        }
    }

    pub fn checksum(&self) -> Option<&String> {
        match self {
            Self::Valid { checksum, .. } | Self::Invalid { checksum, .. } => Some(checksum),
            Self::Unreadable(_) => None,
        }
    }
}

/// Reads a regular file, with a size limit.
pub(super) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let too_large = || io::Error::other(format!("the file is larger than {} MiB", BYTES_MAX >> 20));

    // Opening a named pipe would block, and a device such as /dev/null would read as a file without objects.
    let metadata = path.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    if metadata.len() > BYTES_MAX {
        return Err(too_large());
    }

    let file = std::fs::File::open(path)?;
    let mut bytes = Vec::new();
    (&file).take(BYTES_MAX + 1).read_to_end(&mut bytes)?;

    // A copy that has stalled at the end of a line is valid YAML. One that ended during the read has another length.
    if has_writer(&file) || file.metadata()?.len() != metadata.len() {
        return Err(io::Error::other("a program is still writing it"));
    }
    if bytes.len() as u64 > BYTES_MAX { Err(too_large()) } else { Ok(bytes) }
}

pub(super) fn checksum(bytes: &[u8]) -> String {
    hex(&Sha256::digest(bytes))
}

/// The digest does not depend on comments, encoding, the order of keys, or whether the namespace is spelled out.
fn summary(mut object: Tree) -> (ObjectId, String) {
    let id = ObjectId::of(&object);
    object.unset("metadata.namespace");
    (id, hex(&Sha256::digest(object.to_string())[..8]))
}

/// The objects of a file: CRDs first, then namespaces, then the rest in file order.
pub(super) fn parse(bytes: &[u8]) -> Result<Vec<Tree>, String> {
    let mut objects = parse_in_file_order(bytes)?;
    objects.sort_by_key(rank);
    Ok(objects)
}

fn parse_in_file_order(bytes: &[u8]) -> Result<Vec<Tree>, String> {
    // A failed export or a full disk leaves such a file. A file with only comments does declare nothing.
    let text = text::to_utf8(bytes);
    if text.trim_ascii().is_empty() {
        return Err("the file is empty; to delete its objects, remove it".into());
    }
    if let Some(line) = line_of_second_object(&text) {
        return Err(format!("line {line} belongs to a second object in its document; separate objects with `---`"));
    }

    let mut objects = Vec::new();
    for tree in documents(text)? {
        flatten(tree, &mut objects)?;
    }
    Ok(objects)
}

/// The line at which a document turns out to have two objects. The later one would win, and the earlier count as removed.
fn line_of_second_object(text: &[u8]) -> Option<usize> {
    let (mut kinds, mut metadatas) = (0, 0);
    for (line, number) in text.split(|byte| *byte == b'\n').zip(1..) {
        if line.starts_with(b"---") || line.starts_with(b"...") {
            (kinds, metadatas) = (0, 0);
        }
        kinds += usize::from(line.starts_with(b"kind:"));
        metadatas += usize::from(line.starts_with(b"metadata:"));
        if kinds > 1 && metadatas > 1 {
            return Some(number);
        }
    }
    None
}

fn documents(mut text: Cow<'_, [u8]>) -> Result<Vec<Tree>, String> {
    // kubectl and k3s end the last line too with a newline, which a block scalar keeps.
    if !text.ends_with(b"\n") {
        text.to_mut().push(b'\n');
    }

    match yaml::documents(&text) {
        Ok(all) => all.iter().map(|json| serde_json::from_slice(json).map_err(|error| error.to_string())).collect(),
        // JSON objects may follow each other without a separator.
        Err(error) => {
            let stream: Result<Vec<Tree>, _> = serde_json::Deserializer::from_slice(&text).into_iter().collect();
            stream.ok().filter(|trees| !trees.is_empty()).ok_or_else(|| error.to_string())
        }
    }
}

fn flatten(tree: Tree, objects: &mut Vec<Tree>) -> Result<(), String> {
    let (version, kind) = (tree.text("apiVersion"), tree.text("kind"));
    if version.is_empty() || kind.is_empty() {
        return Err("a document has no apiVersion and kind".into());
    }
    if let Some(item_kind) = kind.strip_suffix("List").filter(|_| tree.get("items").is_some()) {
        if !tree["items"].is_array() && !tree["items"].is_null() {
            return Err(format!("the items of a {kind} are not a list"));
        }
        // The API leaves the kind out of the items of a list.
        return tree.items("items").iter().cloned().try_for_each(|mut item| {
            if item.is_object() {
                item.set_default("apiVersion", version);
                item.set_default("kind", item_kind);
            }
            flatten(item, objects)
        });
    }
    if tree.text("metadata.name").is_empty() {
        return Err(format!("a {kind} has no metadata.name"));
    }
    // It would count as missing, and the object would go to the default namespace.
    if tree.at("metadata.namespace").is_some_and(|namespace| !namespace.is_string() && !namespace.is_null()) {
        return Err(format!("the metadata.namespace of a {kind} is not a string; put it in quotes"));
    }
    if objects.len() == OBJECTS_MAX {
        return Err(format!("there are more than {OBJECTS_MAX} objects"));
    }
    objects.push(tree);
    Ok(())
}

fn rank(tree: &Tree) -> usize {
    const FIRST: &[&str] = &["CustomResourceDefinition", "Namespace"];
    FIRST.iter().position(|kind| tree.text("kind") == *kind).unwrap_or(FIRST.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Result<Vec<String>, String> {
        let name = |tree: &Tree| format!("{} {}", tree.text("kind"), tree.text("metadata.name"));
        parse(text.as_bytes()).map(|objects| objects.iter().map(name).collect())
    }

    #[test]
    fn documents_and_lists_are_parsed_in_apply_order() {
        let text = "
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: ConfigMap, metadata: {name: a}}
- {apiVersion: v1, kind: Namespace, metadata: {name: first}}
---
# nothing here
---
{\"apiVersion\": \"v1\", \"kind\": \"Secret\", \"metadata\": {\"name\": \"s\"}}
";
        assert_eq!(names(text).unwrap(), ["Namespace first", "ConfigMap a", "Secret s"]);
        assert_eq!(names("# none").unwrap(), [""; 0]);
    }

    #[test]
    fn a_block_scalar_at_the_end_keeps_its_newline_in_any_encoding() {
        let text = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata:\n  hosts: |\n    one";
        let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();

        for file in [text.into(), format!("{text}\n").into(), text.replace('\n', "\r\n").into(), utf16] {
            assert_eq!(parse(&file).unwrap()[0].text("data.hosts"), "one\n");
        }
    }

    #[test]
    fn a_slip_that_would_lose_an_object_is_rejected() {
        let map = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n";
        assert_eq!(names(&format!("{map}---\n{map}")).unwrap().len(), 2);
        assert!(names(&map.repeat(2)).unwrap_err().starts_with("line 6 belongs to a second object"));
        assert_eq!(names(&format!("{map}kind: ConfigMap")).unwrap().len(), 1);

        for blank in [&b"\n"[..], b"\xff\xfe", b"\xef\xbb\xbf \r\n"] {
            assert!(parse(blank).unwrap_err().starts_with("the file is empty"), "{blank:?}");
        }
        assert!(names("{apiVersion: v1, kind: List, items: {kind: Pod}}").unwrap_err().contains("not a list"));
        assert!(names(&map.replace("name: a", "name: a, namespace: 2024")).unwrap_err().contains("quotes"));
    }

    #[test]
    fn invalid_documents_are_rejected() {
        assert_eq!(names("a: b").unwrap_err(), "a document has no apiVersion and kind");
        assert_eq!(names("{apiVersion: v1, kind: Pod}").unwrap_err(), "a Pod has no metadata.name");
        assert!(names("kind: [").unwrap_err().contains("yaml"));
    }
}
