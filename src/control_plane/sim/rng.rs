//! The random choices of a simulation, derived from its seed.

use std::ops::Range;

use skiff_base::rand::{Rand, RandRef, SystemRand};

/// Clones draw from the same sequence.
#[derive(Clone)]
pub struct SimRng(RandRef);

impl SimRng {
    pub fn of(seed: u64) -> Self {
        Self(SystemRand::seeded(seed))
    }

    /// An independent sequence, so that one part of a simulation does not influence the others.
    pub(crate) fn fork(&self) -> Self {
        Self::of(self.number())
    }

    pub fn number(&self) -> u64 {
        self.0.next_u64()
    }

    pub fn below(&self, sides: u64) -> u64 {
        self.number() % sides.max(1)
    }

    pub(crate) fn within(&self, range: Range<u64>) -> u64 {
        range.start + self.below(range.end - range.start)
    }

    pub(crate) fn percent(&self, chance: u64) -> bool {
        self.below(100) < chance
    }

    pub fn pick<'a, T>(&self, of: &'a [T]) -> Option<&'a T> {
        if of.is_empty() { None } else { of.get(self.below(of.len() as u64) as usize) }
    }

    pub fn rand(&self) -> RandRef {
        self.0.clone()
    }
}

/// Returns `first` once, then random numbers: a new server takes its member ID from the first draw.
pub struct Named {
    first: parking_lot::Mutex<Option<u64>>,
    rest: RandRef,
}

impl Named {
    pub fn shared(first: u64, rng: &SimRng) -> RandRef {
        std::sync::Arc::new(Self { first: parking_lot::Mutex::new(Some(first)), rest: rng.rand() })
    }
}

impl Rand for Named {
    fn fill(&self, bytes: &mut [u8]) {
        let first = self.first.lock().take();
        match first {
            Some(first) => bytes.iter_mut().zip(first.to_le_bytes()).for_each(|(byte, of)| *byte = of),
            None => self.rest.fill(bytes),
        }
    }
}
