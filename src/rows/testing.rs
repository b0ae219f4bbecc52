//! Helpers for unit tests. Tests with generated input run few cases among the other tests, and as many as you like
//! by `make fuzz`.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "only tests use this")]

use std::fmt::Debug;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, TestCaseError, TestCaseResult, TestRunner};
use rustix::time::{ClockId, clock_gettime};
use serde::{Serialize, de::DeserializeOwned};

use crate::encoding;
use crate::error::Error;

/// The environment variable that sets the number of cases for each test.
const CASES: &str = "KVDB_FUZZ_CASES";
/// Maximum time to make a failing case smaller, in milliseconds.
const SHRINK_MS: u32 = 60_000;

/// Copies a directory with all that it holds.
pub fn copy_all(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let (from, name) = entry.map(|entry| (entry.path(), entry.file_name())).unwrap();
        if from.is_dir() {
            copy_all(&from, &to.join(name));
        } else {
            std::fs::copy(&from, to.join(name)).unwrap();
        }
    }
}

/// Runs a test on a number of generated values, which `KVDB_FUZZ_CASES` overrides. Panics with the smallest
/// value that fails.
///
/// `PROPTEST_RNG_SEED` generates the same values again. No regression files are written: make a plain test of
/// a value that failed.
pub fn fuzz<S: Strategy>(cases: u32, values: S, test: impl Fn(S::Value) -> TestCaseResult) {
    let asked = std::env::var(CASES).ok();
    let cases = asked.map_or(cases, |text| text.parse().expect("KVDB_FUZZ_CASES is a number"));
    let config = Config {
        cases,
        failure_persistence: None,
        max_shrink_time: SHRINK_MS,
        ..Config::default()
    };
    if let Err(error) = TestRunner::new(config).run(&values, test) {
        panic!("{error}");
    }
}

/// Returns an address that stays free: each test process has a loopback address of its own, made from its id.
pub fn free_address() -> String {
    static PORT: AtomicU16 = AtomicU16::new(11_000);
    let [_, a, b, c] = std::process::id().to_be_bytes();
    let next = || format!("127.{}.{b}.{c}:{}", a + 1, PORT.fetch_add(1, Ordering::Relaxed));
    std::iter::repeat_with(next).take(100).find(|at| TcpListener::bind(at).is_ok()).unwrap()
}

/// The CPU time of this thread. Unlike wall-clock time, it does not grow with the load of the machine.
pub fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap()
}

/// The CPU time of all threads. nextest gives each test its own process.
pub fn process_cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap()
}

/// Changes to bytes: for each one the place, a byte, and the kind of change.
pub type Corruption = Vec<(Index, u8, u8)>;

/// Generates up to `most` changes.
pub fn corruption(most: usize) -> impl Strategy<Value = Corruption> {
    vec((any::<Index>(), any::<u8>(), 0..4u8), 0..=most)
}

/// Applies changes to bytes: flips bits, inserts a byte, removes one, or cuts off the rest.
pub fn corrupted(mut bytes: Vec<u8>, corruption: &Corruption) -> Vec<u8> {
    for (at, byte, how) in corruption {
        if bytes.is_empty() {
            break;
        }
        let at = at.index(bytes.len());
        match how {
            0 => bytes[at] ^= byte,
            1 => bytes.insert(at, *byte),
            2 => drop(bytes.remove(at)),
            _ => bytes.truncate(at),
        }
    }
    bytes
}

/// Puts format version and checksum around bytes, so that the decoder reads them: the input of an attacker,
/// not of a broken disk.
pub fn with_checksum(body: &[u8]) -> Vec<u8> {
    let mut bytes = [&[encoding::FORMAT], body].concat();
    bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// Encodes a value, damages it, and puts a correct checksum around it.
pub fn encode_corrupted<T: Serialize>(value: &T, corruption: &Corruption) -> Vec<u8> {
    let bytes = encoding::encode(value).unwrap();
    with_checksum(&corrupted(bytes[1..bytes.len() - 4].to_vec(), corruption))
}

/// Fails unless the decoder refuses the bytes or returns a value that survives another round trip.
pub fn decode_or_reject<T>(bytes: &[u8]) -> Result<Option<T>, TestCaseError>
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    match encoding::decode::<T>("test", bytes) {
        Ok(value) => {
            let again = encoding::encode(&value).and_then(|bytes| encoding::decode("test", &bytes));
            prop_assert_eq!(again.as_ref(), Ok(&value));
            Ok(Some(value))
        }
        Err(Error::Corrupt { .. }) => Ok(None),
        Err(other) => Err(TestCaseError::fail(format!("{other:?}"))),
    }
}
