//! Random values. They follow from the seed and the entropy of the call, so a call that runs again gets the same ones.
//!
//! `math.random` uses SplitMix64, which is fast but not secret: from a few numbers, the others can be
//! computed. UUIDs and salts must stay secret, so they derive from the entropy alone.
//!
//! # Reruns
//!
//! A call that runs again on changed data may skip some of its code. With one sequence, all later values would shift: a value
//! that an earlier run has sent to a third party could become a session ID, and a request would be sent again with a new ID.
//! [`Random::draw`] prevents both for every kind of value, and is the only way to get an unguessable one:
//!
//! 1. Each place in the script has its own sequence.
//! 2. Values can still shift within a loop. So the end of each value's text is remembered, and searched for in each request. If
//!    a later run does not repeat a request, its values are *withdrawn*, and the script runs again without them.
//! 3. A loop may also gain or lose an item that has sent nothing. If a request then has other values than an earlier one from the
//!    same place, the two sets are *swapped* for a trial run. The swap stays only if that run repeats the earlier request.
//!
//! The numbers of `math.random` keep their places too, but are too short to be found in a request.

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use mlua::Lua;
use percent_encoding::percent_decode;
use sha2::{Digest, Sha256};

use super::luau::stack::call_site;

/// The random bits from which the UUIDs and salts of a call derive. Unlike its seed, they are never stored.
#[derive(Clone, Copy, Default)]
pub struct Entropy(pub [u8; 32]);

impl Entropy {
    /// Derives the `number`th value for a purpose. It reveals nothing about the others.
    fn derive(&self, purpose: &[u8], number: u64) -> u128 {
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
pub(crate) enum Purpose {
    Uuid,
    Job,
    Salt,
    SecretMarker,
    Token,
    Number,
}

/// Values, each by its last 12 letters and digits in lower case. Those survive a change of case or of punctuation.
pub(super) type Suffixes = BTreeSet<u128>;

/// The sequence that a value comes from, and its number in that sequence.
pub(super) type Origin = (u128, u64);

/// A suffix has one byte for each of its characters.
const SUFFIX_MASK: u128 = (1 << 96) - 1;
/// Only this many numbers of `math.random` keep their places, because finding a place costs more than drawing a number.
const PLACED_NUMBERS_MAX: usize = 256;

/// Returns the suffix of each beginning of a text.
fn suffixes(text: impl Iterator<Item = u8>) -> impl Iterator<Item = u128> {
    text.filter(u8::is_ascii_alphanumeric).scan(0, |suffix, byte| {
        *suffix = (*suffix << 8 | u128::from(byte.to_ascii_lowercase())) & SUFFIX_MASK;
        Some(*suffix)
    })
}

/// Finds those of the values that occur in the texts, plainly or percent-encoded.
pub(super) fn find_suffixes<'t>(
    texts: impl Iterator<Item = &'t [u8]>,
    values: &Suffixes,
) -> Suffixes {
    texts
        .filter(|_| !values.is_empty())
        .flat_map(|text| suffixes(text.iter().copied().chain(percent_decode(text))))
        .filter(|value| values.contains(value))
        .collect()
}

/// The state that one run of a call passes to the next.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct History {
    /// The values that no run may draw again.
    pub(crate) withdrawn: Suffixes,

    /// The pairs of values that take each other's positions, oldest first.
    pub(super) swaps: Vec<(Origin, Origin)>,
    /// For each position in the sequence of `math.random`: the place that owns it, and which of that place's numbers it is.
    owners: Vec<(u64, u64)>,
}

impl History {
    /// Returns the value that has taken this one's position.
    fn swapped(&self, origin: Origin) -> Origin {
        self.swaps.iter().fold(origin, |current, &(one, other)| match current {
            _ if current == one => other,
            _ if current == other => one,
            _ => current,
        })
    }
}

/// The random values of a call.
#[derive(Default)]
pub(crate) struct Random(RefCell<State>);

#[derive(Default)]
struct State {
    seed: u64,
    entropy: Entropy,
    history: History,
    /// The number of values that this run has drawn, by purpose and place.
    counts: BTreeMap<(Purpose, u64), u64>,
    drawn: Suffixes,
    origins: Vec<(u128, Origin)>,
    /// The first state of SplitMix64, once it has been used, and the count of its numbers since.
    numbers: Option<(u64, usize)>,
    /// True after `math.randomseed`. The script then expects the plain sequence of its seed.
    is_reseeded: bool,
}

impl State {
    /// Counts a value, and returns how many the place has had before.
    fn count(&mut self, purpose: Purpose, place: u64) -> u64 {
        *self.counts.entry((purpose, place)).and_modify(|last| *last += 1).or_default()
    }

    /// The first state of `math.random`: a hash of the seed.
    fn first_state(&self) -> u64 {
        let hash = Sha256::new_with_prefix(b"math.random").chain_update(self.seed.to_be_bytes());
        hash.chain_update([0; 16])
            .finalize()
            .iter()
            .take(16)
            .fold(0, |bits, byte| bits << 8 | u64::from(*byte))
    }

    /// Returns the position of a place's next number. A new place takes the first free one.
    fn position_of(&mut self, place: u64) -> usize {
        let owner = (place, self.count(Purpose::Number, place));
        let owners = &mut self.history.owners;
        owners.iter().position(|other| *other == owner).unwrap_or_else(|| {
            owners.push(owner);
            owners.len() - 1
        })
    }
}

impl Random {
    /// Starts a run.
    pub(super) fn begin(&self, seed: u64, entropy: Entropy, history: History) {
        *self.0.borrow_mut() = State { seed, entropy, history, ..State::default() };
    }

    /// Returns true if the run has used a random value.
    pub(super) fn is_used(&self) -> bool {
        let state = self.0.borrow();
        state.numbers.is_some() || !state.counts.is_empty()
    }

    /// The values that this run has drawn.
    pub(crate) fn drawn(&self) -> Ref<'_, Suffixes> {
        Ref::map(self.0.borrow(), |state| &state.drawn)
    }

    /// The origins of some values that this run has drawn, in the order of drawing.
    pub(crate) fn origins(&self, values: &Suffixes) -> Vec<Origin> {
        let state = self.0.borrow();
        state
            .origins
            .iter()
            .filter(|(suffix, _)| values.contains(suffix))
            .map(|(_, origin)| *origin)
            .collect()
    }

    /// The state for the next run.
    pub(crate) fn history(&self) -> History {
        self.0.borrow().history.clone()
    }

    /// Returns the next unguessable value for the running line of the script. Each `variant` has a sequence of its own.
    /// `render` makes the text that the script sees, which must end with at least 12 random letters or digits.
    pub(crate) fn draw(
        &self,
        lua: &Lua,
        purpose: Purpose,
        variant: u64,
        mut render: impl FnMut(u128) -> String,
    ) -> String {
        let (state, place) = (&mut *self.0.borrow_mut(), call_site(lua) ^ variant);
        let sequence = (purpose as u128) << 64 | u128::from(place);
        loop {
            let position = state.count(purpose, place);
            let origin @ (_, number) = state.history.swapped((sequence, position));
            let text = render(state.entropy.derive(&sequence.to_be_bytes(), number));
            let suffix = suffixes(text.bytes()).last().unwrap_or_default();
            if !state.history.withdrawn.contains(&suffix) {
                state.drawn.insert(suffix);
                state.origins.push((suffix, origin));
                return text;
            }
        }
    }

    /// The idempotency key of the request that the call sends after so many others.
    pub(crate) fn fetch_key(&self, sent: usize) -> String {
        uuid(self.0.borrow().entropy.derive(b"fetch", sent as u64))
    }

    /// Sets the state of `math.random`.
    pub(super) fn reseed(&self, seed: u64) {
        let state = &mut *self.0.borrow_mut();
        (state.numbers, state.is_reseeded) = (Some((seed, 0)), true);
    }

    /// Returns the bits of the next number of `math.random`. A first run gets them in the order of the sequence.
    pub(super) fn draw_number(&self, lua: &Lua) -> u64 {
        let state = &mut *self.0.borrow_mut();
        let (first, count) = state.numbers.unwrap_or_else(|| (state.first_state(), 0));
        state.numbers = Some((first, count + 1));
        let position = match count.checked_sub(PLACED_NUMBERS_MAX) {
            _ if state.is_reseeded => count,
            Some(surplus) => state.history.owners.len() + surplus,
            None => state.position_of(call_site(lua)),
        };
        let z = first.wrapping_add((position as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// Turns random bits into a float in `[0, 1)`.
pub(super) fn float(bits: u64) -> f64 {
    (bits >> 11) as f64 / (1u64 << 53) as f64
}

/// Turns random bits into an integer in `[low, high]`.
pub(super) fn between(bits: u64, low: i64, high: i64) -> i64 {
    let span = u128::from(high.abs_diff(low)) + 1;
    // `bits` is below 2^64, so the upper half of the product is below `span`.
    low.wrapping_add_unsigned(((u128::from(bits) * span) >> 64) as u64)
}

/// Turns random bits into a UUID of version 4.
pub(crate) fn uuid(bits: u128) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_in_their_range_and_reach_both_ends() {
        let (random, lua) = (Random::default(), &Lua::new());
        let draws: Vec<i64> = (0..1000).map(|_| between(random.draw_number(lua), -1, 1)).collect();
        assert!(draws.iter().all(|n| (-1..=1).contains(n)));
        assert!((-1..=1).all(|n| draws.contains(&n)));
        assert!((0..1000).map(|_| float(random.draw_number(lua))).all(|f| (0.0..1.0).contains(&f)));
        let whole = between(random.draw_number(lua), i64::MIN, i64::MAX);
        assert_ne!(whole, between(random.draw_number(lua), i64::MIN, i64::MAX));
    }

    #[test]
    fn a_value_is_found_in_spite_of_case_punctuation_and_percent_encoding() {
        let values = Suffixes::from_iter(suffixes("0123+abcd/EFGH-xy".bytes()).last());
        for text in ["v=0123ABCDEFGHXY;", "v=0123%2Babcd%2FEFGH-xy&w=1", "%0123+abcd\\/EFGH-xy"] {
            assert_eq!(find_suffixes([text.as_bytes()].into_iter(), &values), values, "{text}");
        }
    }

    #[test]
    fn a_uuid_depends_only_on_entropy_and_count() {
        let uuids = |seed, entropy| {
            let (random, lua) = (Random::default(), &Lua::new());
            random.begin(seed, Entropy([entropy; 32]), History::default());
            let first = random.draw(lua, Purpose::Uuid, 0, uuid);
            random.reseed(7);
            float(random.draw_number(lua));
            (first, random.draw(lua, Purpose::Uuid, 0, uuid))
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
