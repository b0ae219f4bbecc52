//! Reads a checkpoint while its table files are still arriving, so that verification overlaps with the transfer.
//!
//! RocksDB opens a table file only when a scan reaches it, and fails the scan if the file is missing or incomplete. Such a
//! scan waits for the next file, and continues after its last row. Once no more files arrive, errors are final.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::store::Pair;
use kvdb_rows::kv::{Get, View};

use super::db::{Db, storage_error};
use super::view::SnapshotView;

/// A view of a checkpoint whose files other than tables are complete.
pub struct ArrivingView {
    view: SnapshotView,
    /// Gets a message after each complete file.
    arrivals: Receiver<()>,
}

impl ArrivingView {
    /// Opens the checkpoint in a directory.
    pub fn open(path: &Path, arrivals: Receiver<()>) -> Result<Self> {
        let db = retry(&arrivals, || Db::open_incomplete(path))?;
        Ok(ArrivingView { view: SnapshotView::new(Arc::new(db)), arrivals })
    }
}

/// Waits for more files. Returns false if none have arrived since the last call, and none will.
fn await_files(arrivals: &Receiver<()>) -> bool {
    let has_more = arrivals.recv().is_ok();
    arrivals.try_iter().for_each(drop);
    has_more
}

fn retry<T>(arrivals: &Receiver<()>, read: impl Fn() -> Result<T>) -> Result<T> {
    loop {
        match read() {
            Err(_) if await_files(arrivals) => {}
            result => return result,
        }
    }
}

impl Get for ArrivingView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        retry(&self.arrivals, || self.view.get(key))
    }
}

impl View for ArrivingView {
    fn scan(&self, start: &[u8], end: &[u8], reverse: bool) -> Box<dyn Iterator<Item = Pair> + '_> {
        let mut rows = self.view.scan(start, end, reverse);
        let (mut start, mut end, mut last) = (start.to_vec(), end.to_vec(), None::<Bytes>);
        Box::new(std::iter::from_fn(move || {
            loop {
                match rows.next()? {
                    Err(_) if await_files(&self.arrivals) => {}
                    row => return Some(row.inspect(|(key, _)| last = Some(key.clone()))),
                }
                match last.take() {
                    Some(key) if reverse => end = key.to_vec(),
                    Some(key) => start = [&key[..], &[0]].concat(),
                    None => {}
                }
                rows = self.view.scan(&start, &end, reverse);
            }
        }))
    }
}

/// For each table of a checkpoint, the key at which a scan of all rows opens it: at the end of the previous table of its
/// level, or at once on level 0.
pub(super) fn needed_at(path: &Path) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut tables = Db::open_read_only(path)?.rocks().live_files().map_err(storage_error)?;
    tables.sort_by(|one, other| one.start_key.cmp(&other.start_key));
    let mut ends = BTreeMap::new();
    let keys = tables.into_iter().map(|table| {
        let previous = ends.insert(table.level, table.end_key).flatten();
        let name = table.name.trim_start_matches('/').to_owned();
        (name, previous.filter(|_| table.level > 0).unwrap_or_default())
    });
    Ok(keys.collect())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::mpsc::channel;

    use kvdb_rows::kv::Store;

    use super::*;
    use crate::storage::{Checkpoint, DataDir, State, Tuning, is_table};

    const ROWS: u32 = 4000;

    /// A checkpoint with several tables on the last level, and newer values on level 0.
    fn checkpoint(data: &DataDir) -> Checkpoint {
        let state = State::open(data, Tuning::default()).unwrap();
        state.limit_compactions(Some(2 << 20), u64::MAX).unwrap();
        for step in [1, 7, 500] {
            state.compact().unwrap();
            let mut batch = state.batch();
            for row in (0..ROWS).step_by(step) {
                let value = (0..125).flat_map(|word| {
                    xxhash_rust::xxh3::xxh3_64(format!("{step} {row} {word}").as_bytes())
                        .to_le_bytes()
                });
                batch.put(row.to_be_bytes().into(), value.collect());
            }
            batch.commit().unwrap();
        }
        state.checkpoint().unwrap()
    }

    fn rows(view: &(impl View + ?Sized)) -> impl Iterator<Item = Pair> {
        view.scan(&[], &[0xff], false)
    }

    #[test]
    fn rows_are_read_before_the_last_tables_arrive() {
        let (root, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let data = DataDir::open(root.path()).unwrap();
        let checkpoint = checkpoint(&data);
        let expected: Vec<_> = rows(&*checkpoint.view().unwrap()).collect();
        let mut files = checkpoint.files_in_reading_order().unwrap();
        let late = files.split_off(files.len() - 2);
        assert!(late.iter().all(|(name, _)| is_table(Path::new(name))), "{late:?}");
        let arrive = |(name, _): &(String, u64)| {
            fs::copy(checkpoint.path().join(name), copy.path().join(name)).unwrap();
        };
        files.iter().for_each(arrive);
        // A file that has arrived only in part.
        fs::write(copy.path().join(&late[0].0), "begun").unwrap();

        let broken_off = ArrivingView::open(copy.path(), channel().1).unwrap();
        let early = rows(&broken_off).position(|row| row.is_err()).expect("no silent end");
        assert!(early > ROWS as usize / 2, "only {early} rows");

        let (arrived, arrivals) = channel();
        let view = ArrivingView::open(copy.path(), arrivals).unwrap();
        let found = std::thread::scope(|scope| {
            let (reached, progress) = channel();
            scope.spawn(move || {
                progress.recv().unwrap();
                for file in &late {
                    std::thread::sleep(std::time::Duration::from_millis(50));
                    arrive(file);
                    arrived.send(()).unwrap();
                }
            });
            let mut all = rows(&view);
            let mut found: Vec<_> = all.by_ref().take(early).collect();
            reached.send(()).unwrap();
            found.extend(all);
            found
        });
        assert!(found == expected, "{} rows of {}", found.len(), expected.len());
    }
}
