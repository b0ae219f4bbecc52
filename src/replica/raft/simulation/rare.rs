//! The rare states that the simulation must reach. A seed's trace names each that it has reached.

use std::cell::RefCell;
use std::collections::BTreeSet;

/// A time at which a leader is most likely to be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Moment {
    /// It has not applied an entry of its own term yet.
    NewLeader,
    /// Another node has won a later term.
    DeposedLeader,
    /// Its newest membership is not applied yet.
    ChangeOfMembers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rare {
    Write(Moment),
    /// A read that heartbeats confirm.
    NearRead(Moment),
    /// A read that asks the voters for their terms.
    DistantRead(Moment),
    SeveralCommands,
    WriteRefused,
    WriteConflict,
    WriteUnknown,
    /// A leader begins its term in the current cluster version, which records that.
    TermRecorded,
    HandedOver,
    ChangeRefused,
    /// A new leader finds both the old and the new voters in force.
    ChangeInterrupted,
    VoterReplaced,
    EmptyDisk,
    OldDisk,
    /// A node has noticed that its leader lacks what it has applied.
    Quarantine,
    LogError,
}

thread_local!(static REACHED: RefCell<BTreeSet<Rare>> = RefCell::default());

impl Rare {
    pub(super) fn all() -> Vec<Rare> {
        use Rare::*;
        let moments = [Moment::NewLeader, Moment::DeposedLeader, Moment::ChangeOfMembers];
        let mut all =
            [moments.map(Write), moments.map(NearRead), moments.map(DistantRead)].concat();
        all.extend([SeveralCommands, WriteRefused, WriteConflict, WriteUnknown, TermRecorded]);
        all.extend([HandedOver, ChangeRefused, ChangeInterrupted, VoterReplaced]);
        all.extend([EmptyDisk, OldDisk, Quarantine, LogError]);
        all
    }

    /// The end of the trace's line for this state.
    pub(super) fn line(self) -> String {
        format!("reached: {self:?}\n")
    }

    pub(super) fn note(self) {
        if REACHED.with_borrow_mut(|reached| reached.insert(self)) {
            print!("       ms  {}", self.line());
        }
    }
}
