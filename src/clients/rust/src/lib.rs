#![doc = include_str!("../README.md")]
#![warn(missing_docs)]

mod client;
mod clock;
mod dead;
mod error;
mod events;
mod failover;
mod keys;
mod lease;
mod limit;
mod list;
mod liveness;
mod lock;
mod queue;
mod receipts;
mod retry;
mod script;
mod take;
#[cfg(test)]
mod tests;
mod txn;
mod urls;
mod watch;
mod wire;
mod worker;

#[doc(hidden)]
pub mod tls;
#[doc(hidden)]
pub mod transport;

pub use bytes::Bytes;
#[doc(hidden)]
pub use kvdb_protocol::paths;
use kvdb_protocol::{codes, reason};
pub use rustls;

pub use self::client::{Bucket, Client};
pub use self::codes::{Applied, ErrorCode};
pub use self::dead::{DeadLetter, DeadLetters};
pub use self::error::{ClientError, Result};
pub use self::keys::{Condition, ReadOptions, Value, WriteOptions};
pub use self::lease::{Lease, Lost, RegisterOptions};
pub use self::limit::Allowance;
pub use self::list::{Entry, List, ListOptions};
pub use self::lock::{Holder, LockOptions};
pub use self::queue::{Job, JobOptions, PushOptions, Pushed, Queue, QueueCounts};
pub use self::reason::ErrorReason;
#[doc(inline)]
pub use self::tls::Fault;
#[doc(inline)]
pub use self::transport::Response;
pub use self::txn::{Committed, Outcome, Txn};
pub use self::watch::{Change, EventKind, Start, Watch, WatchEvent};
pub use self::worker::{JobError, WorkOptions};

/// The parts that the server and its command line share with this crate. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::codes::Classify;
    pub use crate::events::{Event, Watch};
    pub use crate::retry::{Retry, retry};
    pub use crate::wire::{decode, item_bytes};
    pub use crate::{paths, tls, transport};
}
