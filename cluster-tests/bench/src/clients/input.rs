//! Keys, values and operations, the same for each database.

use kvdb::cli::bench::generator::Random;

/// Bytes of a value.
pub const VALUE_BYTES: usize = 256;
/// Initial balance of each account.
pub const BALANCE: u64 = 1_000_000;
/// Initial balance of the hot account, which pays every transfer of its row.
pub const HOT_BALANCE: u64 = 1_000_000_000;

/// The operation that a client repeats. The number is that of the keys or accounts to choose from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Writes a value.
    Put(u64),
    /// The same with a new idempotency key.
    PutOnce(u64),
    /// Reads a value, linearizable.
    Get(u64),
    /// Moves an amount of 1 between two accounts, atomically.
    Transfer(u64),
    /// The same from the hot account, which has this number, to one of those below it.
    HotTransfer(u64),
    /// Writes a value of this size, instead of the usual one.
    PutSized(u64, usize),
    /// Calls the script of this name in `scripts/`, which returns 1 if its result is right.
    Script(&'static str, u64),
}

/// Returns the key with this number, for values.
pub fn key(number: u64) -> String {
    format!("k{number:015}")
}

/// Returns the key with this number, for values of another size: other rows read the usual ones.
pub fn sized_key(number: u64) -> String {
    format!("s{number:015}")
}

/// Returns the key with this number, for accounts.
pub fn account(number: u64) -> String {
    format!("a{number:015}")
}

/// Random keys and values for one client.
#[derive(Clone, Debug)]
pub struct RandomData {
    random: Random,
    value: String,
}

/// Characters of a value: each holds six random bits.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
/// Characters from one random number of 64 bits.
const CHARACTERS: usize = 10;

impl RandomData {
    /// Creates the generator of one client. The seed differs from run to run.
    pub fn new(seed: u64, client: usize) -> Self {
        RandomData {
            random: Random::new(seed, client as u64),
            value: String::with_capacity(VALUE_BYTES),
        }
    }

    /// Returns a number below `end`.
    pub fn below(&mut self, end: u64) -> u64 {
        self.random.below(end)
    }

    /// Returns two different numbers below `end`, which is 2 or more.
    pub fn pair(&mut self, end: u64) -> (u64, u64) {
        let first = self.random.below(end);
        let second = (first + 1 + self.random.below(end - 1)) % end;
        (first, second)
    }

    /// Returns a text that is as long and as random as a UUID.
    pub fn uuid(&mut self) -> String {
        format!("{:018x}{:018x}", self.random.next(), self.random.next())
    }

    /// Returns a value of the usual size.
    pub fn value(&mut self) -> &str {
        self.value_of(VALUE_BYTES)
    }

    /// Returns a value of this size.
    pub fn value_of(&mut self, bytes: usize) -> &str {
        self.value.clear();
        while self.value.len() < bytes {
            let mut bits = self.random.next();
            for _ in 0..CHARACTERS.min(bytes - self.value.len()) {
                let index = usize::try_from(bits % 64).unwrap_or_default();
                self.value.push(ALPHABET.get(index).copied().unwrap_or(b'.').into());
                bits /= 64;
            }
        }
        &self.value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_have_their_sizes() {
        assert_eq!(key(7).len(), 16);
        assert_eq!(account(9_999).len(), 16);
        let mut random = RandomData::new(1, 2);
        assert_eq!(random.value().len(), VALUE_BYTES);
        assert_eq!(random.value_of(1001).len(), 1001);
    }

    #[test]
    fn values_are_random() {
        let mut random = RandomData::new(1, 2);
        let first = random.value().to_owned();
        assert_ne!(first, random.value());
        let kinds: std::collections::BTreeSet<char> = first.chars().collect();
        assert!(kinds.len() > 40, "{first}");
    }

    #[test]
    fn accounts_of_a_transfer_differ() {
        let mut random = RandomData::new(3, 0);
        for _ in 0..1000 {
            let (from, to) = random.pair(2);
            assert!(from != to && from < 2 && to < 2);
        }
    }
}
