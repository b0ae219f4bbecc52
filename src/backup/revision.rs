//! Finds the write that gave a bucket a revision.
//!
//! Each bucket counts its own writes, so no name of a part says which revisions it has. But the rows of a base begin with
//! the totals of all buckets, and these have the revisions as of then.

use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::is_meta;
use kvdb_rows::kv::{BucketMeta, BucketName, Command, DIRECTORY, Effect, Row};

use super::catalog::{ADD_FIRST, Base, Read};
use super::parts::Rows;
use super::store::Store;
use super::timeline::Timeline;

/// A revision of a bucket that is looked for in the log.
pub(super) struct Sought<'b> {
    bucket: &'b BucketName,
    revision: u64,
    /// The last revision of the bucket that was found. It is higher than the one that is looked for if that never was.
    found: Option<u64>,
    /// The last revision of a bucket of this name that was deleted.
    deleted: Option<u64>,
}

impl<'b> Sought<'b> {
    /// Finds the base from which the log leads to a revision. If only this bucket is wanted (`alone`), a later base that still
    /// has the revision will do. In such a base, other buckets may have later writes.
    pub(super) async fn find_base<'h>(
        from: &Store,
        history: &'h Timeline,
        (bucket, revision, alone): (&'b BucketName, u64, bool),
    ) -> Read<(&'h Base, Self)> {
        // By halves: the bases before the revision come first.
        let (mut before, mut behind) = (None, None);
        let mut bases = history.bases.as_slice();
        while let Some(base) = bases.get(bases.len() / 2) {
            let found = revision_in(from, base, bucket.as_str()).await?;
            let (older, newer) = bases.split_at(bases.len() / 2);
            // No revision of a deleted bucket is higher than all of these three.
            let highest = match found {
                Some(found) => found,
                None => {
                    let directory = revision_in(from, base, "").await?;
                    let last = directory.max(deleted_in(from, base, bucket).await?);
                    last.unwrap_or(0).max(base.manifest.index)
                }
            };
            if highest < revision {
                before = Some((base, found));
                bases = newer.get(1..).unwrap_or_default();
            } else {
                behind = Some((base, found));
                bases = older;
            }
        }
        let exact = behind.filter(|(_, found)| *found == Some(revision));
        let chosen = match (before, exact) {
            (Some((base, _)), Some((next, _))) if alone && !history.leads(base, next) => exact,
            (None, _) if alone => exact,
            _ => before,
        };
        let (base, found) =
            chosen.ok_or_else(|| begins_later(history, bucket, revision, behind))?;
        let deleted = if found.is_none() { deleted_in(from, base, bucket).await? } else { None };
        Ok((base, Sought { bucket, revision, found, deleted }))
    }

    /// Returns true if a command belongs to the state as of the revision.
    pub(super) fn takes(&mut self, index: u64, command: &Command, meta: &BucketMeta) -> bool {
        if self.is_reached() {
            return false;
        }
        let next = match &command.effect {
            Effect::CreateBucket { name, .. } | Effect::Receive { name, .. }
                if name == self.bucket =>
            {
                // The deletion has had a revision too.
                index.max(meta.revision + 1).max(self.deleted.map_or(0, |last| last + 2))
            }
            Effect::Place(placing) if meta.name == self.bucket.as_str() => {
                placing.revision.max(meta.revision + 1)
            }
            Effect::DeleteBucket { .. } if meta.name == self.bucket.as_str() => {
                self.deleted = Some(meta.revision);
                return true;
            }
            _ if meta.name == self.bucket.as_str() => meta.revision + 1,
            _ => return true,
        };
        self.found = Some(next);
        next <= self.revision
    }

    pub(super) fn is_reached(&self) -> bool {
        self.found == Some(self.revision)
    }

    /// Fails if the revision was not found.
    pub(super) fn check(&self) -> Result<()> {
        let Sought { bucket, revision, found, deleted } = self;
        let text = match (found, deleted) {
            (Some(found), _) if found == revision => return Ok(()),
            (Some(found), Some(last)) if found > revision => format!(
                "the bucket `{bucket}` never had revision {revision}: it was deleted after {last}, and the next one of that name \
                 begins with {found}"
            ),
            (Some(found), None) if found > revision => {
                format!(
                    "the bucket `{bucket}` never had revision {revision}: it begins with {found}, or has come back from another cluster with that"
                )
            }
            (found, Some(last)) if found.is_none_or(|found| found <= *last) => format!(
                "the bucket `{bucket}` was deleted after revision {last}: choose that or an earlier one"
            ),
            (Some(found), _) => format!(
                "the backup has the bucket `{bucket}` up to revision {found}, not {revision}: choose that or an earlier one, \
                 or {ADD_FIRST}"
            ),
            (None, _) => format!(
                "the backup has no revision {revision} of a bucket `{bucket}`: check the name, or {ADD_FIRST}"
            ),
        };
        Err(Error::Conflict(text))
    }
}

/// The error if no log leads to a revision. `next` is the first base behind it, with the bucket's revision there.
fn begins_later(
    timeline: &Timeline,
    bucket: &BucketName,
    revision: u64,
    next: Option<(&Base, Option<u64>)>,
) -> Error {
    // An earlier timeline may have older revisions, with a gap up to this one.
    let subject = match timeline.number {
        1 => "the backup".to_owned(),
        number => format!("timeline {number} of the backup"),
    };
    let periods = "`kvdb backup list` shows the restorable periods";
    Error::Conflict(match next {
        Some((base, Some(found))) if found == revision => format!(
            "{subject} begins after the write that gave the bucket `{bucket}` revision {revision}, so other buckets may have \
             later writes there: take that by `--index {}`, or restore only this bucket",
            base.manifest.index
        ),
        Some((_, Some(found))) => format!(
            "{subject} begins with revision {found} of the bucket `{bucket}`, and does not have {revision}: choose \
             {found} or a later one; {periods}"
        ),
        _ => format!(
            "{subject} begins after revision {revision} of the bucket `{bucket}`: choose a later one; {periods}"
        ),
    })
}

/// The revision before a bucket's deletion, if a base has recorded it.
async fn deleted_in(from: &Store, base: &Base, bucket: &BucketName) -> Read<Option<u64>> {
    let wanted = Row::last_revision(bucket.as_str()).encode(DIRECTORY);
    for number in 1..=base.manifest.parts.len() {
        let Rows(rows) = base.read(from, number).await?;
        match rows.iter().find(|(key, _)| **key >= *wanted) {
            Some((key, last)) if **key == *wanted => {
                return Ok(encoding::decode::<u64>("last revision", last)?.checked_sub(1));
            }
            Some(_) => break,
            None => {}
        }
    }
    Ok(None)
}

/// The revision of a bucket in a base; `None` if there is no such bucket.
async fn revision_in(from: &Store, base: &Base, bucket: &str) -> Read<Option<u64>> {
    for number in 1..=base.manifest.parts.len() {
        let Rows(rows) = base.read(from, number).await?;
        for (_, value) in rows.iter().filter(|(key, _)| is_meta(key)) {
            let meta = BucketMeta::decode(value)?;
            if meta.name == bucket {
                return Ok(Some(meta.revision));
            }
        }
        if !rows.last().is_some_and(|(key, _)| is_meta(key)) {
            break;
        }
    }
    Ok(None)
}
