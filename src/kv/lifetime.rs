//! The time to live that a write asks for.

use super::limits::TTL_SECONDS_MAX;
use crate::error::{Error, Result};

/// The time to live of a key that is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lifetime {
    /// The default of the bucket's policy. An increment of an existing key leaves its expiry time as it is.
    #[default]
    Default,
    /// The key does not expire.
    Unlimited,
    /// The key expires after this many seconds.
    Seconds(u64),
    /// The key expires at this time, in milliseconds since 1970.
    Until(u64),
}

impl Lifetime {
    /// Converts a time to live as callers give it: in seconds, where 0 means for ever.
    pub fn of_seconds(seconds: u64) -> Result<Self> {
        match seconds {
            0 => Ok(Lifetime::Unlimited),
            seconds if seconds > TTL_SECONDS_MAX => {
                Err(Error::invalid(format!("a ttl is at most {TTL_SECONDS_MAX} seconds")))
            }
            seconds => Ok(Lifetime::Seconds(seconds)),
        }
    }
}
