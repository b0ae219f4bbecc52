//! Applies commands: the only code that changes replicated state. It is a compare-and-swap on a bucket's
//! head.
//!
//! If the command's `prev` is the bucket's head, the command has its effect and becomes the head. Otherwise
//! nothing changes and the outcome is `Conflict`. By induction, a command applies only to exactly the state
//! that it was executed on, whichever leaders came and went in between. That rules out phantoms too: a key
//! that appeared in a range which the script had listed also changed the head. So there are no locks, no
//! leases, and no read sets in the log.
//!
//! `apply` is deterministic, reads no configuration, and costs O(writes). The leader has checked limits and
//! permissions before. An error here is never an outcome: it means that this replica's bytes are damaged, and
//! the process stops.

use bytes::Bytes;

use super::command::{Command, Effect, Outcome, Placing, Replaced, Write};
use super::id::{BucketId, DIRECTORY};
use super::keyspace::{self, Row, Table};
use super::meta::{BucketMeta, row_digest};
use super::name::BucketName;
use super::placement::Placement;
use super::store::{self, Store};
use crate::error::{Error, Result};
use crate::{encoding, version};

/// Applies the command of the log entry at `index` of `term`.
pub fn apply(store: &mut impl Store, term: u64, index: u64, command: &Command) -> Result<Outcome> {
    // The leader lost the term in which it executed the command before the command reached the log.
    if command.id.term != term {
        return Ok(Outcome::Conflict);
    }
    let Some(mut meta) = store.meta(command.bucket)? else {
        return Ok(Outcome::Conflict);
    };
    if meta.head != command.prev {
        return Ok(Outcome::Conflict);
    }
    meta.head = command.id;
    let resets = matches!(command.effect, Effect::ResetTime(_));
    meta.now = if resets { command.now } else { meta.now.max(command.now) };
    meta.revision += 1;
    let mut revision = meta.revision;
    match &command.effect {
        Effect::Write(writes) | Effect::Sweep(writes) | Effect::ResetTime(writes) => match &command
            .replaced
        {
            Some(replaced) => write_known_rows(store, command.bucket, &mut meta, writes, replaced),
            None => write_rows(store, command.bucket, &mut meta, writes)?,
        },
        Effect::CreateBucket { name, rows, directory } => {
            revision = create_bucket(store, (index, command), &mut meta, name, rows, None)?;
            write_rows(store, command.bucket, &mut meta, directory)?;
        }
        Effect::Receive { name, placement } => {
            revision = create_bucket(
                store,
                (index, command),
                &mut meta,
                name,
                &[],
                Some(placement.clone()),
            )?;
            write_rows(store, command.bucket, &mut meta, &[unserved(name.as_str(), true)])?;
        }
        Effect::Place(placing) => {
            place(store, command, &mut meta, placing)?;
            revision = meta.revision;
        }
        Effect::DeleteBucket { directory } => {
            delete_bucket(store, (index, command), &meta, directory)?;
            return Ok(Outcome::Applied { revision });
        }
    }
    store.put_meta(command.bucket, meta)?;
    Ok(Outcome::Applied { revision })
}

/// Records the node ids of a membership in the directory, so that no id is ever given to a second data
/// directory. The directory's head stays: no command reads these rows.
pub fn record_nodes(
    store: &mut impl Store,
    nodes: impl IntoIterator<Item = (u64, Bytes)>,
) -> Result<()> {
    let mut meta = store.meta(DIRECTORY)?.unwrap_or_default();
    for (id, instance) in nodes {
        let row = Row::node(id);
        if store::row(store, DIRECTORY, &row)?.is_none() {
            write_rows(store, DIRECTORY, &mut meta, &[Write { row, value: Some(instance) }])?;
        }
    }
    store.put_meta(DIRECTORY, meta)
}

/// Removes node ids from the directory: for a cluster that begins anew with the state of another.
pub fn forget_nodes(store: &mut impl Store, ids: &[u64]) -> Result<()> {
    let mut meta = store.meta(DIRECTORY)?.unwrap_or_default();
    let removed: Vec<_> = ids.iter().map(|id| Write { row: Row::node(*id), value: None }).collect();
    write_rows(store, DIRECTORY, &mut meta, &removed)?;
    store.put_meta(DIRECTORY, meta)
}

/// Returns the new bucket's revision.
fn create_bucket(
    store: &mut impl Store,
    (index, command): (u64, &Command),
    directory: &mut BucketMeta,
    name: &BucketName,
    rows: &[Write],
    placed: Option<Box<Placement>>,
) -> Result<u64> {
    // The revisions of a deleted bucket must not repeat. Before cluster version 7, its deletion raised the directory instead.
    let (id, mut revision) = (BucketId(index), index.max(directory.revision));
    let row = Row::last_revision(name.as_str());
    if let Some(last) = store::row(store, DIRECTORY, &row)? {
        revision = revision.max(encoding::decode::<u64>("last revision", &last)? + 1);
        write_rows(store, DIRECTORY, directory, &[Write { row, value: None }])?;
    }
    let raised = || Box::new(Placement { history_start: revision, ..Placement::default() });
    let mut meta = BucketMeta {
        name: name.as_str().into(),
        head: command.id,
        revision,
        now: command.now,
        placed: placed.or_else(|| (revision > index).then(raised)),
        ..BucketMeta::default()
    };
    write_rows(store, id, &mut meta, rows)?;
    store.put_meta(id, meta)?;
    let write = Write { row: Row::bucket(name), value: Some(encoding::encode(&id)?.into()) };
    write_rows(store, DIRECTORY, directory, &[write]).map(|()| revision)
}

fn unserved(name: &str, is_listed: bool) -> Write {
    Write { row: Row::named(Table::Unserved, name), value: is_listed.then(Bytes::new) }
}

fn place(
    store: &mut impl Store,
    command: &Command,
    meta: &mut BucketMeta,
    placing: &Placing,
) -> Result<()> {
    let id = command.bucket;
    if placing.drops_rows {
        store.delete_range(keyspace::rows_start(id), keyspace::rows_end(id));
        (meta.counts, meta.digest) = Default::default();
    }
    // Reading the old values here would miss a range that the same batch has deleted.
    write_known_rows(store, id, meta, &placing.writes, &command.replaced.unwrap_or_default());
    meta.revision = meta.revision.max(placing.revision);
    let is_serving = placing.placement.is_serving();
    if meta.placement().is_serving() != is_serving {
        // The directory's head stays: no command reads these rows.
        let mut directory = store.meta(DIRECTORY)?.unwrap_or_default();
        write_rows(store, DIRECTORY, &mut directory, &[unserved(&meta.name, !is_serving)])?;
        store.put_meta(DIRECTORY, directory)?;
    }
    meta.placed = Some(Box::new(placing.placement.clone()));
    Ok(())
}

fn delete_bucket(
    store: &mut impl Store,
    (index, command): (u64, &Command),
    meta: &BucketMeta,
    rows: &[Write],
) -> Result<()> {
    let id = command.bucket;
    let name = BucketName::parse(&meta.name)
        .map_err(|_| Error::corrupt("bucket meta", format!("name {:?}", meta.name)))?;
    store.delete(keyspace::meta_key(id));
    store.delete_range(keyspace::rows_start(id), keyspace::rows_end(id));
    // The deletion frees a name, so it becomes the directory's head too: commands that were executed on the
    // old directory conflict, and run again.
    let mut directory = store.meta(DIRECTORY)?.unwrap_or_default();
    directory.head = command.id;
    directory.now = directory.now.max(command.now);
    directory.revision += 1;
    if meta.placed.is_some() {
        if store::cluster_version(store)? < version::LAST_REVISIONS {
            directory.revision = directory.revision.max(meta.revision);
        } else if meta.revision > index {
            let row = Row::last_revision(&meta.name);
            let value = Some(encoding::encode(&meta.revision)?.into());
            write_rows(store, DIRECTORY, &mut directory, &[Write { row, value }])?;
        }
        write_rows(store, DIRECTORY, &mut directory, &[unserved(&meta.name, false)])?;
    }
    let write = Write { row: Row::bucket(&name), value: None };
    write_rows(store, DIRECTORY, &mut directory, &[write])?;
    write_rows(store, DIRECTORY, &mut directory, rows)?;
    store.put_meta(DIRECTORY, directory)
}

/// Writes rows. Reads their old values, to subtract them from the totals in the meta row.
pub(super) fn write_rows(
    store: &mut impl Store,
    bucket: BucketId,
    meta: &mut BucketMeta,
    writes: &[Write],
) -> Result<()> {
    let mut replaced = Replaced::default();
    for write in writes {
        add_to_totals(meta, write);
        if let Some(old) = store.replace(write.row.encode(bucket), write.value.clone())? {
            replaced.add(&write.row, &old);
        }
    }
    subtract_from_totals(meta, &replaced);
    Ok(())
}

/// Writes rows whose old values the leader has added up in the command: reading them again on each replica
/// would cost more than writing.
fn write_known_rows(
    store: &mut impl Store,
    bucket: BucketId,
    meta: &mut BucketMeta,
    writes: &[Write],
    replaced: &Replaced,
) {
    for write in writes {
        add_to_totals(meta, write);
        store.write(bucket, &write.row, write.value.clone());
    }
    subtract_from_totals(meta, replaced);
}

fn add_to_totals(meta: &mut BucketMeta, Write { row, value }: &Write) {
    if let Some(value) = value {
        meta.digest = meta.digest.wrapping_add(row_digest(row, value));
        meta.counts.add(row, value.len());
    }
}

fn subtract_from_totals(meta: &mut BucketMeta, replaced: &Replaced) {
    meta.digest = meta.digest.wrapping_sub(replaced.digest);
    meta.counts = meta.counts.minus(replaced.counts);
}
