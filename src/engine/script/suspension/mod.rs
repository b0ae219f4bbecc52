//! Calls that wait for slow work: the response to a fetch, or a password hash.
//!
//! A script never blocks. A function that lacks its result ends the run with a [`Suspension`], and the run's writes are
//! discarded. The executor adds the result to the call's [`Resumed`], and runs the script again from its first line.

pub mod fetch;
pub mod password;
pub(super) mod rerun;

use self::fetch::{Fetch, Fetched, Replay};
use self::password::{PasswordInput, PasswordResult};

/// The slow work that a call waits for between two runs, while its bucket serves other calls.
#[derive(Clone, Debug, PartialEq)]
pub enum Suspension {
    /// A hash of `kvdb.password`.
    Password(PasswordInput),
    /// The slow digest of a request that has both a password and an idempotency key.
    Digest,
    /// The response to a request of `kvdb.fetch`.
    Fetch(Box<Fetch>),
}

/// The results that a call has waited for so far.
#[derive(Clone, Debug, Default)]
pub struct Resumed {
    /// The password hashes.
    pub passwords: Vec<PasswordResult>,
    /// The requests that were sent, with their responses.
    pub fetched: Vec<Fetched>,
}

impl Resumed {
    /// Returns true before the call's first suspension.
    pub fn is_empty(&self) -> bool {
        self.fetched.is_empty() && self.passwords.is_empty()
    }

    pub(super) fn begin(&self) -> Earlier {
        Earlier { passwords: self.passwords.clone(), fetches: Replay::new(&self.fetched) }
    }
}

/// The same results, as one run uses them.
pub(crate) struct Earlier {
    pub(crate) passwords: Vec<PasswordResult>,
    pub(crate) fetches: Replay,
}
