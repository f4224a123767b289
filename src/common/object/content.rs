//! The JSON of an object in memory: whole, or as its difference from a similar object.
//!
//! The pods of one owner differ in a few names, times and addresses. The first one is kept whole, and is the dictionary
//! with which the others are compressed. No reader can tell which form an object has.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use lz4_flex::block::{compress_prepend_size_with_dict, decompress_size_prepended_with_dict};
use parking_lot::{Mutex, MutexGuard};

/// How many bases can be found. Pods of one owner are written close in time, so a lost one is seldom missed.
const BASES_MAX: usize = 4096;
/// A pending and a running pod need different bases, and their lengths tell them apart.
const LEN_CLASS_BYTES: usize = 256;
/// LZ4 looks no further back.
const BASE_BYTES_MAX: usize = 60 << 10;
/// An object becomes a base itself unless its difference is this many times smaller.
const SAVING_MIN: usize = 3;

static BASES: Mutex<Vec<Weak<Bytes>>> = Mutex::new(Vec::new());

pub(super) enum Content {
    Whole(Bytes),
    /// The base itself if `difference` is empty.
    Shared {
        base: Arc<Bytes>,
        /// The length of the JSON in four bytes, and an LZ4 block.
        difference: Box<[u8]>,
    },
}

impl Content {
    /// Shares bytes with a recent object of the same `family`, if there is a similar one.
    pub fn shared(family: &str, bytes: Bytes) -> Self {
        if bytes.len() > BASE_BYTES_MAX {
            return Self::Whole(bytes);
        }

        let slot = slot_of(family, bytes.len());
        let known = bases()[slot].upgrade();
        if let Some(base) = known {
            let difference = compress_prepend_size_with_dict(&bytes, &base);
            if difference.len() * SAVING_MIN <= bytes.len() {
                // A copy: shrinking in place would leave it in the size class of the whole object.
                return Self::Shared { base, difference: difference.as_slice().into() };
            }
        }

        let base = Arc::new(bytes);
        bases()[slot] = Arc::downgrade(&base);
        Self::Shared { base, difference: Box::default() }
    }

    pub fn bytes(&self) -> Bytes {
        match self {
            Self::Whole(bytes) => bytes.clone(),
            Self::Shared { base, difference } if difference.is_empty() => Bytes::clone(base),
            Self::Shared { base, difference } => {
                decompress_size_prepended_with_dict(difference, base).expect("it was compressed with this base").into()
            }
        }
    }

    pub fn len(&self) -> usize {
        match self {
            Self::Whole(bytes) => bytes.len(),
            Self::Shared { base, difference } => {
                difference.first_chunk().map_or(base.len(), |len| u32::from_le_bytes(*len) as usize)
            }
        }
    }
}

fn slot_of(family: &str, len: usize) -> usize {
    let mut hasher = DefaultHasher::new();
    (family, len / LEN_CLASS_BYTES).hash(&mut hasher);
    hasher.finish() as usize % BASES_MAX
}

fn bases() -> MutexGuard<'static, Vec<Weak<Bytes>>> {
    let mut bases = BASES.lock();
    bases.resize_with(BASES_MAX, Weak::new);
    bases
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sha2::{Digest, Sha256};

    use super::*;

    /// Text that does not compress by itself.
    fn noise(seed: u8) -> String {
        (0..64).map(|line| format!("{:?}", &Sha256::digest([seed, line])[..16])).collect()
    }

    fn own_bytes(content: &Content) -> usize {
        match content {
            Content::Shared { difference, .. } if !difference.is_empty() => difference.len(),
            whole => whole.len(),
        }
    }

    #[test]
    fn a_sibling_takes_few_bytes_and_outlives_its_base() {
        let json = |name: &str| Bytes::from(format!("{name}{}", noise(1)));
        let first = Content::shared("siblings", json("web-a"));
        let second = Content::shared("siblings", json("web-b"));
        assert_eq!(own_bytes(&first), first.len());
        assert!(own_bytes(&second) < 100, "{}", own_bytes(&second));

        drop(first);
        assert_eq!(second.bytes(), json("web-b"));
    }

    #[test]
    fn a_different_object_becomes_the_next_base() {
        let json = |seed| Bytes::from(noise(seed)).slice(..4_000);
        let kept = [2, 3, 3].map(|seed| Content::shared("different", json(seed)));
        assert_eq!(kept.each_ref().map(|content| own_bytes(content) < 100), [false, false, true]);
    }

    proptest! {
        #[test]
        fn every_object_reads_as_it_was_written(common: Vec<u8>, own in any::<[Vec<u8>; 3]>()) {
            let written = own.map(|own| Bytes::from([common.repeat(9), own, common.repeat(9)].concat()));
            let kept = written.clone().map(|bytes| Content::shared("generated", bytes));
            for (content, bytes) in kept.iter().zip(written) {
                prop_assert_eq!(content.len(), bytes.len());
                prop_assert_eq!(content.bytes(), bytes);
            }
        }
    }
}
