//! The responses of locks, queues and rate limits.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A place in the line of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Place {
    /// The fencing token. Each later holder has a larger one.
    pub token: u64,
    /// True if it holds the lock.
    pub held: bool,
}

/// The holder of a lock.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Holder {
    /// Its token; null if the lock is free.
    pub token: Option<u64>,
    /// The body of its request.
    pub value: Option<String>,
}

/// The result of a release.
#[derive(Debug, JsonSchema)]
pub struct Released {
    /// False if the token had expired, or was released before.
    pub released: bool,
}

/// A new job of a queue.
#[derive(Debug, JsonSchema)]
pub struct Pushed {
    /// Its ID.
    pub id: String,
    /// Only with `id`: true if that job was already in the queue, so that nothing was added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duplicate: Option<bool>,
}

/// A leased job of a queue.
#[derive(Debug, JsonSchema)]
pub struct Taken {
    /// Its ID, which is the same in each attempt.
    pub id: String,
    /// Identifies this attempt to `ack`, `extend` and `nack`.
    pub receipt: String,
    /// The number of this attempt, from 1.
    pub attempt: u32,
    /// Present and true if its previous lease ended without a result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_ended: Option<bool>,
    /// Present with `lease_ended`. If it is true, run the job alone: it has probably killed a worker, or another crash would make a dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alone: Option<bool>,
    /// Its payload, if that is plain text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// Any other payload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
}

/// The decision of a rate limit.
#[derive(Debug, JsonSchema)]
pub struct Allowance {
    /// False if the limit is exceeded. Then nothing was taken.
    pub allowed: bool,
    /// The amount that can be taken now.
    pub remaining: u64,
    /// Seconds until a denied call would be allowed.
    pub retry_after: f64,
}

/// The result of a cancellation.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Cancelled {
    /// False if the job is leased, done, dead or unknown.
    pub cancelled: bool,
}

/// The result of a redrive.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Redriven {
    /// The number of dead letters that are jobs again.
    pub redriven: u64,
    /// The number of those that stay, if any do. A push has replaced them, so only a redrive with their `id` sends them back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced: Option<u64>,
    /// Present if more may follow: send it as `cursor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The result of a reset.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Reset {
    /// False if nothing of the limit was in use.
    pub reset: bool,
}
