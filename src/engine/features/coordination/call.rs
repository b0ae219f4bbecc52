//! A call of a lock, a queue or a rate limit. Its arguments often come straight from a request, so a wrong one is a 400.

use std::ops::RangeInclusive;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use kvdb_rows::error::{Error, LeaseConflict, Result};
use kvdb_rows::kv::name::Key;
use serde::Serialize;
use serde_json::{Value, json};
use smol_str::SmolStr;

pub use crate::features::coordination::coordinated::LOCK;
pub use crate::features::coordination::queue_counts::QUEUE;
use crate::policy::permission::{Grant, Permission};
use crate::transaction::{Lifetime, Transaction};
use crate::values::response::Response;

/// Separates the name of a lock from a period in which its command has succeeded.
pub const ONCE: &str = "@once:";
const NAME_BYTES_MAX: usize = 128;
const TTL_MAX: u64 = 86_400;
const YEAR_SECONDS: f64 = 366.0 * 86_400.0;

/// The things that a caller can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Takes a lock if it is free.
    Acquire,
    /// Takes a place in a lock's line.
    Join,
    /// Takes a place that a node renews while its client waits.
    Attend,
    /// Restarts the TTL of a place.
    Renew,
    /// Gives up a place.
    Release,
    /// Fails unless a token holds the lock.
    Check,
    /// Reads a lock's holder.
    Holder,
    /// Adds a job.
    Push,
    /// Leases the next job.
    Take,
    /// Deletes a finished job.
    Ack,
    /// Restarts a job's lease.
    Extend,
    /// Returns a job that has failed.
    Nack,
    /// Returns a job without using an attempt.
    Defer,
    /// Deletes a job that waits.
    Cancel,
    /// Turns dead letters into jobs again.
    Redrive,
    /// Takes an amount from a rate limit.
    Consume,
    /// Refills a rate limit.
    Reset,
}

impl Action {
    /// Returns true if only the holder of a lease asks for it.
    pub fn continues_lease(self) -> bool {
        matches!(
            self,
            Action::Renew
                | Action::Release
                | Action::Ack
                | Action::Extend
                | Action::Nack
                | Action::Defer
        )
    }
}

/// An argument as the caller has passed it.
#[derive(Clone, Debug)]
pub enum Argument {
    /// A string, or a parameter of a request.
    Text(Bytes),
    /// A script's number.
    Number(f64),
    /// A script's value that no action takes.
    Other,
}

/// An action with its arguments.
#[derive(Clone, Debug)]
pub struct Call {
    pub action: Action,
    /// The arguments by their names. The last of a name counts.
    pub arguments: Vec<(SmolStr, Argument)>,
}

/// The surroundings of a call.
pub struct Caller<'c> {
    /// The caller's permissions.
    pub grant: &'c Grant,
    /// The time, in milliseconds since 1970.
    pub now: u64,
    /// The node's limit on the size of a value.
    pub value_bytes_max: usize,

    /// Makes a new [`stamp`], if possible with the given time.
    pub stamp: &'c dyn Fn(u64) -> String,
}

/// The ID of a job or of an attempt. The random part tells apart calls whose first runs saw the same time and revision.
pub fn stamp(time: u64, revision: u64, random: u64) -> String {
    format!("{time}-{revision}-{:012}", random % 1_000_000_000_000)
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The action has no result.
    Done,
    /// The lock is not free, or no job is due.
    Nothing,
    /// A token, and true if it holds the lock.
    Waiter(u64, bool),
    /// The holder's token and value.
    Holder(Option<(u64, String)>),
    /// The name of a result, and true if there was something to remove.
    Removed(&'static str, bool),
    /// A job's ID. If the caller has chosen it, also true for a duplicate.
    Pushed(String, Option<bool>),
    /// A leased job.
    Taken {
        id: String,
        payload: Bytes,
        /// The number of this attempt.
        attempt: u64,
        /// The proof of this attempt.
        receipt: String,
        /// Set if its previous lease ended without a result, to true if a worker should run it alone.
        alone: Option<bool>,
    },
    /// The payload of an acknowledged job.
    Acknowledged(Bytes),
    /// One batch of a redrive.
    Redriven {
        /// The number of dead letters that were sent back.
        redriven: usize,
        /// The number of those that stay, because a push has replaced them.
        replaced: usize,
        /// The cursor of the next batch.
        cursor: Option<String>,
    },
    /// The amount that is left, and for a denial the seconds to wait.
    Allowance(u64, Option<f64>),
}

impl Reply {
    /// Returns true if a later attempt with the same idempotency key may succeed, so that this must not be recorded.
    pub fn is_denial(&self) -> bool {
        matches!(self, Reply::Nothing | Reply::Allowance(_, Some(_)))
    }

    /// The response to an HTTP request. Shell scripts depend on the order of its fields.
    pub fn into_response(self, action: Action) -> Result<Response> {
        let body = match self {
            Reply::Nothing if action == Action::Take => {
                return Ok(Response { status: 204, ..Response::default() });
            }
            Reply::Nothing => {
                let remedy = "the lock is held: try again later, or pass `wait`";
                return Err(Error::Lease(LeaseConflict::LockHeld, remedy.to_owned()));
            }
            Reply::Done | Reply::Acknowledged(_) | Reply::Holder(_) => "{}".to_owned(),
            Reply::Waiter(token, held) => format!(r#"{{"token":{token},"held":{held}}}"#),
            Reply::Removed(name, was_there) => format!(r#"{{"{name}":{was_there}}}"#),
            Reply::Pushed(id, None) => format!(r#"{{"id":"{id}"}}"#),
            Reply::Pushed(id, duplicate) => json!({ "id": id, "duplicate": duplicate }).to_string(),
            Reply::Taken { id, payload, attempt, receipt, alone } => {
                let (field, payload) = match plain_text(&payload) {
                    Ok(text) => ("payload", text),
                    Err(encoded) => ("payload_base64", encoded),
                };
                let [id, payload, receipt] = [id, payload, receipt].map(Value::String);
                let ended = alone.map_or(String::new(), |alone| {
                    format!(r#","lease_ended":true,"alone":{alone}"#)
                });
                format!(
                    r#"{{"id":{id},"{field}":{payload},"attempt":{attempt},"receipt":{receipt}{ended}}}"#
                )
            }
            Reply::Redriven { redriven, replaced, cursor } => {
                let mut fields = serde_json::Map::new();
                fields.insert("redriven".to_owned(), redriven.into());
                fields.extend(cursor.map(|cursor| ("cursor".to_owned(), cursor.into())));
                fields.extend((replaced > 0).then(|| ("replaced".to_owned(), replaced.into())));
                Value::Object(fields).to_string()
            }
            Reply::Allowance(remaining, wait) => {
                let (allowed, wait) = (wait.is_none(), wait.unwrap_or(0.0));
                format!(r#"{{"remaining":{remaining},"allowed":{allowed},"retry_after":{wait}}}"#)
            }
        };
        let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
        Ok(Response { headers, ..Response::text(body) })
    }
}

/// Returns a payload as text, or else in base64. JSON would need six bytes for a control character.
pub(super) fn plain_text(payload: &[u8]) -> std::result::Result<String, String> {
    let is_plain = payload.iter().all(|byte| *byte >= b' ' || b"\t\n\r".contains(byte));
    let text = str::from_utf8(payload).ok().filter(|_| is_plain);
    text.map(str::to_owned).ok_or_else(|| BASE64_STANDARD.encode(payload))
}

/// Checks the name of a lock, a queue or a rate limit.
pub fn checked_name(name: &[u8]) -> Result<&str> {
    match str::from_utf8(name).ok().filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len())) {
        None => Err(Error::invalid(format!("a name is text of 1 to {NAME_BYTES_MAX} bytes"))),
        Some(name) if name.contains(LOCK) || name.contains(QUEUE) => {
            Err(Error::invalid("a name cannot contain `@lock:` or `@queue:`"))
        }
        Some(name) => Ok(name),
    }
}

impl Call {
    pub(super) fn get(&self, name: &str) -> Option<&Argument> {
        self.arguments
            .iter()
            .rfind(|(candidate, _)| candidate == name)
            .map(|(_, argument)| argument)
    }

    /// Returns an argument if it is a string.
    pub fn bytes(&self, name: &str) -> Option<&Bytes> {
        if let Argument::Text(bytes) = self.get(name)? { Some(bytes) } else { None }
    }

    pub(super) fn name(&self) -> Result<&str> {
        checked_name(self.bytes("name").map_or(&[], |name| name))
    }

    /// Reads an optional text. `what` names it in the error.
    pub(super) fn text(&self, name: &str, what: &str, bytes_max: usize) -> Result<Option<&str>> {
        let text = self
            .bytes(name)
            .filter(|bytes| bytes.len() <= bytes_max)
            .and_then(|bytes| str::from_utf8(bytes).ok());
        let invalid = || Error::invalid(format!("{what} is text of at most {bytes_max} bytes"));
        self.get(name).map(|_| text.ok_or_else(invalid)).transpose()
    }

    fn number(&self, name: &str, default: Option<f64>) -> Option<f64> {
        match self.get(name) {
            None => default,
            Some(Argument::Number(number)) => Some(*number),
            Some(Argument::Text(text)) => str::from_utf8(text).ok()?.trim().parse().ok(),
            Some(Argument::Other) => None,
        }
    }

    pub(super) fn whole(
        &self,
        name: &str,
        default: Option<u64>,
        range: RangeInclusive<u64>,
    ) -> Result<u64> {
        let number = self.number(name, default.map(|default| default as f64));
        let whole = number
            .filter(|number| *number >= 0.0 && number.fract() == 0.0)
            .map(|number| number as u64);
        whole.filter(|number| range.contains(number)).ok_or_else(|| {
            Error::invalid(format!(
                "`{name}` is a whole number from {} to {}",
                range.start(),
                range.end()
            ))
        })
    }

    pub(super) fn ttl(&self, default: u64) -> Result<u64> {
        self.whole("ttl", Some(default), 1..=TTL_MAX)
    }

    /// Converts seconds. A missing argument counts as 0.
    pub(super) fn milliseconds(&self, name: &str, min: f64) -> Result<u64> {
        let seconds =
            self.number(name, Some(0.0)).filter(|seconds| (min..=YEAR_SECONDS).contains(seconds));
        let invalid =
            || Error::invalid(format!("`{name}` is a number of seconds, from {min} to a year"));
        Ok((seconds.ok_or_else(invalid)? * 1000.0).round() as u64)
    }
}

/// Fails unless a caller has these permissions for the keys with a prefix.
pub(super) fn require(
    grant: &Grant,
    needed: &[Permission],
    prefix: impl AsRef<[u8]>,
) -> Result<()> {
    needed.iter().try_for_each(|permission| grant.check(*permission, prefix.as_ref()))
}

pub(super) fn to_json(value: &impl Serialize) -> Result<Vec<u8>> {
    serde_json::to_vec(value).map_err(|error| Error::Internal(format!("JSON: {error}")))
}

pub(super) fn set_json(
    txn: &mut Transaction,
    key: &Key,
    value: &impl Serialize,
    lifetime: Lifetime,
) -> Result<()> {
    txn.set_borrowed(key, &to_json(value)?, Some("application/json"), lifetime)
}

/// The cursor of a page that begins at a key.
pub(super) fn cursor_at(key: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(key)
}

pub(super) fn parse_cursor(cursor: Option<&Bytes>, prefix: &[u8]) -> Result<Option<Bytes>> {
    let decode = |cursor| {
        let key = BASE64_URL_SAFE_NO_PAD
            .decode(cursor)
            .ok()
            .filter(|key| !key.is_empty() && key.starts_with(prefix));
        key.map(Bytes::from)
            .ok_or_else(|| Error::invalid("`cursor` is not from a response to this request"))
    };
    cursor.map(decode).transpose()
}

pub(super) fn foreign_key() -> Error {
    let remedy = "delete it, or choose another name";
    Error::Conflict(format!("a key of this lock, queue or limit was written directly: {remedy}"))
}
