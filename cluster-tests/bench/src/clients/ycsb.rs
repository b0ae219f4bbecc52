//! The six core workloads of YCSB, the benchmark that most stores publish (Cooper et al., "Benchmarking cloud serving
//! systems with YCSB", 2010).
//!
//! Records have 1,000 bytes, in one value. Some are asked for far more often than others: the choice is a Zipf
//! distribution with the exponent 0.99, as in the original, and the frequent ones lie anywhere among the keys.

use kvdb::bench::Client;
use kvdb::bench::Random;
use kvdb::bench::http::{Request, RequestGenerator, Response};

use super::etcd_grpc::EtcdChannel;
use super::input::RandomData;
use super::kvdb_http::VALUES;

/// Bytes of a record.
pub const RECORD_BYTES: usize = 1000;
/// Exponent of the choice of records.
const SKEW: f64 = 0.99;
/// Maximum number of records in a scan.
const SCAN_MAX: u64 = 100;
/// The end of all keys of records.
const RECORDS_END: &str = "z";
/// Numbers for the new records of one client.
const INSERTS: u64 = 1_000_000;
/// Clients whose new records have numbers of their own.
const CLIENTS: u64 = 10_000;

/// Returns the key of the record with this number.
pub fn record(number: u64) -> String {
    format!("y{number:015}")
}

/// A workload: the share of each kind of step, in percent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mix {
    /// Updates of a record.
    pub update: u64,
    /// New records.
    pub insert: u64,
    /// Scans of up to a hundred records.
    pub scan: u64,
    /// Reads, each with an update of the same record behind it.
    pub read_and_update: u64,
    /// Reads prefer the newest records.
    pub latest: bool,
}

const READS: Mix = Mix { update: 0, insert: 0, scan: 0, read_and_update: 0, latest: false };

/// A: half reads, half updates.
pub const A: Mix = Mix { update: 50, ..READS };
/// B: 95 % reads, 5 % updates.
pub const B: Mix = Mix { update: 5, ..READS };
/// C: reads only.
pub const C: Mix = READS;
/// D: 95 % reads of the newest records, 5 % new ones.
pub const D: Mix = Mix { insert: 5, latest: true, ..READS };
/// E: 95 % scans, 5 % new records.
pub const E: Mix = Mix { scan: 95, insert: 5, ..READS };
/// F: half reads, half reads with an update behind them.
pub const F: Mix = Mix { read_and_update: 50, ..READS };

/// One call of a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Read(String),
    Write(String),
    /// Reads so many records from this one on.
    Scan(String, u64),
}

/// The steps of one client.
#[derive(Clone, Debug)]
pub struct Steps {
    mix: Mix,
    records: u64,
    data: RandomData,
    /// Number of the first record that this client adds.
    first_insert: u64,
    inserted: u64,
    /// The record that was read, and is written next.
    to_update: Option<String>,
}

impl Steps {
    /// Creates the steps of a client; `records` are there at the beginning.
    pub fn new(mix: Mix, records: u64, seed: u64, client: usize) -> Self {
        let client_number = client as u64;
        // Behind the records that are there. Each run has a range of its own, and so has each client.
        let range = 1 + (seed % 1000) * CLIENTS + client_number % CLIENTS;
        Steps {
            mix,
            records,
            data: RandomData::new(seed, client),
            first_insert: records.next_multiple_of(INSERTS) + range * INSERTS,
            inserted: 0,
            to_update: None,
        }
    }

    fn next(&mut self) -> Step {
        if let Some(key) = self.to_update.take() {
            return Step::Write(key);
        }
        let Mix { update, insert, scan, read_and_update, .. } = self.mix;
        let drawn = self.data.below(100);
        if drawn < insert {
            self.inserted += 1;
            return Step::Write(record(self.first_insert + self.inserted - 1));
        }
        let key = self.choose();
        match drawn - insert {
            kind if kind < update => Step::Write(key),
            kind if kind < update + scan => Step::Scan(key, 1 + self.data.below(SCAN_MAX)),
            kind if kind < update + scan + read_and_update => {
                self.to_update = Some(key.clone());
                Step::Read(key)
            }
            _ => Step::Read(key),
        }
    }

    /// Chooses a record that is there.
    fn choose(&mut self) -> String {
        let rank = self.data.skewed_below(self.records, SKEW);
        if !self.mix.latest {
            // The number of a rank is always the same, and any.
            return record(Random::new(rank, 0).below(self.records));
        }
        match self.inserted.checked_sub(rank + 1) {
            Some(own) => record(self.first_insert + own),
            None => record(self.records - 1 - (rank - self.inserted).min(self.records - 1)),
        }
    }

    fn value(&mut self) -> &str {
        self.data.value_of(RECORD_BYTES)
    }
}

/// The requests of a workload to KVdb, and the number of bytes that the last one asked for, if that is known.
pub struct YcsbRequests {
    steps: Steps,
    length: Option<usize>,
}

impl YcsbRequests {
    /// Creates the requests of a client.
    pub fn new(steps: Steps) -> Self {
        YcsbRequests { steps, length: None }
    }
}

impl RequestGenerator for YcsbRequests {
    fn next_request(&mut self, _serial: u64, request: &mut Request) {
        let step = self.steps.next();
        self.length = matches!(step, Step::Read(_)).then_some(RECORD_BYTES);
        let path = match step {
            Step::Read(key) => format!("/{VALUES}/{key}"),
            Step::Write(key) => {
                request.method = "PUT";
                request.body.extend_from_slice(self.steps.value().as_bytes());
                format!("/{VALUES}/{key}")
            }
            Step::Scan(key, count) => {
                format!("/{VALUES}/?start={key}&end={RECORDS_END}&limit={count}&values=true")
            }
        };
        request.path.push_str(&path);
    }

    fn check_response(&mut self, answer: &Response<'_>) -> Result<(), String> {
        answer.expect(200)?;
        match self.length {
            Some(length) if length != answer.body.len() => {
                Err(format!("a record of {} bytes", answer.body.len()))
            }
            _ => Ok(()),
        }
    }
}

/// A client that runs a workload on etcd.
pub struct YcsbEtcd {
    etcd: EtcdChannel,
    steps: Steps,
}

impl YcsbEtcd {
    /// Creates a client of this channel.
    pub fn new(etcd: EtcdChannel, steps: Steps) -> Self {
        YcsbEtcd { etcd, steps }
    }
}

impl Client for YcsbEtcd {
    async fn call(&mut self, _serial: u64) -> Result<(), String> {
        match self.steps.next() {
            Step::Read(key) => match self.etcd.get(&key).await?.value.len() {
                RECORD_BYTES => Ok(()),
                bytes => Err(format!("etcd: a record of {bytes} bytes")),
            },
            Step::Write(key) => self.etcd.put(&key, self.steps.value()).await,
            Step::Scan(key, count) => {
                let limit = i64::try_from(count).unwrap_or(i64::MAX);
                match self.etcd.scan(&key, RECORDS_END, limit).await? {
                    0 => Err("etcd: no record in a scan".to_owned()),
                    _ => Ok(()),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn kinds(mix: Mix) -> [usize; 3] {
        let mut steps = Steps::new(mix, 1000, 1, 3);
        let mut counts = [0; 3];
        for _ in 0..10_000 {
            counts[match steps.next() {
                Step::Read(_) => 0,
                Step::Write(_) => 1,
                Step::Scan(..) => 2,
            }] += 1;
        }
        counts
    }

    #[test]
    fn workloads_have_their_shares() {
        let about = |counts: [usize; 3], shares: [usize; 3]| {
            for (count, share) in counts.into_iter().zip(shares) {
                assert!(count.abs_diff(share * 100) < 300, "{counts:?} {shares:?}");
            }
        };
        about(kinds(A), [50, 50, 0]);
        about(kinds(B), [95, 5, 0]);
        about(kinds(C), [100, 0, 0]);
        about(kinds(D), [95, 5, 0]);
        about(kinds(E), [0, 5, 95]);
        // Of three steps, two are reads and one is an update.
        about(kinds(F), [67, 33, 0]);
    }

    #[test]
    fn reads_ask_for_records_that_are_there() {
        let mut steps = Steps::new(D, 50, 7, 1);
        let mut there: HashSet<String> = (0..50).map(record).collect();
        for _ in 0..5000 {
            match steps.next() {
                Step::Read(key) => assert!(there.contains(&key), "{key}"),
                Step::Write(key) => assert!(there.insert(key), "a new one"),
                Step::Scan(..) => panic!("no scan"),
            }
        }
    }

    #[test]
    fn new_records_of_clients_and_runs_differ() {
        let first = |seed, client| Steps::new(D, 100_000, seed, client).first_insert;
        let all: HashSet<u64> = [first(1, 0), first(1, 1), first(2, 0), first(2, 1)].into();
        assert_eq!(all.len(), 4);
        assert_eq!(record(first(999, 9_999) + INSERTS).len(), 16);
    }
}
