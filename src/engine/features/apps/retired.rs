//! Immutable files that a push has removed. They stay for a while, because open pages may still load them.

use std::collections::BTreeMap;

use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{Row, Table};

use crate::features::apps::App;
use crate::transaction::Transaction;
use crate::values::limits::{FILES_BYTES_MAX, FILES_MAX};

/// Seconds for which they stay, unless `app.toml` says otherwise.
const KEEP_DEFAULT: u32 = 86_400;
/// Begins the name of the row that marks such a file.
const ROW_PREFIX: &str = "retired/";

/// The time until which a file is served, and its size.
type Mark = (u64, u64);

fn row(path: &str) -> Row {
    Row::named(Table::App, &format!("{ROW_PREFIX}{path}"))
}

/// Returns true if a stored file is no longer served. The next push deletes it.
pub fn has_expired(txn: &mut Transaction, path: &str) -> Result<bool> {
    let mark = txn.row(&row(path))?.map(|row| encoding::decode::<Mark>("retired file", &row));
    Ok(mark.transpose()?.is_some_and(|(until, _)| until <= txn.now()))
}

/// Deletes or retires the files that a push removes, given with their sizes. Also deletes those that were retired earlier
/// and have expired, or exceed the limits of an app. `is_current` tells if the new app has a file.
pub(crate) fn update(
    txn: &mut Transaction,
    (app, keep): (&App, Option<u32>),
    removed: impl Iterator<Item = (String, u64)>,
    is_current: impl Fn(&str) -> bool,
) -> Result<()> {
    let (now, keep) = (txn.now(), keep.unwrap_or(KEEP_DEFAULT));
    let mut stored = BTreeMap::new();
    for (name, value) in txn.rows(Table::App, ROW_PREFIX.as_bytes())? {
        let path = String::from_utf8_lossy(name.get(ROW_PREFIX.len()..).unwrap_or_default());
        stored.insert(path.into_owned(), encoding::decode::<Mark>("retired file", &value)?);
    }
    // A shorter period applies to earlier files too, so that 0 withdraws them.
    let latest = now + u64::from(keep) * 1000;
    let earlier =
        stored.iter().map(|(path, (until, bytes))| (path.clone(), (latest.min(*until), *bytes)));
    let mut files: Vec<_> =
        removed.map(|(path, bytes)| (path, (latest, bytes))).chain(earlier).collect();
    files.sort_by_key(|(_, (until, _))| std::cmp::Reverse(*until));
    let (mut count, mut size) = (0, 0);
    for (path, mark @ (until, bytes)) in files {
        let fits = count < FILES_MAX && size + bytes <= FILES_BYTES_MAX;
        let stays = !is_current(&path) && until > now && fits && app.is_immutable_file(&path);
        if stays {
            (count, size) = (count + 1, size + bytes);
        } else if !is_current(&path) {
            txn.put_row(Row::named(Table::File, &path), None)?;
        }
        let mark = stays.then_some(mark);
        if stored.get(&path) != mark.as_ref() {
            txn.put_row(
                row(&path),
                mark.as_ref().map(encoding::encode).transpose()?.map(Into::into),
            )?;
        }
    }
    Ok(())
}
