//! The state of the backup. Nodes share it and keep it on disk, so its age survives elections and restarts.

use kvdb_core::api::BackupStatus;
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
    /// The last time that this node has seen. Unlike the rest, it is not merged, nor is the next.
    pub(super) seen_at: Option<u64>,
    /// This node prunes nothing before this time.
    pub(super) prunes_from: u64,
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

    /// Returns true if the backup may be pruned. After a jump of the clock or a downtime, pruning pauses for as long, up to the
    /// time for which backups are kept. So time that the node has not seen pass deletes nothing.
    pub(super) fn note_time(&mut self, now: u64, keep_ms: u64) -> bool {
        let jump = self.seen_at.replace(now).map_or(0, |last| last.abs_diff(now));
        if jump > JUMP_MS {
            self.prunes_from =
                self.prunes_from.max(now).saturating_add(jump).min(now.saturating_add(keep_ms));
        }
        now >= self.prunes_from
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
    fn pruning_pauses_after_a_jump_for_its_length_or_the_retention() {
        let mut record = BackupRecord::default();
        let hours = [0, 1, 3, 4, 5, 9000, 9001, 6, 7, 8, 9];
        let prunes = hours.into_iter().filter(|hour| record.note_time(hour * JUMP_MS, 3 * JUMP_MS));
        assert_eq!(Vec::from_iter(prunes), [0, 1, 5, 9]);
    }
}
