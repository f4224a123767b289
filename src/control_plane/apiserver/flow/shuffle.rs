//! Shuffle sharding: which few of many queues a flow may use.
//!
//! A flow's hash deals it a hand of different queues. Two flows rarely have the same hand, so that
//! one that floods its queues leaves others at least one that is free.

/// Validation rejects larger hands.
pub const HAND_MAX: usize = 10;

/// Up to [`HAND_MAX`] different numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hand {
    cards: [u16; HAND_MAX],
    len: u8,
}

impl Hand {
    /// Deals `size` of `deck` cards. All hands are equally likely if the hash has enough bits, which validation
    /// ensures.
    pub fn deal(mut hash: u64, deck: usize, size: usize) -> Self {
        let size = size.min(HAND_MAX).min(deck);
        let mut hand = Self { len: size as u8, ..Self::default() };
        // The cards dealt so far, sorted.
        let mut sorted = [0; HAND_MAX];
        for (at, dealt) in hand.cards[..size].iter_mut().enumerate() {
            let left = (deck - at) as u64;
            // The index among the remaining cards.
            let mut card = (hash % left) as u16;
            hash /= left;
            let mut place = 0;
            while place < at && card >= sorted[place] {
                card += 1;
                place += 1;
            }
            sorted.copy_within(place..at, place + 1);
            sorted[place] = card;
            *dealt = card;
        }
        hand
    }

    pub fn cards(&self) -> &[u16] {
        &self.cards[..usize::from(self.len)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hand_contains_distinct_valid_queues() {
        for seed in 0..2_000_u64 {
            let hash = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let hand = Hand::deal(hash, 64, 6);
            let mut cards = hand.cards().to_vec();
            cards.sort_unstable();
            cards.dedup();
            assert_eq!(cards.len(), 6, "{hand:?}");
            assert!(cards.iter().all(|card| *card < 64), "{hand:?}");
        }
        assert_eq!(Hand::deal(7, 3, 8).cards().len(), 3);
    }

    #[test]
    fn queues_are_dealt_uniformly() {
        let mut dealt = [0_u32; 16];
        for seed in 0..16_000_u64 {
            let hash = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(17);
            Hand::deal(hash, 16, 4).cards().iter().for_each(|card| dealt[usize::from(*card)] += 1);
        }
        assert!(dealt.iter().all(|n| (3_600..4_400).contains(n)), "{dealt:?}");
    }
}
