//! Randomness of the operating system: seeds for scripts, names that nobody can guess.

use kvdb_rows::kv::BucketName;
use parking_lot::Mutex;
use sha2::{Digest, Sha256, Sha512};

use super::Clock;

/// Letters and digits without those that look alike (base58).
const ALPHABET: &[u8; 58] = b"123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz";
/// Characters of a random name: 128 bits and a few more.
const NAME_CHARACTERS: usize = 22;

/// Bytes of randomness that are fetched at a time: a seed each call would be a system call each call.
const POOL_BYTES: usize = 4096;

/// The node's clock and randomness, as the executor needs them.
#[derive(Default)]
pub struct ClockAndRandom {
    clock: Clock,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    /// Randomness not used yet, taken from the end.
    bytes: Vec<u8>,
    /// The state of a hash chain that replaces the operating system's randomness.
    chain: Option<[u8; 32]>,
}

impl ClockAndRandom {
    /// Randomness beside this clock.
    pub fn new(clock: Clock) -> Self {
        ClockAndRandom { clock, ..ClockAndRandom::default() }
    }

    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Draws sixty-four unguessable bits.
    pub fn seed(&self) -> u64 {
        u64::from_le_bytes(self.bytes())
    }

    /// Draws up to 64 unguessable bytes.
    pub fn bytes<const N: usize>(&self) -> [u8; N] {
        let mut pool = self.pool.lock();
        loop {
            if let Some((rest, &bytes)) = pool.bytes.split_last_chunk() {
                let left = rest.len();
                pool.bytes.truncate(left);
                return bytes;
            }
            pool.bytes = match &mut pool.chain {
                None => random_bytes::<POOL_BYTES>().to_vec(),
                Some(chain) => {
                    *chain = Sha256::digest(*chain).into();
                    Sha512::digest(*chain).to_vec()
                }
            };
        }
    }

    /// Makes all later draws follow from a seed, which anybody can guess. Only for `kvdb test`.
    pub fn reseed(&self, seed: &[u8]) {
        *self.pool.lock() = Pool { bytes: Vec::new(), chain: Some(Sha256::digest(seed).into()) };
    }
}

/// Unguessable bytes.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system has randomness once it has booted");
    bytes
}

/// Draws twenty-two unguessable characters.
pub fn random_name() -> String {
    let mut name = String::with_capacity(NAME_CHARACTERS);
    while name.len() < NAME_CHARACTERS {
        // Six bits a byte; those beyond the alphabet are drawn again, so that all are equally likely.
        let drawn = random_bytes::<32>();
        let characters = drawn.iter().filter_map(|byte| ALPHABET.get(usize::from(byte & 63)));
        name.extend(characters.map(|byte| char::from(*byte)).take(NAME_CHARACTERS - name.len()));
    }
    name
}

/// Draws a name for a bucket whose creator chose none.
pub fn random_bucket_name() -> BucketName {
    BucketName::parse(&random_name()).expect("the alphabet is legal in bucket names")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_differ_beyond_one_pool() {
        let nature = ClockAndRandom::default();
        let seeds: std::collections::HashSet<_> = (0..POOL_BYTES).map(|_| nature.seed()).collect();
        assert_eq!(seeds.len(), POOL_BYTES);
    }

    #[test]
    fn names_are_long_and_differ() {
        let (a, b) = (random_name(), random_name());
        assert_eq!(a.len(), NAME_CHARACTERS);
        assert_ne!(a, b);
        assert!(a.bytes().all(|byte| ALPHABET.contains(&byte)));
    }
}
