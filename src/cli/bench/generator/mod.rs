//! A load generator that measures latency honestly.
//!
//! Each client makes calls over a connection of its own, and a histogram collects how long they took. In a
//! *closed loop*, a client begins its next call when the last is answered. That finds the maximum throughput,
//! but hides pauses: while the server stands still, no client calls. In an *open loop*, calls are due at a
//! constant rate no matter how long earlier ones take, and the latency of a call counts from the time when it
//! was due. This avoids "coordinated omission" (Gil Tene, "How NOT to measure latency", 2015). Calls that
//! were due but never made, because the clients could not keep up until the end, are counted as *missed*: if
//! there are any, the rate was not reached.
//!
//! A client may also have many calls under way at a time, in a sliding window: it begins one for each that is answered.
//!
//! One thread runs all clients. The database often shares the machine, and threads that wake each other would
//! distort what is measured. `schedule.rs` computes when calls are due, `drive.rs` makes them, `tally.rs`
//! counts them, and `server/http/` is a client for all that speaks HTTP.
//!
//! Invariants:
//! - A call is counted if it began (closed loop) or was due (open loop) after the warm-up and before the end,
//!   no matter how long its answer takes, up to [`CALL_MAX`].
//! - Each counted call is in exactly one of `done`, `failed` and `missed`; only those in `done` have a
//!   latency.
//! - Serial numbers are unique: client `i` of `n` makes the calls `i`, `i + n`, `i + 2n`, …

mod drive;
pub mod http;
mod plan;
mod random;
mod report;
mod schedule;
mod tally;

pub use drive::{run, run_streams};
pub use plan::{CALL_MAX, CLIENTS_MAX, Client, Pace, Plan, RATE_MAX, RUN_MAX, StreamClient};
pub use random::Random;
pub use report::{Progress, Report, SLOT};
