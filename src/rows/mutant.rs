//! Mutants: planted bugs that test the tests. A test campaign that does not find them proves little.
//!
//! They exist only in builds with the feature `mutants`. The environment variable `KVDB_MUTANT` names the one
//! that a process has. Without the feature, all conditions here are `false` at compile time. Release builds
//! refuse the feature.
//!
//! A mutant belongs here only if it proves a checker or a simulation. It is one condition next to the invariant that it breaks; those
//! of `kv::apply` are in `kv/mutant_store.rs`. It does what a plausible mistake would do. Answers stay well formed and the node's own
//! checks pass, so a test finds the bug only by comparing answers with each other, or replicas with each other.
//!
//! The comment on each mutant ends with the workload, fault and checker that should find it.

use std::sync::atomic::{AtomicU64, Ordering};

#[cfg(all(feature = "mutants", not(debug_assertions)))]
compile_error!("the feature `mutants` plants bugs: build it with debug assertions, to test tests");

/// Defines the enum, and the table of names for `KVDB_MUTANT`.
macro_rules! mutants {
    ($( $(#[doc = $doc:literal])+ $arm:ident = $name:literal, )+) => {
        /// A planted bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $( $(#[doc = $doc])+ $arm, )+
        }

        /// All mutants, each with its name.
        #[cfg(any(feature = "mutants", test, feature = "testing"))]
        const ALL: &[(&str, Mutant)] = &[$( ($name, Mutant::$arm), )+];
    };
}

mutants! {
    /// A delayed or repeated load of a move is applied. This and the next seven are found by the simulation of moves.
    LoadRepeats = "load-repeats",
    /// A load omits the copied rows that have changed.
    FetchOmitsChanges = "fetch-omits-changes",
    /// The target of a move opens without comparing digests.
    OpenUnchecked = "open-unchecked",
    /// The target does not take over the source's revision.
    OpenKeepsRevision = "open-keeps-revision",
    /// A delayed step of an earlier move closes the source.
    CloseIgnoresEpoch = "close-ignores-epoch",
    /// Such a step deletes the rows that the source keeps for another move.
    FinishIgnoresMove = "finish-ignores-move",
    /// Such a step discards another move.
    DiscardIgnoresMove = "discard-ignores-move",
    /// Such a step reopens a source that is closed for another move.
    ReopenIgnoresMove = "reopen-ignores-move",
    /// A leader answers reads without confirming with a quorum that it still leads. Found by register or
    /// append, leader cut off or paused, linearizable.
    LocalRead = "local-read",
    /// A distant leader serves reads by a confirmation from before they arrived. Found by the fault `unseen-successor`.
    ConfirmationReused = "confirmation-reused",
    /// A distant leader counts a voter that has a newer term. Found likewise.
    ConfirmationIgnoresVote = "confirmation-ignores-vote",
    /// A follower answers reads from its own state without asking the leader. Found by register, no fault,
    /// linearizable.
    FollowerRead = "follower-read",
    /// Log entries are reported as synced when they are only written; a vote or a purge syncs them now and
    /// then. Found by set or append, power cut of all, durability.
    AckBeforeFsync = "ack-before-fsync",
    /// A vote is sent before it is synced. This and the next two are found by the simulation of the replica.
    VoteUnsynced = "vote-unsynced",
    /// After a split vote, the candidates wait for the election timeout.
    SplitVoteWaits = "split-vote-waits",
    /// Only the end of a stream makes a follower check whether its leader's process has ended.
    SilenceUnchecked = "silence-unchecked",
    /// A node follows a leader that lacks its applied entries. Found by the fault `rollback`.
    DivergenceIgnored = "divergence-ignored",
    /// The cluster calls itself healthy whatever happens. Found by any long outage, health.
    AlwaysHealthy = "always-healthy",
    /// The writes of a script that failed are kept. Found by half, no fault, half or certificate.
    NoRollback = "no-rollback",
    /// A trigger does not see the expiry of a key that is overwritten before its sweep. Found by triggers, no fault, triggers.
    TriggerMissesExpiry = "trigger-misses-expiry",
    /// The applied index is written before the entries, in its own batch: a crash or a snapshot in between
    /// skips entries. (Written after them it would be harmless: a command applied again is a conflict.) Found
    /// by any workload, kill or lagging node with small snapshot distances, replicas.
    AppliedIndexApart = "applied-index-apart",
    /// A call whose outcome is unknown is sent or proposed again. Found by counter or append, leader killed
    /// or paused under calls by way of followers, counter or certificate.
    BlindRetry = "blind-retry",
    /// One key in twenty is missing after the installation of a snapshot, and the digest does not count it
    /// either. Found by set, follower away for longer than the log is kept, replicas or set.
    SnapshotDropsAKey = "snapshot-drops-a-key",
    /// A command applies to any head. One request in fifty runs without the overlay, which the check would turn
    /// into a conflict. Found by counter or append, no fault, counter, certificate or serializable.
    NoHeadCheck = "no-head-check",
    /// A write is answered as soon as it is proposed. Found by register, no fault, linearizable; by set,
    /// leader killed, durability.
    AnswerBeforeApply = "answer-before-apply",
    /// The first command after a start is skipped. Found by any workload, kill of one, replicas.
    ApplySkipsOne = "apply-skips-one",
    /// One failed `If-Match` in four counts as met. Found by register, no fault, linearizable or certificate.
    CasIgnoresVersion = "cas-ignores-version",
    /// A call that read a proposed command's writes is answered before that command is committed. Found by
    /// bank or append, leader cut off, serializable; with luck without a fault, linearizable.
    DirtyRead = "dirty-read",
    /// A request does not see the writes of proposed commands. Found by counter, append or bank, no fault,
    /// counter, serializable or bank.
    OverlayNotRead = "overlay-not-read",
    /// One executed call in fifty is answered 503 with `X-Kvdb-Applied: no`. Found by set or counter, no
    /// fault, certificate, set or counter.
    RedirectDenied = "redirect-denied",
    /// One value in two hundred ends in a random digit, which differs between nodes. Found by any workload,
    /// no fault, replicas.
    NondeterministicApply = "nondeterministic-apply",
    /// The same, and nodes report all digests as 0. Found by any workload, no fault, replicas, by dumps only.
    LyingDigest = "lying-digest",
    /// One deletion in twenty has no effect. Found by register or list, no fault, linearizable or certificate; after
    /// a restart also by replicas, because each process has its own counter.
    LostDelete = "lost-delete",
    /// One list in twenty is without its last key. Found by list, no fault, certificate.
    ListStopsEarly = "list-stops-early",
    /// 404, 409, 412 and errors of scripts are answered at once: without a read index, and before the
    /// proposed commands that they read are committed. Found by register with cas, leader cut off or paused,
    /// linearizable.
    ErrorNotConfirmed = "error-not-confirmed",
    /// One search in twenty for a recorded answer finds none, so a repeated call takes effect again. Found by
    /// idempotent, leader killed, idempotent, counter or certificate.
    RecordForgotten = "record-forgotten",
    /// A `check` in a batch passes for every key that exists. Found by transactions, no fault, versions, bank
    /// or certificate.
    CheckIgnored = "check-ignored",
    /// One failed `If-None-Match: *` in four counts as met. Found by conditional, no fault, linearizable or
    /// certificate.
    AbsentIgnored = "absent-ignored",
    /// A key expires a second and a half late. Found by expiry, no fault, expiry or linearizable.
    DiesLate = "dies-late",
    /// A stale read does not wait for the revision that the caller asked for. Found by stale, follower cut
    /// off or killed, stale.
    MinRevisionIgnored = "min-revision-ignored",
    /// A stale answer claims an age of 0. Found by stale, nodes cut off, stale.
    AgeZero = "age-zero",
    /// A new leader does not finish a change of voters that another began. Found by any workload, abort-joint.
    JointLeft = "joint-left",
    /// A watch omits one command in five hundred. Found by watch, no fault, watch.
    WatchSkipsEvent = "watch-skips-event",
    /// One resumed watch in three begins a revision early. Found by watch, no fault, watch.
    WatchRepeatsEvent = "watch-repeats-event",
    /// A restore accepts a time after the end of the backup. Found by the operations campaign, like the rest.
    RestorePastEnd = "restore-past-end",
    /// The loss of the newest ranges of a backup goes unnoticed.
    BackupEndIgnored = "backup-end-ignored",
    /// Pruning relies on a corrupt base.
    PruneUnverified = "prune-unverified",
    /// Two restores of one backup continue with the same revisions.
    RevisionsReused = "revisions-reused",
    /// A leader reports that it takes writes as long as heartbeats succeed.
    ProbeIgnoresCommits = "probe-ignores-commits",
    /// A restore rejects the directory that an interrupted one has left.
    RestoreLeftoversKept = "restore-leftovers-kept",
    /// A push commits one script ahead of the others. Found by app, no fault, app or certificate.
    PushInTwoEntries = "push-in-two-entries",
    /// Each attempt of a send has another idempotency key.
    NewKeyPerAttempt = "new-key-per-attempt",
    /// A job does not wait for the one before it in its queue.
    QueueSkipsHead = "queue-skips-head",
    /// The sweep deletes a record, but not its index entries.
    SweepLeavesEntries = "sweep-leaves-entries",
    /// A deletion by prefix does not update the indexes.
    PrefixBypassesIndex = "prefix-bypasses-index",
    /// A write behind the cursor of a build does not update that index.
    BuildSkipsWritten = "build-skips-written",
    /// A unique index does not see the entries of commands that are not applied yet.
    UniqueIgnoresOverlay = "unique-ignores-overlay",
    /// When a leaf of a counted index is split, its count is not divided.
    CounterNotSplit = "counter-not-split",
    /// A write that one index rejects keeps its entries in the others.
    RejectedLeavesEntries = "rejected-leaves-entries",
    /// A token for a part of an index's prefix can query all of it.
    IndexIgnoresScope = "index-ignores-scope",
    /// The key of a cached response omits the declared headers.
    CacheIgnoresHeaders = "cache-ignores-headers",
    /// The scans of a cached response are not repeated.
    CacheSkipsValidation = "cache-skips-validation",
    /// A cached response outlives the time and the TTLs that it has read.
    CacheIgnoresDeadline = "cache-ignores-deadline",
    /// Every place in a lock's line is told that it holds the lock.
    LockIgnoresLine = "lock-ignores-line",
    /// `lock.check` accepts any token.
    LockCheckAcceptsLost = "lock-check-accepts-lost",
    /// An acknowledged job stays in its queue.
    QueueAckKeepsJob = "queue-ack-keeps-job",
    /// The receipt of an earlier take stays valid.
    QueueAcceptsOldReceipt = "queue-accepts-old-receipt",
    /// A job that is deferred has used an attempt.
    QueueDeferUsesAttempt = "queue-defer-uses-attempt",
    /// A job that a push has replaced still runs. Found by the checker of the queue's guarantees in `kvdb-engine`.
    QueueKeepsReplaced = "queue-keeps-replaced",
    /// A job that has left its queue is still counted.
    QueueCountKeepsJob = "queue-count-keeps-job",
    /// A live query does not depend on a key that was missing when it read it.
    LiveSkipsMissingKey = "live-skips-missing-key",
    /// A live query does not depend on the last row of a scan that it stopped.
    LiveRangeEndsEarly = "live-range-ends-early",
    /// A live query ignores the commits during its run.
    LiveLosesCommitDuringRun = "live-loses-commit-during-run",
    /// Streams share a run that has read a cookie.
    LiveSharesCookies = "live-shares-cookies",
    /// A live query does not run again when a row expires.
    LiveIgnoresExpiry = "live-ignores-expiry",
}

/// Number of calls of [`strikes`] and [`first`]. One counter is enough: a process has at most one mutant.
static ASKED: AtomicU64 = AtomicU64::new(0);

/// Returns true if this process has the mutant.
#[cfg(not(any(feature = "mutants", test, feature = "testing")))]
#[inline(always)]
pub const fn is(_: Mutant) -> bool {
    false
}

#[cfg(any(test, feature = "testing"))]
thread_local! {
    /// The mutant with which a unit test checks itself.
    pub static PLANTED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

/// Returns true if this thread of a unit test has the mutant.
#[cfg(any(test, feature = "testing"))]
pub fn is(mutant: Mutant) -> bool {
    PLANTED.get() == Some(mutant)
}

/// Returns true if this process has the mutant.
#[cfg(all(feature = "mutants", not(any(test, feature = "testing"))))]
pub fn is(mutant: Mutant) -> bool {
    chosen().is_some_and(|(_, chosen)| chosen == mutant)
}

/// Returns true on every `every`-th call, if this process has the mutant.
#[inline]
pub fn strikes(mutant: Mutant, every: u64) -> bool {
    is(mutant) && ASKED.fetch_add(1, Ordering::Relaxed) % every == every - 1
}

/// Returns true on the first call, if this process has the mutant.
#[inline]
pub fn first(mutant: Mutant) -> bool {
    is(mutant) && ASKED.fetch_add(1, Ordering::Relaxed) == 0
}

/// A random digit that differs between processes, as the order of a hash map does.
#[cfg(feature = "mutants")]
pub fn random_digit() -> u8 {
    use std::hash::{BuildHasher, RandomState};
    let digit = RandomState::new().hash_one(()) % 10;
    b"0123456789".iter().copied().nth(digit as usize).unwrap_or(b'0')
}

/// Logs a warning if this process has a mutant, so that nobody takes it for a database.
#[cfg(not(feature = "mutants"))]
pub const fn announce() {}

/// Logs a warning if this process has a mutant, so that nobody takes it for a database.
#[cfg(feature = "mutants")]
pub fn announce() {
    if let Some((mutant, _)) = chosen() {
        tracing::warn!(mutant, "THIS NODE HAS A PLANTED BUG: it loses data, or lies about it");
    }
}

/// The mutant that `KVDB_MUTANT` names. An unknown name ends the process, because the campaign would
/// otherwise run without a bug and find none.
#[cfg(feature = "mutants")]
fn chosen() -> Option<(&'static str, Mutant)> {
    static CHOSEN: std::sync::OnceLock<Option<(&str, Mutant)>> = std::sync::OnceLock::new();
    *CHOSEN.get_or_init(|| {
        let name = std::env::var("KVDB_MUTANT").ok()?;
        named(&name).or_else(|| {
            let names: Vec<_> = ALL.iter().map(|(name, _)| *name).collect();
            eprintln!("KVDB_MUTANT names no mutant: {name}\nThere are:\n{}", names.join("\n"));
            std::process::exit(2)
        })
    })
}

/// Finds a mutant by its name.
#[cfg(any(feature = "mutants", test, feature = "testing"))]
pub fn named(name: &str) -> Option<(&'static str, Mutant)> {
    ALL.iter().copied().find(|(known, _)| *known == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique() {
        for (name, mutant) in ALL {
            assert_eq!(named(name), Some((*name, *mutant)));
            assert_eq!(ALL.iter().filter(|(_, other)| other == mutant).count(), 1, "{name}");
        }
        assert_eq!(named("no-such-mutant"), None);
    }

    #[test]
    fn no_mutant_is_active_by_default() {
        for (name, mutant) in ALL {
            assert!(!is(*mutant), "{name}");
            assert!(!strikes(*mutant, 1), "{name}");
            assert!(!first(*mutant), "{name}");
        }
    }
}
