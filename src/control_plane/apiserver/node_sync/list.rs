//! An agent's list: without the objects that it has, and compressed.
//!
//! After a restart thousands of agents list the same thousands of Nodes. Such a list is put together from blocks that
//! are compressed once for all of them. Each is a gzip member of its own, and a series of members is valid gzip.

use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::Whole;
use skiff_object::node_sync::{Block, Synced, Unchanged, digest};
use skiff_object::{List, Revision};

/// A smaller list grows by compression.
const COMPRESSED_BYTES_MIN: usize = 512;
/// At most this much is compressed for one agent. If more has changed, it gets the whole list from shared blocks.
const PRIVATE_BYTES_MAX: usize = 128 << 10;
/// The mean number of items in a block. Its end depends on the content, so a new object changes only one block.
const BLOCK_ITEMS: u64 = 64;
const TAIL: &[u8] = b"]}";

/// What an agent says about its copy of the collection.
#[derive(Clone, Copy, Default)]
pub struct Known {
    pub since: Option<Revision>,
    pub digest: Option<u64>,
}

pub enum Encoded {
    Plain(Vec<u8>),
    Gzip(Vec<u8>),
}

pub fn encode(list: &List, whole: &Whole, known: Known, accepts_gzip: bool) -> Encoded {
    let items: Vec<Arc<Synced>> = list.items.iter().map(|object| whole.synced(object)).collect();
    if known.since.is_some() && known.digest == Some(digest(items.iter().map(|item| item.fingerprint))) {
        return Encoded::Plain([&head(list.revision, Some(Unchanged::All)), TAIL].concat());
    }

    let is_known = |item: &&Arc<Synced>| known.since.is_some_and(|since| item.object.revision() <= since);
    let changed = || items.iter().filter(|item| !is_known(item));
    let changed_bytes: usize = changed().map(|item| item.object.bytes_len()).sum();
    if accepts_gzip && changed_bytes > PRIVATE_BYTES_MAX {
        return Encoded::Gzip(from_blocks(list.revision, &items, whole));
    }

    let unchanged = known.since.map(|_| items.iter().filter(is_known).map(|item| item.fingerprint).collect());
    let mut json = head(list.revision, unchanged.map(Unchanged::Only));
    json.extend(continuation(changed()).iter().skip(1));
    json.extend(TAIL);
    match accepts_gzip && json.len() >= COMPRESSED_BYTES_MIN {
        true => Encoded::Gzip(gzip(&json, Compression::fast())),
        false => Encoded::Plain(json),
    }
}

fn from_blocks(revision: Revision, items: &[Arc<Synced>], whole: &Whole) -> Vec<u8> {
    // Blocks begin with a comma, so the first item belongs to the head.
    let (first, rest) = items.split_at(items.len().min(1));
    let mut json = head(revision, None);
    json.extend(continuation(first.iter()).iter().skip(1));
    let mut members = gzip(&json, Compression::fast());

    for block in rest.split_inclusive(|item| item.fingerprint % BLOCK_ITEMS == 0) {
        match block.iter().any(|item| whole.includes(&item.object)) {
            true => members.extend(gzip(&continuation(block.iter()), Compression::fast())),
            false => members.extend_from_slice(&shared(block)),
        }
    }
    members.extend(gzip(TAIL, Compression::fast()));
    members
}

fn shared(items: &[Arc<Synced>]) -> Bytes {
    let Some(last) = items.last() else { return Bytes::new() };
    let mut kept = last.block.lock();

    // By identity, not by a hash: a forged collision would show an agent objects that it may not list.
    let is_same = |block: &Block| block.items.iter().map(|item| item.as_ptr()).eq(items.iter().map(Arc::as_ptr));
    let block = kept.take().filter(|block| is_same(block)).unwrap_or_else(|| {
        let gzip = gzip(&continuation(items.iter()), Compression::default()).into_boxed_slice().into();
        Box::new(Block { items: items.iter().map(Arc::downgrade).collect(), gzip })
    });
    kept.insert(block).gzip.clone()
}

fn head(revision: Revision, unchanged: Option<Unchanged>) -> Vec<u8> {
    let unchanged = serde_json::to_string(&unchanged).expect("numbers are JSON");
    format!(r#"{{"metadata":{{"resourceVersion":"{revision}","unchanged":{unchanged}}},"items":["#).into_bytes()
}

/// The items, each after a comma.
fn continuation<'a>(items: impl Iterator<Item = &'a Arc<Synced>>) -> Vec<u8> {
    let mut json = Vec::new();
    for item in items {
        json.push(b',');
        json.extend_from_slice(&item.object.bytes());
    }
    json
}

fn gzip(bytes: &[u8], level: Compression) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), level);
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("a vector takes all writes")
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;
    use skiff_object::kind::NODE;
    use skiff_object::tree::{Tree, TreePath, json};
    use skiff_object::{Object, ObjectRef};

    fn node(number: u64, revision: u64) -> ObjectRef {
        let name = format!("node-{number:04}");
        let metadata = json!({"name": name, "resourceVersion": revision.to_string(), "labels": {"only": "whole"}});
        let node = json!({"metadata": metadata, "spec": {"podCIDR": format!("10.42.{revision}.0/24")}});
        Object::new(NODE.key("", &name), Revision(revision), node.to_string().into())
    }

    fn nodes(count: u64) -> List {
        List { items: (1..=count).map(|it| node(it, it)).collect(), revision: Revision(9_000), ..List::default() }
    }

    fn received(list: &List, own: &str, known: Known, accepts_gzip: bool) -> Tree {
        let json = match encode(list, &Whole::Named(own.into()), known, accepts_gzip) {
            Encoded::Plain(json) => json,
            Encoded::Gzip(members) => {
                let mut json = Vec::new();
                flate2::read::MultiGzDecoder::new(&members[..]).read_to_end(&mut json).unwrap();
                json
            }
        };
        serde_json::from_slice(&json).unwrap()
    }

    #[test]
    fn shared_blocks_give_each_agent_its_own_current_list() {
        let mut list = nodes(3_000);
        let check = |list: &List| {
            for own in ["node-0001", "node-1500", "node-3000"] {
                let plain = received(list, own, Known::default(), false);
                assert_eq!(received(list, own, Known::default(), true), plain);
                let whole = plain.items("items").iter().filter(|node| node.has("metadata.labels"));
                assert_eq!(whole.map(|node| node.text("metadata.name")).collect::<Vec<_>>(), [own]);
            }
        };
        check(&list);
        assert!(list.items.iter().any(|node| Synced::reduced(node).block.lock().is_some()));

        list.items[700] = node(701, 8_000);
        list.items.remove(2_000);
        check(&list);
    }

    #[test]
    fn few_changes_are_sent_with_the_fingerprints_of_the_rest_and_many_as_a_whole_list() {
        let list = nodes(3_000);
        let since = |revision| received(&list, "none", Known { since: Some(Revision(revision)), digest: None }, true);
        let counts = |list: Tree| (list.items("items").len(), list.items("metadata.unchanged.only").len());
        assert_eq!(counts(since(2_990)), (10, 2_990));
        assert_eq!(counts(since(10)), (3_000, 0));
    }
}
