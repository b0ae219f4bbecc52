//! A list that is being written, from one view.

use bytes::Bytes;
use kvdb_engine::transaction::Transaction;
use kvdb_rows::error::{Error, Result};

use super::cursor::Cursor;
use super::query::ListQuery;
use super::walk::{Position, Stop, walk};
use super::writer::Writer;
use crate::http::frontend::admission::BucketPermit;

/// A list under way. To read some keys it moves to a blocking thread, and back.
pub(super) struct Listing {
    txn: Transaction,
    query: ListQuery,
    position: Position,
    pub(super) writer: Writer,
    /// Held until nothing reads or waits for this list, even if its client is gone before.
    _permit: BucketPermit,
}

impl Listing {
    pub(super) fn new(txn: Transaction, query: ListQuery, permit: BucketPermit) -> Self {
        let (range, skip, left) = (query.range.clone(), query.skip, query.limit);
        let position = Position { range, skip, left, last: None };
        let writer = Writer::new(query.format);
        Listing { txn, query, position, writer, _permit: permit }
    }

    /// Runs some work on the list on a blocking thread.
    async fn on_blocking_thread<T: Send + 'static>(
        mut self,
        work: impl FnOnce(&mut Self) -> Result<T> + Send + 'static,
    ) -> Result<(Self, T)> {
        let work = move || {
            let done = work(&mut self)?;
            Ok((self, done))
        };
        on_blocking_thread(work).await
    }

    /// Writes entries until this many bytes of text are there, or the list ends.
    pub(super) async fn write_until(mut self, bytes: usize) -> Result<(Self, Stop)> {
        loop {
            let write = move |listing: &mut Self| listing.write_some(bytes);
            let (listing, stop) = self.on_blocking_thread(write).await?;
            if stop != Stop::Pause || listing.writer.len() >= bytes {
                return Ok((listing, stop));
            }
            self = listing;
        }
    }

    /// The text that was written since the last call.
    pub(super) fn take_text(&mut self) -> Bytes {
        self.writer.take()
    }

    /// Finds the cursor of the next page; `None` if the limit does not cut the list. It reads the keys that
    /// are not written yet, up to the limit and one more.
    pub(super) async fn find_cursor(mut self, stop: Stop) -> Result<(Self, Option<Cursor>)> {
        if stop == Stop::End || self.query.limit == 0 || self.has_whole_bucket() {
            return Ok((self, None));
        }
        let mut ahead = self.position.clone();
        if ahead.left > 0 {
            let (listing, passed, stop) = self.look_ahead(ahead).await?;
            if stop == Stop::End {
                return Ok((listing, None));
            }
            (self, ahead) = (listing, passed);
        }
        let Some(last) = ahead.last.clone() else { return Ok((self, None)) };
        let (listing, _, stop) = self.look_ahead(Position { left: 1, ..ahead }).await?;
        let is_cut = stop != Stop::End;
        let cursor = is_cut.then(|| listing.cursor_behind(&last));
        Ok((listing, cursor))
    }

    /// Moves a position ahead to its limit, and writes nothing.
    async fn look_ahead(mut self, mut ahead: Position) -> Result<(Self, Position, Stop)> {
        loop {
            let look = move |listing: &mut Self| {
                let stop = walk(&listing.txn, &mut ahead, |_, _| Ok(true))?;
                Ok((ahead, stop))
            };
            let (listing, (passed, stop)) = self.on_blocking_thread(look).await?;
            if stop != Stop::Pause {
                return Ok((listing, passed, stop));
            }
            (self, ahead) = (listing, passed);
        }
    }

    /// Writes some entries, and the closing bracket if the list ends.
    fn write_some(&mut self, bytes: usize) -> Result<Stop> {
        let (txn, writer, values) = (&self.txn, &mut self.writer, self.query.values);
        let stop = walk(txn, &mut self.position, |key, row| {
            // Rows are decoded only if their values are needed.
            let record = if values { Some(txn.record(row)?) } else { None };
            writer.push(key, record.as_ref().map(|record| &record.value[..]));
            Ok(writer.len() < bytes)
        })?;
        if stop != Stop::Pause {
            self.writer.end();
        }
        Ok(stop)
    }

    /// Returns true if the limit cannot cut the list, whatever its range: the bucket has no more keys than
    /// that.
    fn has_whole_bucket(&self) -> bool {
        let reach = self.query.skip.saturating_add(self.query.limit);
        self.txn.counts().keys <= reach as u64
    }

    fn cursor_behind(&self, key: &[u8]) -> Cursor {
        let cursor = Cursor::behind(key, &self.query.range, self.txn.read_revision());
        cursor.with_first_revision(self.query.cursor.as_ref())
    }
}

/// Runs some work on a thread that may wait for the disk.
pub(super) async fn on_blocking_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let working = tokio::task::spawn_blocking(work);
    working.await.map_err(|e| Error::Internal(format!("a list: {e}")))?
}
