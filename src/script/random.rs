//! Random values. They follow from the seed and the entropy of the call, so a call that runs again gets the same ones.
//!
//! `math.random` uses SplitMix64, which is fast but not secret: from a few numbers, the others can be
//! computed. UUIDs and salts must stay secret, so they derive from the entropy alone.
//!
//! A call that runs again on changed data may skip some of its code. With one sequence, all later values would shift: a value
//! that an earlier run has sent to a third party could become a session ID. So each place in the script has its own sequence.
//! Values can still shift within a loop, and `fetch.rs` then withdraws them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};

/// The random bits from which the UUIDs and salts of a call derive. Unlike its seed, they are never stored.
#[derive(Clone, Copy, Default)]
pub struct Entropy(pub [u8; 32]);

impl Entropy {
    /// Derives the `number`th value for a purpose. It reveals nothing about the others.
    pub(super) fn derive(&self, purpose: &[u8], number: u64) -> u128 {
        let hash = Sha256::new_with_prefix(self.0)
            .chain_update(number.to_be_bytes())
            .chain_update(purpose);
        hash.finalize().iter().take(16).fold(0, |bits, byte| bits << 8 | u128::from(*byte))
    }
}

impl std::fmt::Debug for Entropy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Entropy(…)")
    }
}

/// Values for different purposes never coincide.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    Uuid,
    Job,
    Salt,
    SecretMarker,
    Token,
}

/// UUIDs by their last 12 digits, which a script that removes the hyphens leaves together.
pub(super) type UuidMarks = BTreeSet<u64>;

/// The bits of those digits.
pub(super) const MARK_MASK: u64 = (1 << 48) - 1;

/// The random numbers of a call.
#[derive(Default)]
pub(super) struct Random {
    seed: Cell<u64>,
    /// The state of SplitMix64, once it has been used.
    state: Cell<Option<u64>>,
    entropy: Cell<Entropy>,
    /// The number of values that were derived from it, by purpose and place.
    drawn: RefCell<BTreeMap<(Purpose, u64), u64>>,
    /// The UUIDs that this run has drawn, and those that it must skip.
    pub(super) uuids: RefCell<UuidMarks>,
    pub(super) withdrawn: RefCell<UuidMarks>,
}

impl Random {
    /// Starts again with the seed of a call.
    pub(super) fn begin(&self, seed: u64, entropy: Entropy, withdrawn: UuidMarks) {
        self.uuids.take();
        self.withdrawn.replace(withdrawn);
        self.seed.set(seed);
        self.state.set(None);
        self.entropy.set(entropy);
        self.drawn.take();
    }

    /// Returns true if the call has used a random value.
    pub(super) fn is_used(&self) -> bool {
        self.state.get().is_some() || !self.drawn.borrow().is_empty()
    }

    /// Sets the state of `math.random`.
    pub(super) fn reseed(&self, seed: u64) {
        self.state.set(Some(seed));
    }

    /// The first state of `math.random`: a hash of the seed.
    fn first_state(&self) -> u64 {
        let hash =
            Sha256::new_with_prefix(b"math.random").chain_update(self.seed.get().to_be_bytes());
        hash.chain_update([0; 16])
            .finalize()
            .iter()
            .take(16)
            .fold(0, |bits, byte| bits << 8 | u64::from(*byte))
    }

    /// The next unguessable value for a place in the script.
    pub(super) fn draw(&self, purpose: Purpose, place: u64) -> u128 {
        let number = *self
            .drawn
            .borrow_mut()
            .entry((purpose, place))
            .and_modify(|last| *last += 1)
            .or_default();
        self.entropy
            .get()
            .derive(&((purpose as u128) << 64 | u128::from(place)).to_be_bytes(), number)
    }

    fn bits(&self) -> u64 {
        let first = || self.first_state();
        let state = self.state.get().unwrap_or_else(first).wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.state.set(Some(state));
        let z = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A float in `[0, 1)`.
    pub(super) fn float(&self) -> f64 {
        const SCALE: f64 = 1.0 / (1u64 << 53) as f64;
        #[expect(clippy::cast_precision_loss, reason = "53 bits are exact")]
        let bits = (self.bits() >> 11) as f64;
        bits * SCALE
    }

    /// An integer in `[low, high]`.
    pub(super) fn between(&self, low: i64, high: i64) -> i64 {
        let span = u128::from(high.abs_diff(low)) + 1;
        // `bits` is below 2^64, so the upper half of the product is below `span`.
        let offset = ((u128::from(self.bits()) * span) >> 64) as u64;
        low.wrapping_add_unsigned(offset)
    }

    /// The next UUID for a place in the script.
    pub(super) fn uuid(&self, purpose: Purpose, place: u64) -> String {
        loop {
            let bits = self.draw(purpose, place);
            let mark = bits as u64 & MARK_MASK;
            if !self.withdrawn.borrow().contains(&mark) {
                self.uuids.borrow_mut().insert(mark);
                return Self::version_4(bits);
            }
        }
    }

    /// The idempotency key of the request that the call sends after so many others.
    pub(super) fn fetch_key(&self, sent: usize) -> String {
        Self::version_4(self.entropy.get().derive(b"fetch", sent as u64))
    }

    fn version_4(bits: u128) -> String {
        let bits = bits & !(0xf << 76) | 4 << 76;
        let bits = bits & !(3 << 62) | 2 << 62;
        format!(
            "{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
            bits >> 96,
            bits >> 80 & 0xffff,
            bits >> 64 & 0xffff,
            bits >> 48 & 0xffff,
            bits & 0xffff_ffff_ffff
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_in_their_range_and_reach_both_ends() {
        let random = Random::default();
        let draws: Vec<i64> = (0..1000).map(|_| random.between(-1, 1)).collect();
        assert!(draws.iter().all(|n| (-1..=1).contains(n)));
        assert!((-1..=1).all(|n| draws.contains(&n)));
        assert!((0..1000).map(|_| random.float()).all(|f| (0.0..1.0).contains(&f)));
        let whole = random.between(i64::MIN, i64::MAX);
        assert_ne!(whole, random.between(i64::MIN, i64::MAX));
    }

    #[test]
    fn a_uuid_depends_only_on_entropy_and_count() {
        let uuids = |seed, entropy| {
            let random = Random::default();
            random.begin(seed, Entropy([entropy; 32]), UuidMarks::new());
            let first = random.uuid(Purpose::Uuid, 0);
            random.reseed(7);
            random.float();
            (first, random.uuid(Purpose::Uuid, 0))
        };
        assert_eq!(uuids(1, 2), uuids(2, 2));
        let mut all = [uuids(1, 2), uuids(1, 3), uuids(1, 4)].map(|(a, b)| [a, b]).concat();
        all.sort();
        all.dedup();
        assert_eq!(all.len(), 6);
        for uuid in all {
            let form: Vec<usize> = uuid.split('-').map(str::len).collect();
            assert_eq!(form, [8, 4, 4, 4, 12], "{uuid}");
            assert_eq!(uuid.get(14..15), Some("4"), "{uuid}");
            assert!(uuid.get(19..20).is_some_and(|digit| "89ab".contains(digit)), "{uuid}");
        }
    }
}
