//! The position up to which the log is applied, stored in the state itself.
//!
//! One batch writes the effects of entries together with their position, so the two can never disagree: a
//! view of the state, a checkpoint or a state after a crash says by itself which entry it stands at.

use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::APPLIED;
use kvdb_rows::kv::{Get, Store};
use serde::{Deserialize, Serialize};

use super::types::{LogId, SnapshotMeta, StoredMembership};
use super::wire;
use crate::storage::Batch;

/// Names the row in errors.
const ROW: &str = "applied index";

/// The row: the last applied entry, and the membership at that point.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Applied {
    log_id: Option<wire::LogId>,
    membership: wire::StoredMembership,
}

/// Returns the index of the last entry that a view holds; 0 if nothing was ever applied.
pub fn applied_index(view: &(impl Get + ?Sized)) -> Result<u64> {
    Ok(applied_entry(view)?.map_or(0, |log_id| log_id.index))
}

/// Returns the log id of the last entry that a view holds, if any.
pub fn applied_entry(view: &(impl Get + ?Sized)) -> Result<Option<wire::LogId>> {
    let Some(bytes) = view.get(APPLIED)? else { return Ok(None) };
    Ok(encoding::decode_first(ROW, &bytes)?.0)
}

/// Returns the last entry that a view holds, and the membership at that point.
pub(super) fn read_applied(
    view: &(impl Get + ?Sized),
) -> Result<(Option<LogId>, StoredMembership)> {
    let Some(bytes) = view.get(APPLIED)? else { return Ok(Default::default()) };
    let applied: Applied = encoding::decode(ROW, &bytes)?;
    Ok((applied.log_id.map(LogId::from), applied.membership.try_into()?))
}

/// The position of a state while entries are applied to it. Each batch writes it, so the membership stays encoded until
/// an entry changes it.
pub(super) struct Position {
    /// The last applied entry.
    pub(super) log_id: Option<LogId>,
    membership: Vec<u8>,
}

impl Position {
    pub(super) fn new(log_id: Option<LogId>, membership: &StoredMembership) -> Result<Self> {
        let row = encoding::encode(&Applied { log_id: None, membership: membership.into() })?;
        Ok(Position { log_id, ..Self::decode(&row)? })
    }

    /// Returns the position that a view holds.
    pub(super) fn read(view: &(impl Get + ?Sized)) -> Result<Self> {
        match view.get(APPLIED)? {
            Some(row) => Self::decode(&row),
            None => Self::new(None, &StoredMembership::default()),
        }
    }

    fn decode(row: &[u8]) -> Result<Self> {
        let (log_id, membership): (Option<wire::LogId>, _) = encoding::decode_first(ROW, row)?;
        Ok(Position { log_id: log_id.map(LogId::from), membership: membership.to_vec() })
    }

    pub(super) fn write(&self, batch: &mut Batch) -> Result<()> {
        let log_id = self.log_id.map(wire::LogId::from);
        batch.put(APPLIED.to_vec(), encoding::encode_first(&log_id, &self.membership)?.into());
        Ok(())
    }
}

/// Fails unless a received snapshot is at the announced entry.
pub(super) fn check_position(view: &(impl Get + ?Sized), meta: &SnapshotMeta) -> Result<()> {
    let (last_log_id, _) = read_applied(view)?;
    if last_log_id != meta.last_log_id {
        let detail = format!("holds {last_log_id:?}, announced as {:?}", meta.last_log_id);
        return Err(Error::corrupt("snapshot", detail));
    }
    Ok(())
}
