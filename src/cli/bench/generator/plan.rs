//! The settings of a run, and the trait of its clients.

use std::time::Duration;

/// Maximum duration of a call; after that it has failed.
pub const CALL_MAX: Duration = Duration::from_secs(10);
/// Maximum number of clients in a run.
pub const CLIENTS_MAX: usize = 10_000;
/// Maximum rate of an open loop, in calls per second.
pub const RATE_MAX: f64 = 1e6;
/// Maximum duration of a run with its warm-up: a report stores a number for each [`SLOT`](super::SLOT) of it.
pub const RUN_MAX: Duration = Duration::from_secs(24 * 3600);

/// A client: it has a connection and knows what to ask.
pub trait Client {
    /// Makes one call, waits for the answer, and checks it.
    ///
    /// # Errors
    /// A description of what is wrong with the answer. The client is used again after an error, and after a
    /// call that took too long and was dropped half-way, so it must be able to connect again.
    fn call(&mut self, serial: u64) -> impl Future<Output = Result<(), String>>;
}

/// A client that begins calls before earlier ones are answered.
pub trait StreamClient {
    /// Begins a call. It is sent at the latest when the client is asked for answers.
    fn begin(&mut self, serial: u64);

    /// Waits for one answer at least, and adds the outcomes of those that have come, in the order of the calls.
    ///
    /// # Errors
    /// The reason why no call that has begun will be answered. The client is used again after that.
    fn responses(
        &mut self,
        outcomes: &mut Vec<Result<(), String>>,
    ) -> impl Future<Output = Result<(), String>>;
}

/// When calls begin.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// Closed loop: each client begins a call when its last one is answered.
    Closed,
    /// Open loop: calls are due at a constant rate; a client that is late catches up.
    Open {
        /// Calls per second of all clients together.
        per_second: f64,
    },
}

/// The settings of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Number of concurrent clients.
    pub clients: usize,
    /// When the clients call.
    pub pace: Pace,
    /// Duration of the calls before that, which are not counted.
    pub warmup: Duration,
    /// Duration of the counted calls.
    pub duration: Duration,
}

impl Plan {
    /// Checks that the plan can be run.
    ///
    /// # Errors
    /// A description of what to change.
    pub fn check(&self) -> Result<(), String> {
        if !(1..=CLIENTS_MAX).contains(&self.clients) {
            return Err(format!("{} clients: choose 1 to {CLIENTS_MAX}", self.clients));
        }
        if self.duration.is_zero() {
            return Err("a run without a duration counts nothing".to_owned());
        }
        if self.warmup.saturating_add(self.duration) > RUN_MAX {
            return Err(format!("a run of more than {} hours", RUN_MAX.as_secs() / 3600));
        }
        match self.pace {
            Pace::Open { per_second } if !(per_second > 0.0 && per_second <= RATE_MAX) => {
                Err(format!("{per_second} calls a second: choose more than 0, up to {RATE_MAX}"))
            }
            _ => Ok(()),
        }
    }
}
