//! A fair lock: a line of expiring keys `NAME@lock:TOKEN`, of which the first holds it.
//!
//! A token is the revision at which its place was taken. Unlike a counter, that never expires, and rises across a restore.

use bytes::Bytes;
use kvdb_rows::error::{Error, LeaseConflict, Result};
use kvdb_rows::kv::name::Key;
use kvdb_rows::kv::record::Record;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use serde::{Deserialize, Serialize};

use super::call::{Action, Call, Caller, LOCK, Reply, foreign_key, require, set_json};
use super::queue_counts::DIGITS;
use crate::features::coordination::queue_counts::leading_number;
use crate::policy::permission::Grant;
use crate::policy::permission::Permission::{Delete, Enumerate, Read, Write};
use crate::transaction::{Lifetime, ListRange, Transaction};

const TTL_DEFAULT: u64 = 15;
/// A place that a node keeps for a waiting client expires after at most this many seconds, in case the client has gone.
pub const ATTENDED_TTL_MAX: u64 = 15;
const VALUE_BYTES_MAX: usize = 4096;
const CLIENT_BYTES_MAX: usize = 256;
/// A grant counts as fresh for a tenth of its TTL, and at most for this many milliseconds.
const FRESH_MS_MAX: u64 = 500;

const EXPIRED: &str = "the token has expired or was released: acquire the lock again, without reusing an idempotency key";
const NOT_HOLDING: &str =
    "the token does not hold the lock: it has expired, was released, or is still waiting";
const OVERTAKING: &str = "the lock has a place from this same call, or from a copied bucket: release it, or let it expire";

/// The value of a key.
#[derive(Serialize, Deserialize)]
pub(super) struct Waiter {
    ttl: u64,
    pub(super) value: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    attended: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) client: Option<String>,
}

impl Waiter {
    pub(super) fn of(record: &Record) -> Result<Self> {
        serde_json::from_slice(&record.value).map_err(|_| foreign_key())
    }

    /// An attended place gets its whole TTL only when its owner learns that it holds the lock.
    fn store(&self, txn: &mut Transaction, key: &Key, is_granted: bool) -> Result<()> {
        let ttl =
            if self.attended && !is_granted { self.ttl.min(ATTENDED_TTL_MAX) } else { self.ttl };
        set_json(txn, key, self, Lifetime::Seconds(ttl))
    }
}

/// The state of a place, for a request that waits at it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// It has expired, or was released.
    Lost,
    /// Another place is ahead.
    Waiting,
    /// It holds the lock.
    Held,
    /// It holds the lock with nearly its whole TTL, so it needs no renewal.
    Fresh,
}

pub(super) fn line(name: &str) -> ListRange {
    ListRange { prefix: format!("{name}{LOCK}").into(), ..ListRange::default() }
}

fn key_of(name: &str, token: u64) -> Result<Key> {
    Key::parse(Bytes::from(format!("{name}{LOCK}{token:0DIGITS$}")))
}

pub(super) fn token_in(name: &str, key: &[u8]) -> Result<u64> {
    key.get(name.len() + LOCK.len()..).and_then(leading_number).ok_or_else(foreign_key)
}

fn own_waiter(call: &Call) -> Result<(ListRange, u64, Key)> {
    let (name, token) = (call.name()?, call.whole("token", None, 1..=(1 << 53) - 1)?);
    Ok((line(name), token, key_of(name, token)?))
}

fn is_first(txn: &mut Transaction, line: &ListRange, key: &Key) -> Result<bool> {
    Ok(txn.list(line, 1)?.first().is_some_and(|(first, _)| first == key.bytes()))
}

pub(super) fn join(txn: &mut Transaction, call: &Call, caller: &Caller<'_>) -> Result<Reply> {
    let place = Waiter {
        value: call
            .text("value", "the value of a lock", VALUE_BYTES_MAX)?
            .unwrap_or_default()
            .to_owned(),
        ttl: call.ttl(TTL_DEFAULT)?,
        attended: call.action == Action::Attend,
        client: call.text("client", "`client`", CLIENT_BYTES_MAX)?.map(str::to_owned),
    };
    let (name, token) = (call.name()?, txn.revision());
    let (line, key) = (line(name), key_of(name, token)?);
    caller.grant.check(Enumerate, &line.prefix)?;
    let last = txn.list(&ListRange { reverse: true, ..line }, 1)?.pop();
    match &last {
        Some(_) if call.action == Action::Acquire => return Ok(Reply::Nothing),
        Some((last, _)) if last >= key.bytes() => {
            return Err(Error::Conflict(OVERTAKING.to_owned()));
        }
        // A caller that could not release the lock fails now.
        _ => require(caller.grant, &[Read, Delete, Write], key.bytes())?,
    }
    let held = last.is_none() || mutant::is(Mutant::LockIgnoresLine);
    place.store(txn, &key, held).map(|()| Reply::Waiter(token, held))
}

pub(super) fn renew(txn: &mut Transaction, call: &Call, caller: &Caller<'_>) -> Result<Reply> {
    let (line, token, key) = own_waiter(call)?;
    require(caller.grant, &[Read, Enumerate, Write], &line.prefix)?;
    let lost = || Error::Lease(LeaseConflict::LockLost, EXPIRED.to_owned());
    let mut place = Waiter::of(&txn.get(&key)?.ok_or_else(lost)?)?;
    place.ttl = call.ttl(place.ttl)?;
    let held = is_first(txn, &line, &key)? || mutant::is(Mutant::LockIgnoresLine);
    place.store(txn, &key, held).map(|()| Reply::Waiter(token, held))
}

/// Also restarts the TTL of an attended successor, so that its grant needs no commit of its own.
pub(super) fn release(txn: &mut Transaction, call: &Call, caller: &Caller<'_>) -> Result<Reply> {
    let (line, _, key) = own_waiter(call)?;
    require(caller.grant, &[Read, Delete], key.bytes())?;
    txn.check_writable()?;
    if let [(first, _), (next, record)] = &txn.list(&line, 2)?[..]
        && first == key.bytes()
        && let Some(place) =
            Waiter::of(record).ok().filter(|waiter| waiter.attended && waiter.ttl <= ATTENDED_TTL_MAX)
        // A node renews its places every third of their TTL, so nobody waits at an older one.
&& record.expires_at > Some(txn.now() + place.ttl * 600)
    {
        place.store(txn, &Key::parse(next.clone())?, false)?;
    }
    Ok(Reply::Removed("released", txn.delete(&key)?))
}

pub(super) fn check(txn: &mut Transaction, call: &Call, caller: &Caller<'_>) -> Result<Reply> {
    let (line, _, key) = own_waiter(call)?;
    caller.grant.check(Enumerate, &line.prefix)?;
    match is_first(txn, &line, &key)? || mutant::is(Mutant::LockCheckAcceptsLost) {
        true => Ok(Reply::Done),
        false => Err(Error::Lease(LeaseConflict::LockLost, NOT_HOLDING.to_owned())),
    }
}

/// The token and the value of a lock's holder.
pub fn holder(txn: &mut Transaction, name: &str, grant: &Grant) -> Result<Option<(u64, String)>> {
    let line = line(name);
    require(grant, &[Enumerate, Read], &line.prefix)?;
    let first = txn.list(&line, 1)?.pop();
    first.map(|(key, record)| Ok((token_in(name, &key)?, Waiter::of(&record)?.value))).transpose()
}

/// Reads the state of a place.
pub fn turn(txn: &mut Transaction, name: &str, token: u64) -> Result<Turn> {
    let key = key_of(name, token)?;
    let Some(record) = txn.get(&key)? else { return Ok(Turn::Lost) };
    // A waiter wakes up for any write in a range that it has read. In this direction, a release wakes only the next in line.
    let ahead = ListRange { end: Some(key.bytes().clone()), reverse: true, ..line(name) };
    if !txn.list(&ahead, 1)?.is_empty() {
        return Ok(Turn::Waiting);
    }
    let ttl = Waiter::of(&record)?.ttl.saturating_mul(1000);
    let left = record.expires_at.unwrap_or(0).saturating_sub(txn.now());
    Ok(if left >= ttl - (ttl / 10).min(FRESH_MS_MAX) { Turn::Fresh } else { Turn::Held })
}
