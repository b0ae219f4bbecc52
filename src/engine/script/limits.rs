//! The limits of a call, what it used, and the trait that ends it after a time.

use kvdb_rows::error::{Error, Result};

/// The limits of a call.
#[derive(Clone, Debug, PartialEq)]
pub struct Limits {
    /// Maximum number of steps: function calls, loop iterations, steps of pattern matching.
    pub fuel: u64,
    /// Maximum CPU time in milliseconds. A [`Watchdog`] enforces it; here it is for the error message.
    pub time_ms: u64,
    /// Maximum memory in bytes, beyond what the machine takes when no script runs.
    pub memory_bytes: usize,
    /// Maximum size of the output in bytes.
    pub output_bytes: usize,
    /// Maximum size of a value in bytes.
    pub value_bytes: usize,
}

impl Limits {
    /// The limits of the author's tools, such as a test file. The fuel ends an endless loop within seconds.
    pub const TOOLS: Limits = Limits {
        fuel: 300_000_000,
        time_ms: u64::MAX,
        memory_bytes: 1 << 30,
        output_bytes: 1 << 20,
        value_bytes: 1 << 20,
    };

    /// The error with which a [`Watchdog`] ends a call that took too long.
    pub fn time_error(&self) -> Error {
        Error::ScriptLimit { limit: "time", max: format!("{} ms", self.time_ms) }
    }
}

/// The resources that a call used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// Number of steps, counted like [`Limits::fuel`].
    pub fuel: u64,
    /// Highest use of memory that was seen, counted like [`Limits::memory_bytes`].
    pub memory_bytes: usize,
}

/// Ends scripts that run for too long. The machine calls it every few steps of a running script.
pub trait Watchdog {
    /// Returns an error to end the script. The script cannot catch it.
    fn check(&self) -> Result<()>;
}
