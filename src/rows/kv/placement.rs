//! The placement of a bucket: whether this cluster serves it, and how far a move or an in-place restore has come.
//!
//! It is part of the bucket's meta row, from the first such step on. The module `moves` of `kvdb-engine` has the steps that change it.

use serde::{Deserialize, Serialize};

use super::id::BucketId;
use super::keyspace::Row;
use crate::error::{Error, Missing, Result};

/// The number of incoming moves and restores whose outcome a bucket remembers.
const OUTCOMES_MAX: usize = 16;

/// The placement of a bucket. The default is that of one which has never moved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// Only [`State::Serving`] serves clients.
    pub state: State,
    /// Rises whenever a move or a restore begins or ends here, so that a delayed step of an earlier one is rejected.
    pub epoch: u64,
    /// The bucket's origin; `None` until it first moves.
    pub birth: Option<Birth>,
    /// The oldest revision from which the log describes the changes of keys.
    pub history_start: u64,
    /// The time at which the state was entered, in milliseconds since 1970.
    pub changed_at: u64,
    /// The IDs of the last incoming moves and restores, each with true if it was opened, and false if it was discarded.
    pub outcomes: Vec<(u64, bool)>,
    /// The cluster that has taken over the bucket.
    pub destination: Option<Destination>,
}

/// The state of a bucket in one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// It serves clients.
    #[default]
    Serving,
    /// It receives the rows of a move.
    Incoming(Move, Progress),
    /// Its rows are frozen for a move, whose target may or may not have opened.
    Closed(Move),
    /// The target has opened. The rows are kept until the operator finishes the move.
    Moved(Move),
    /// It has no rows, and only reserves its name and its hosts.
    Away,
    /// It receives the rows of a backup.
    Restoring(Restore, Progress),
}

/// The cluster in which a bucket was created, and its number there. Tokens are signed for that number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Birth {
    /// The cluster's ID.
    pub cluster: String,
    /// The bucket's number.
    pub bucket: BucketId,
}

impl Birth {
    /// Names the bucket among those of all clusters.
    pub fn name(&self) -> String {
        format!("{}:{}", self.cluster, self.bucket.0)
    }
}

/// The way to a bucket that has left.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    /// The client URLs of the other cluster.
    pub urls: Vec<String>,
    /// True if this cluster passes requests on.
    pub forwards: bool,
}

/// One move of a bucket. Each of its steps names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// A random number.
    pub id: u64,
    /// The ID of the source cluster, and the bucket's number and epoch there.
    pub source: (String, BucketId, u64),
    /// The ID of the target cluster.
    pub target: String,
    /// The way to the target, so that a resumed move keeps its options.
    pub destination: Destination,
}

/// One in-place restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// A random number.
    pub id: u64,
    /// The last revision that clients saw. Restoring it undoes the restore.
    pub replaced_revision: u64,
}

/// The progress of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The number of applied loads.
    pub loads: u64,
    /// The rows up to here are copied.
    pub cursor: Cursor,
    /// The first change in the source's log that is not copied. A restore has its [`Point`] here.
    pub log: LogPosition,
    /// The sum of the digests of the rows up to the cursor that a restore leaves as they are.
    pub kept_digest: u128,
}

/// A place in the order of a bucket's rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cursor {
    /// Before the first row.
    #[default]
    Start,
    /// After this row.
    After(Row),
    /// After the last row.
    End,
}

impl Cursor {
    /// Returns true if the row is before this place.
    pub fn has_passed(&self, row: &Row) -> bool {
        match self {
            Cursor::Start => false,
            Cursor::After(last) => row <= last,
            Cursor::End => true,
        }
    }
}

/// A write in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// The index of its entry.
    pub index: u64,
    /// Its position in that entry.
    pub write: u64,
}

/// The state to which a bucket is being restored. It is stored in place of a [`LogPosition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The bucket's revision in the backup.
    pub revision: u64,
    /// A part of the digest of its rows, which tells apart stores and timelines.
    pub digest: u64,
}

impl From<LogPosition> for Point {
    fn from(LogPosition { index, write }: LogPosition) -> Self {
        Point { revision: index, digest: write }
    }
}

impl From<Point> for LogPosition {
    fn from(Point { revision, digest }: Point) -> Self {
        LogPosition { index: revision, write: digest }
    }
}

impl Placement {
    /// The point of an unfinished restore, if it has recorded one.
    pub fn restore_point(&self) -> Option<Point> {
        let State::Restoring(_, done) = &self.state else { return None };
        Some(Point::from(done.log)).filter(|point| point.revision > 0)
    }

    /// Returns whether this target has opened a move or discarded it; `None` if it has done neither, or long ago.
    pub fn has_opened(&self, of: &Move) -> Option<bool> {
        self.outcomes.iter().find(|(id, _)| *id == of.id).map(|(_, has_opened)| *has_opened)
    }

    /// Records the outcome of an incoming move or restore.
    pub fn remember(&mut self, id: u64, has_opened: bool) {
        self.outcomes.insert(0, (id, has_opened));
        self.outcomes.truncate(OUTCOMES_MAX);
    }

    /// Returns true if clients may use the bucket in this cluster.
    pub fn is_serving(&self) -> bool {
        self.state == State::Serving
    }

    /// Returns true if this cluster has all rows of one revision of the bucket.
    pub fn is_complete(&self) -> bool {
        matches!(self.state, State::Serving | State::Closed(_) | State::Moved(_))
    }

    /// The URLs to which this cluster passes on the bucket's requests.
    pub fn forwarded_to(&self) -> Option<&[String]> {
        self.destination.as_ref().filter(|to| to.forwards).map(|to| &to.urls[..])
    }

    /// The error for a request that stays in this cluster, if the bucket has left.
    pub fn moved_error(&self) -> Option<Error> {
        self.destination.as_ref().map(|to| Error::Moved(to.urls.join(",")))
    }

    /// Fails unless the bucket serves clients. This must precede any check of permissions: without rows, it has no policy, and
    /// would be public.
    pub fn check(&self, name: &str) -> Result<()> {
        Err(match (&self.state, self.moved_error()) {
            (State::Serving, _) => return Ok(()),
            (State::Restoring(..), _) => Error::Paused("it is being restored"),
            // The receiving node has not heard of the move yet, or it would have forwarded the request.
            (_, Some(_)) if self.forwarded_to().is_some() => Error::Paused(BEING_MOVED),
            (State::Moved(_) | State::Away, Some(moved)) => moved,
            (State::Away, None) => Error::not_found(Missing::Bucket, name),
            _ => Error::Paused(BEING_MOVED),
        })
    }
}

/// The cause of most pauses.
pub const BEING_MOVED: &str = "it is being moved";

impl State {
    /// Its name in lists of buckets.
    pub fn name(&self) -> &'static str {
        match self {
            State::Serving => "serving",
            State::Incoming(..) => "incoming",
            State::Closed(_) => "closed",
            State::Moved(_) => "moved",
            State::Away => "away",
            State::Restoring(..) => "restoring",
        }
    }
}
