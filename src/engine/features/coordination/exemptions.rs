//! The growth of a bucket to which its quotas do not apply, so that a consumer can drain a full bucket.

use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::record::Record;

use super::call::ONCE;
use crate::transaction::Transaction;
use crate::values::size::{Size, Unit};

/// Locks and rate limits may exceed a bucket's quotas by this much.
const LOCK_ALLOWANCE: Size = Size { keys: 100, bytes: 64 << 10 };

/// The exempt growth of one transaction.
#[derive(Clone, Copy, Default)]
pub struct Exemptions {
    /// The growth by new locks and rate limits, which is exempt within their allowance.
    locks: Size,
    /// The growth of existing jobs and leases, which is always exempt.
    jobs: Size,
}

impl Exemptions {
    /// Fails if the transaction has stored a job that would grow later, although the bucket is far above its quotas already.
    #[inline]
    pub fn of(txn: &Transaction) -> Result<Self> {
        if txn.features.has_growing_job {
            txn.check_ceiling()?;
        }
        Ok(match &txn.features.coordinated {
            Some(notes) => Exemptions { locks: notes.growth, jobs: notes.job_growth },
            None => Exemptions::default(),
        })
    }

    /// The size of the bucket after the transaction, as far as it counts against a quota of `max`.
    #[inline]
    pub fn charged_size(&self, txn: &Transaction, unit: Unit, max: u64) -> u64 {
        let size = unit.of(txn.counts().into()).saturating_sub(unit.of(self.jobs));
        if size <= max || size > max.saturating_add(unit.of(LOCK_ALLOWANCE)) {
            return size;
        }
        if only_marks_periods(txn) {
            return max;
        }
        size.saturating_sub(unit.of(self.locks))
    }
}

/// Returns true for the write with which `kvdb lock --once-per` records a success. It shares the allowance of locks.
fn only_marks_periods(txn: &Transaction) -> bool {
    txn.writes()
        .filter(|(row, _)| !matches!(row.table, Table::Expiry | Table::Idempotency))
        .all(|(row, value)| value.is_some_and(|value| is_period_marker(row, value)))
}

fn is_period_marker(row: &Row, value: &bytes::Bytes) -> bool {
    row.table == Table::Key
        && memchr::memmem::find(&row.name, ONCE.as_bytes()).is_some()
        && Record::decode(value)
            .is_ok_and(|record| record.value.is_empty() && record.expires_at.is_some())
}
