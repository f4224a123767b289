//! Partitions objects into blocks of the state database. Deterministic: equal states have equal blocks on every server
//! and after every restart, so unchanged blocks need not be rewritten.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::state::State;
use crate::wire::checksum;
use skiff_object::{Key, ObjectRef};

/// Maximum block size as a multiple of the target size. A single large object may exceed it.
const BLOCK_SIZES_MAX: usize = 4;

/// Consecutive objects that share a block; at least one.
pub(super) struct Group<'a> {
    pub objects: Vec<&'a ObjectRef>,
    pub fingerprint: u64,
}

impl Group<'_> {
    /// The block's lookup key.
    pub fn first(&self) -> &Key {
        self.objects[0].key()
    }
}

/// A hash of keys and revisions, which determine the content. Changing the hash function only causes a full rewrite of
/// the database.
#[derive(Default)]
pub(super) struct Fingerprint(DefaultHasher);

impl Fingerprint {
    pub fn add(&mut self, object: &ObjectRef) {
        object.key().as_str().hash(&mut self.0);
        object.revision().0.hash(&mut self.0);
    }

    pub fn finish(&self) -> u64 {
        self.0.finish()
    }
}

/// Divides `state` into blocks of about `block_bytes` before compression.
///
/// Whether a block ends with an object depends on this object alone, so a new or deleted one changes its own block and
/// at most the next.
pub(super) fn partition(state: &State, block_bytes: usize) -> Vec<Group<'_>> {
    let mut groups = Vec::new();
    let (mut objects, mut fingerprint, mut bytes) = (Vec::new(), Fingerprint::default(), 0);
    for object in state.objects.values() {
        objects.push(object);
        fingerprint.add(object);
        bytes += object.bytes_len();
        if is_last_of_block(object, block_bytes) || bytes >= BLOCK_SIZES_MAX * block_bytes {
            let fingerprint = std::mem::take(&mut fingerprint).finish();
            groups.push(Group { objects: std::mem::take(&mut objects), fingerprint });
            bytes = 0;
        }
    }
    if !objects.is_empty() {
        groups.push(Group { objects, fingerprint: fingerprint.finish() });
    }
    groups
}

/// True for one object in `block_bytes` divided by its size.
fn is_last_of_block(object: &ObjectRef, block_bytes: usize) -> bool {
    let draw = u64::from(checksum(object.key().as_str().as_bytes()));
    draw * block_bytes as u64 <= (object.bytes_len() as u64) << 32
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::{Object, Revision};

    const BLOCK_BYTES: usize = 4_096;

    fn object(name: usize, revision: u64) -> ObjectRef {
        let key = Key::of("pods", "a", &format!("web-{name:05}"));
        Object::with_revision_at(key, Revision(revision), vec![b'x'; 200].into(), 0)
    }

    fn fingerprints(state: &State) -> Vec<u64> {
        partition(state, BLOCK_BYTES).iter().map(|group| group.fingerprint).collect()
    }

    #[test]
    fn a_change_touches_its_own_block_and_at_most_the_next() {
        let mut state = State::default();
        (0..5_000).for_each(|name| drop(state.put(object(name, 1))));
        let before = fingerprints(&state);
        assert!((150..400).contains(&before.len()), "{} blocks", before.len());
        let changed = |state: &State| fingerprints(state).iter().filter(|it| !before.contains(it)).count();

        for name in (0..5_000).step_by(271) {
            let mut updated = state.clone();
            updated.put(object(name, 2));
            assert_eq!((changed(&updated), fingerprints(&updated).len()), (1, before.len()));
            let mut deleted = state.clone();
            deleted.remove(object(name, 1).key());
            assert!(changed(&deleted) <= 1, "{name}: the remaining objects may join the next block");
            let mut created = state.clone();
            created.put(object(name + 10_000, 2));
            assert!(changed(&created) <= 2);
        }
    }

    #[test]
    fn each_object_is_in_one_block_and_block_size_is_bounded() {
        let mut state = State::default();
        (0..300).for_each(|name| drop(state.put(object(name, 1))));
        let large = Object::with_revision_at(object(150, 1).key().clone(), Revision(2), vec![b'x'; 100_000].into(), 0);
        state.put(large);
        let groups = partition(&state, BLOCK_BYTES);
        let keys: Vec<&Key> = groups.iter().flat_map(|group| group.objects.iter().map(|object| object.key())).collect();
        assert_eq!(keys, state.objects.keys().collect::<Vec<_>>());
        let sizes = groups.iter().map(|group| group.objects.iter().map(|object| object.bytes_len()).sum::<usize>());
        assert!(sizes.filter(|bytes| *bytes < 100_000).all(|bytes| bytes <= BLOCK_SIZES_MAX * BLOCK_BYTES + 200));
        assert!(partition(&State::default(), BLOCK_BYTES).is_empty());
    }
}
