//! Computes the verdict from facts about the members, without I/O.

use std::cmp::Reverse;

use kvdb_engine::api::{BackupStatus, DataState, Health, HealthReason};
use kvdb_replica::peer::NodeId;
use kvdb_replica::raft::membership::LAG_MAX;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;

use crate::database::NoWrites;
use crate::member::peer_messages::About;

/// The same thresholds as in the alerts on certificates and backups.
const CERTIFICATE_SECONDS: u64 = 14 * 86_400;
const BACKUP_AGE_SECONDS: u64 = 1800;
/// Typical sync time from which a disk is reported as slow.
const SLOW_SYNC_MS: u64 = 400;
const EXPIRED: &str = "has an expired peer certificate, so it cannot reconnect: renew it";

/// The consequence of a problem, from mild to severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    NeedsAttention,
    /// The members do not all reach each other, or do not agree.
    Splits,
    /// The member stores entries, but must not lead.
    CannotLead,
    /// The member does not count for a quorum.
    CannotStore,
    StopsWrites,
}

/// The kinds of reasons, for the metrics.
pub const KINDS: [&str; 22] = [
    "no_quorum",
    "disks_full",
    "silent",
    "stopping",
    "lost_entries",
    "disk_full",
    "resyncing",
    "behind",
    "damaged",
    "clock",
    "partition",
    "disk_low",
    "certificate",
    "data_unclear",
    "backup",
    "warning",
    "disk_stalled",
    "disk_slow",
    "distance",
    "bucket_closed",
    "quarantined",
    "replicas_differ",
];

struct Problem {
    effect: Effect,
    kind: &'static str,
    node: Option<NodeId>,
    message: String,
}

/// The facts about a member.
#[derive(Clone, Debug, Default)]
pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) is_voter: bool,
    pub(super) is_silent: bool,
    /// Its last report.
    pub(super) about: About,
    pub(super) lag: Option<u64>,
    pub(super) has_lost_entries: bool,
    /// True if it did not store an entry that was appended as a test.
    pub(super) failed_probe: bool,
}

impl Member {
    fn problems(&self, now_seconds: u64) -> Vec<Problem> {
        use self::Effect::{CannotLead, CannotStore, NeedsAttention};
        let (id, About { condition, data, certificate_ends, .. }) = (self.id, &self.about);
        let problem = |effect, kind, text: &str| {
            // No quorum depends on a learner.
            let effect = if self.is_voter { effect } else { NeedsAttention };
            Problem { effect, kind, node: Some(id), message: format!("node {id} {text}") }
        };
        if self.is_silent {
            return vec![problem(
                CannotStore,
                "silent",
                "does not respond: start it, or check the network; if it has lost its data, see docs/guides/recovery.md",
            )];
        }
        if let Some(why) = &condition.quarantine {
            return vec![problem(CannotStore, "quarantined", &format!("is quarantined: {why}"))];
        }
        let (receives, has_expired) =
            (self.about.receives_snapshot(), self.has_expired(now_seconds));
        let is_behind = condition.is_behind || self.lag > Some(LAG_MAX);
        let why = why_behind(receives, is_behind);
        let expires = certificate_ends.is_some_and(|end| end < now_seconds + CERTIFICATE_SECONDS);
        let is = |state| *data == Some(state);
        let checks = [
            (condition.is_stopping, CannotStore, "stopping", "is shutting down"),
            (
                self.has_lost_entries,
                CannotStore,
                "lost_entries",
                "has lost log entries: replace it",
            ),
            (
                condition.disk_is_full,
                CannotStore,
                "disk_full",
                "has a full disk: free space on it, or inodes",
            ),
            (is(DataState::Renewing), CannotStore, "resyncing", "is being resynced: wait"),
            (receives || is_behind || self.failed_probe, CannotStore, "behind", why),
            (
                is(DataState::Damaged),
                CannotLead,
                "damaged",
                "has corrupt data: run `kvdb cluster renew` on it. After a rollback of another node, first see docs/guides/recovery.md",
            ),
            (condition.clock_is_off, CannotLead, "clock", "has a wrong clock: correct it"),
            (
                condition.disk_is_low && !condition.disk_is_full,
                NeedsAttention,
                "disk_low",
                "is low on disk space: free some, or enlarge the disk",
            ),
            (has_expired, CannotStore, "certificate", EXPIRED),
            (
                expires && !has_expired,
                NeedsAttention,
                "certificate",
                "has a certificate that expires within 14 days, or has expired: renew it",
            ),
            (
                is(DataState::Unclear),
                NeedsAttention,
                "data_unclear",
                "failed a scrub, and no majority agrees on the data: read the nodes' logs",
            ),
        ];
        let found = checks.into_iter().filter(|(applies, ..)| *applies);
        let found = found.map(|(_, effect, kind, text)| problem(effect, kind, text));
        let disk = self.disk_speed().map(|(effect, kind, text)| problem(effect, kind, &text));
        disk.into_iter().chain(found).chain(self.warnings()).collect()
    }

    fn has_expired(&self, now_seconds: u64) -> bool {
        !self.is_silent
            && self.about.condition.peer_certificate_ends.is_some_and(|end| end < now_seconds)
    }

    fn disk_speed(&self) -> Option<(Effect, &'static str, String)> {
        let condition = &self.about.condition;
        if condition.disk_is_stalled {
            let seconds = condition.stall_ms / 1000;
            let text = format!(
                "has been waiting for its disk for {seconds} s: check the disk, or replace the node"
            );
            return Some((Effect::CannotStore, "disk_stalled", text));
        }
        // An idle node's typical time may be from long ago.
        let ms =
            self.about.sync_ms.filter(|ms| condition.slowest_write_ms.min(*ms) >= SLOW_SYNC_MS)?;
        let text =
            format!("needs {ms} ms for a sync, which slows writes and elections: check its disk");
        Some((Effect::NeedsAttention, "disk_slow", text))
    }

    fn warnings(&self) -> impl Iterator<Item = Problem> {
        let (id, condition) = (self.id, &self.about.condition);
        let renewal = condition.renewal_failure.iter();
        let renewal = renewal.map(move |why| format!("node {id} was not resynced: {why}"));
        condition.warnings.values().cloned().chain(renewal).map(move |message| Problem {
            effect: Effect::NeedsAttention,
            kind: "warning",
            node: Some(id),
            message,
        })
    }

    fn reaches(&self, other: &Member) -> bool {
        !self.about.condition.unreachable.contains(&other.id)
            && !other.about.condition.unreachable.contains(&self.id)
    }
}

/// The facts about the cluster.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) members: Vec<Member>,
    /// The reason why writes fail, if they do.
    pub(super) writes: Result<(), NoWrites>,
    pub(super) backup: Option<BackupStatus>,
    /// A message for each bucket that is closed for a move or being restored.
    pub(super) closed_buckets: Vec<String>,
    pub(super) now_seconds: u64,
}

impl Facts {
    pub(super) fn verdict(&self) -> Health {
        let problems = if mutant::is(Mutant::AlwaysHealthy) { Vec::new() } else { self.problems() };
        let [healthy, attention, degraded, unavailable] = Health::STATES;
        let state = problems.first().map_or(healthy, |worst| match worst.effect {
            Effect::NeedsAttention => attention,
            Effect::Splits | Effect::CannotLead | Effect::CannotStore => degraded,
            Effect::StopsWrites => unavailable,
        });
        let failure_tolerance = self.failure_tolerance(&problems);
        let reason = |Problem { kind, node, message, .. }| HealthReason {
            kind: kind.to_owned(),
            node,
            message,
        };
        Health {
            state: state.to_owned(),
            failure_tolerance,
            reasons: problems.into_iter().map(reason).collect(),
        }
    }

    /// Fails with the reasons unless writes would continue without a member.
    pub(super) fn check_stop(&self, id: NodeId) -> Result<(), String> {
        self.writes.clone().map_err(|why| why.to_string())?;
        if let Some(Member { id, .. }) = self
            .members
            .iter()
            .find(|member| member.id == id && member.has_expired(self.now_seconds))
        {
            return Err(format!("node {id} {EXPIRED}"));
        }
        let problems = self.problems();
        if let Some(why) = self
            .members
            .iter()
            .find(|member| member.id == id && !member.is_silent)
            .and_then(|member| member.about.condition.quarantine.as_ref())
        {
            return Err(format!("it is quarantined: {why}"));
        }
        if self.leaders(&problems, Some(id)).next().is_some() {
            return Ok(());
        }
        let obstacles = problems
            .iter()
            .filter(|problem| problem.effect > Effect::NeedsAttention && problem.node != Some(id));
        let obstacles: String =
            obstacles.map(|problem| format!(". Also, {}", problem.message)).collect();
        Err(match self.voters().count() {
            1 => "it is the only voter".to_owned(),
            voters => format!(
                "writes need {} of the {voters} voters{}",
                self.quorum(),
                obstacles.replacen(". Also, ", ", and ", 1)
            ),
        })
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_voter)
    }

    fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// For each voter that could lead without a stopped one, the number of voters that would store its entries.
    fn leaders(
        &self,
        problems: &[Problem],
        stopped: Option<NodeId>,
    ) -> impl Iterator<Item = usize> {
        let without = move |effect| {
            self.voters().filter(move |voter| {
                let has =
                    |problem: &Problem| problem.node == Some(voter.id) && problem.effect >= effect;
                Some(voter.id) != stopped && !problems.iter().any(has)
            })
        };
        let supporters = move |leader: &Member| {
            without(Effect::CannotStore).filter(|voter| voter.reaches(leader)).count()
        };
        without(Effect::CannotLead)
            .map(supporters)
            .filter(|supporters| *supporters >= self.quorum())
    }

    /// Any `k` voters may fail if more than `k` could lead with `k` supporters to spare.
    fn failure_tolerance(&self, problems: &[Problem]) -> u64 {
        let mut spare: Vec<_> =
            self.leaders(problems, None).map(|supporters| supporters - self.quorum()).collect();
        spare.sort_by_key(|spare| Reverse(*spare));
        let tolerated =
            spare.iter().enumerate().skip(1).take_while(|(failures, spare)| *spare >= failures);
        if self.writes.is_ok() { tolerated.count() as u64 } else { 0 }
    }

    /// All problems, the worst first.
    fn problems(&self) -> Vec<Problem> {
        let of_cluster = |effect, kind, message| Problem { effect, kind, node: None, message };
        let writes = self.writes.clone().err().map(|why| {
            of_cluster(
                Effect::StopsWrites,
                if why == NoWrites::DisksFull { "disks_full" } else { "no_quorum" },
                why.to_string(),
            )
        });
        let backup = self.backup.as_ref().and_then(backup_problem);
        let mut problems: Vec<_> = writes
            .into_iter()
            .chain(self.members.iter().flat_map(|member| member.problems(self.now_seconds)))
            .chain(
                self.partitions().map(|message| of_cluster(Effect::Splits, "partition", message)),
            )
            .chain(
                self.excess_distance()
                    .map(|message| of_cluster(Effect::NeedsAttention, "distance", message)),
            )
            .chain(
                self.difference()
                    .map(|message| of_cluster(Effect::Splits, "replicas_differ", message)),
            )
            .chain(self.closed_buckets.iter().map(|message| {
                of_cluster(Effect::NeedsAttention, "bucket_closed", message.clone())
            }))
            .chain(backup.map(|message| of_cluster(Effect::NeedsAttention, "backup", message)))
            .collect();
        problems.sort_by_key(|problem| Reverse(problem.effect));
        problems
    }

    /// Describes two members whose digests differ at the last index for which both have one, unless a scrub has found the cause.
    fn difference(&self) -> Option<String> {
        let is_known = |member: &Member| {
            matches!(member.about.data, Some(DataState::Damaged | DataState::Renewing))
        };
        let members =
            || self.members.iter().filter(|member| !member.is_silent && !is_known(member));
        members().flat_map(|one| members().map(move |other| (one, other))).find_map(|(one, other)| {
            let (index, digest) = one.about.digests.iter().rfind(|(index, _)| other.about.digests.contains_key(index))?;
            (other.about.digests.get(index) != Some(digest)).then(|| {
                format!("nodes {} and {} have different data at entry {index}: run `kvdb cluster check`", one.id, other.id)
            })
        })
    }

    /// Describes the longest round trip between two voters, if it is too long.
    fn excess_distance(&self) -> Option<String> {
        let pairs = self.voters().filter(|one| !one.is_silent).flat_map(|one| {
            self.voters().filter_map(|other| {
                Some((*one.about.condition.too_far.get(&other.id)?, one.id, other.id))
            })
        });
        let (ms, one, other) = pairs.max()?;
        Some(format!(
            "the round trip between nodes {one} and {other} takes {ms} ms, which can cause elections: set \
             --election-ms to at least {} on all nodes",
            (3 * ms).next_multiple_of(100)
        ))
    }

    fn partitions(&self) -> impl Iterator<Item = String> {
        let alive = || self.voters().filter(|voter| !voter.is_silent);
        alive().flat_map(move |one| {
            alive().filter(|other| one.id < other.id && !one.reaches(other)).map(|other| {
                format!(
                    "nodes {} and {} do not reach each other: check the network",
                    one.id, other.id
                )
            })
        })
    }
}

fn why_behind(receives_snapshot: bool, lags: bool) -> &'static str {
    match (receives_snapshot, lags) {
        (true, _) => "is catching up from a snapshot: wait",
        (_, true) => "is behind the leader: wait, or check its disk and its log",
        _ => "did not store a test entry: check that it runs, and read its log",
    }
}

fn backup_problem(backup: &BackupStatus) -> Option<String> {
    let failure = backup.failure.as_ref().map(|why| format!("the backup is failing: {why}"));
    let damage =
        backup.verify_failure.as_ref().map(|why| format!("the backup failed verification: {why}"));
    let late = (backup.age_seconds > BACKUP_AGE_SECONDS)
        .then(|| "the backup is over 30 minutes old".to_owned());
    failure.or(damage).or(late)
}
