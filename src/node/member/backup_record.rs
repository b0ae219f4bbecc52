//! The state of the backup. Nodes share it and keep it on disk, so its age survives elections and restarts.

use kvdb_engine::api::BackupStatus;
use serde::{Deserialize, Serialize};

/// Milliseconds by which another node's clock may be ahead.
const SKEW_MS: u64 = 5000;
/// A longer time between two looks at the clock counts as a jump.
const JUMP_MS: u64 = 3_600_000;

/// Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct BackupRecord {
    /// The value of `--backup-to`.
    pub(super) place: String,
    /// The time at which a node first ran with it.
    pub(super) since: u64,
    /// The start of the last successful round.
    pub(super) complete_at: Option<u64>,
    pub(super) restorable_until: Option<u64>,
    /// The time of the last round's result.
    pub(super) tried_at: u64,
    pub(super) failure: Option<String>,
    pub(super) verified_at: Option<u64>,
    pub(super) verify_failure: Option<String>,
    /// The backup needs the log after this entry.
    pub(super) log_index: Noted,
    /// The node that is working on a base.
    pub(super) base_node: Noted,
    /// The last time that this node has seen. Unlike the rest, it is not merged, nor are the next two.
    pub(super) seen_at: Option<u64>,
    /// The largest recent jump, and the time until which pruning disregards it.
    pub(super) jump_ms: u64,
    pub(super) jump_ends_at: u64,
}

/// A number, and the time at which it was last set or cleared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Noted {
    pub(super) value: Option<u64>,
    pub(super) at: u64,
}

impl BackupRecord {
    /// Takes the newer facts from another node's record. Those from the future would hide all later ones.
    pub(super) fn merge(&mut self, other: &BackupRecord, now: u64) {
        if self.place != other.place {
            return;
        }
        let is_newer = |other: Option<u64>, own: Option<u64>| {
            other <= Some(now + SKEW_MS) && other > own.filter(|own| *own <= now + SKEW_MS)
        };
        self.since = self.since.min(other.since);
        for (own, other) in
            [(&mut self.log_index, other.log_index), (&mut self.base_node, other.base_node)]
        {
            if is_newer(Some(other.at), Some(own.at)) {
                *own = other;
            }
        }
        if is_newer(other.complete_at, self.complete_at) {
            (self.complete_at, self.restorable_until) = (other.complete_at, other.restorable_until);
        }
        if is_newer(Some(other.tried_at), Some(self.tried_at)) {
            (self.tried_at, self.failure) = (other.tried_at, other.failure.clone());
        }
        if is_newer(other.verified_at, self.verified_at) {
            (self.verified_at, self.verify_failure) =
                (other.verified_at, other.verify_failure.clone());
        }
    }

    /// Returns the time before which the backup has expired. A jump of the clock or a downtime does not count until as much time
    /// has passed again, or the retention.
    pub(super) fn expired_before(&mut self, now: u64, keep_ms: u64) -> u64 {
        let last = self.seen_at.replace(now).unwrap_or(now);
        if last >= self.jump_ends_at {
            self.jump_ms = 0;
        }
        if last.abs_diff(now) > self.jump_ms.max(JUMP_MS) {
            self.jump_ms = last.abs_diff(now);
            self.jump_ends_at = now.saturating_add(self.jump_ms);
        }
        self.jump_ends_at = self.jump_ends_at.min(now.saturating_add(keep_ms));
        now.saturating_sub(keep_ms).saturating_sub(self.jump_ms)
    }

    pub(super) fn status(self, now: u64) -> BackupStatus {
        let age = |time: Option<u64>| now.abs_diff(time.unwrap_or(self.since)) / 1000;
        BackupStatus {
            age_seconds: age(self.complete_at),
            unverified_seconds: Some(age(self.verified_at)),
            restorable_until: self.restorable_until,
            failure: self.failure,
            verified_at: self.verified_at,
            verify_failure: self.verify_failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_expires_nothing_and_regular_downtime_only_delays_pruning() {
        let cutoffs = |hours: [u64; 6]| {
            let mut record = BackupRecord::default();
            hours.map(|hour| record.expired_before(hour * JUMP_MS, 10 * JUMP_MS) / JUMP_MS)
        };
        assert_eq!(cutoffs([100, 9100, 9102, 103, 113, 114]), [90, 90, 92, 0, 0, 104]);
        assert_eq!(cutoffs([100, 124, 148, 172, 196, 220]), [90, 90, 114, 138, 162, 186]);
    }
}
