//! The point to restore.

use kvdb_engine::api::time::show_exactly;
use kvdb_rows::kv::BucketName;

use super::catalog::Base;

/// The moment to bring back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until<'b> {
    /// The newest that the backup has.
    End,
    /// Before the first command of a later time, in milliseconds since 1970.
    Time(u64),
    /// After this entry of the log.
    Index(u64),
    /// After the write that gave a bucket this revision.
    Revision {
        bucket: &'b BucketName,
        /// Its revision.
        number: u64,
        /// True if only this bucket is wanted.
        alone: bool,
    },
}

/// A command, for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The index of its entry.
    pub index: u64,
    /// Its time, in milliseconds since 1970.
    pub time: u64,
}

impl Until<'_> {
    /// Returns true if it includes a base. Of a revision, only its rows can tell.
    pub(super) fn includes(self, base: &Base) -> bool {
        self.takes(Moment::of(base))
    }

    pub(super) fn takes(self, Moment { index, time }: Moment) -> bool {
        match self {
            Until::End | Until::Revision { .. } => true,
            Until::Time(until) => time <= until,
            Until::Index(until) => index <= until,
        }
    }

    /// Returns true if it asks for more than all until a moment.
    pub(super) fn is_after(self, Moment { index, time }: Moment) -> bool {
        match self {
            Until::End | Until::Revision { .. } => false,
            Until::Time(until) => until > time,
            Until::Index(until) => until > index,
        }
    }
}

impl Moment {
    /// The earliest point that a base restores.
    pub(super) fn of(base: &Base) -> Self {
        Moment { index: base.manifest.index, time: base.manifest.time }
    }
}

impl std::fmt::Display for Moment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (entry {})", show_exactly(self.time), self.index)
    }
}
