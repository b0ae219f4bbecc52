//! The settings of a run: how long and how much is measured.

use std::time::Duration;

use kvdb::cli::bench::generator::{Pace, Plan};

/// Number of keys and accounts in most rows.
pub const KEYS: u64 = 10_000;
/// Number of clients in most rows.
pub const CLIENTS: usize = 64;

/// Calls that each client has in flight where many are.
pub const IN_FLIGHT: usize = 40;

/// The rows that are quoted most.
const MAIN_ROWS: [&str; 8] = [
    "tpcc-postgres",
    "transfer-valkey",
    "transfer-postgres",
    "stream-valkey",
    "rank-valkey",
    "put-grpc",
    "get-leader",
    "page-node",
];

/// How much is measured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Settings {
    /// Rounds of a row.
    pub rounds: usize,
    /// Duration of the counted load.
    pub duration: Duration,
    /// Duration of the load before that, which is not counted.
    pub warmup: Duration,
    /// Use less data, to finish within minutes.
    pub quick: bool,
}

impl Settings {
    /// The settings that `docs/performance.md` is made with.
    pub const FULL: Settings = Settings {
        rounds: 5,
        duration: Duration::from_secs(3),
        warmup: Duration::from_secs(1),
        quick: false,
    };
    /// Settings to finish within minutes, as a first look.
    pub const QUICK: Settings = Settings {
        rounds: 1,
        duration: Duration::from_millis(700),
        warmup: Duration::from_millis(200),
        quick: true,
    };

    /// Returns the settings of a row that will be published. The main rows get more and longer rounds.
    #[must_use]
    pub fn for_published(self, row: &str) -> Self {
        match MAIN_ROWS.contains(&row) {
            true => Settings { rounds: self.rounds + 2, duration: 2 * self.duration, ..self },
            false => self,
        }
    }

    /// Returns `quick` for a quick run, else `full`.
    pub fn scaled<T>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }

    /// Plans a closed loop with this number of clients.
    pub fn closed(&self, clients: usize) -> Plan {
        Plan { clients, pace: Pace::Closed, warmup: self.warmup, duration: self.duration }
    }

    /// Plans an open loop at this rate.
    pub fn open(&self, per_second: f64) -> Plan {
        Plan { pace: Pace::Open { per_second }, ..self.closed(CLIENTS) }
    }
}
