//! Reads the files of a checkpoint and sends them as parts.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, HeaderName};
use kvdb_rows::error::{Error, Result};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{Part, SIZE_HEADER};
use crate::metrics;
use crate::peer::frame;
use crate::raft::types::{Snapshot, Vote};
use crate::storage::{Checkpoint, Pace, TableId, is_table, spawn_low_priority};

const CHUNK_BYTES: usize = 256 << 10;
/// Number of parts that are read ahead of the network.
const READ_AHEAD: usize = 8;
/// Bytes between two rests for the sake of clients. More than the connection buffers, so that their time includes the work of
/// the receiver.
const BURST_BYTES: usize = 16 << 20;

/// The sizes of a checkpoint's table files, with which the receiver narrows its inventory.
pub(in crate::raft::replication) fn table_sizes(checkpoint: &Checkpoint) -> Result<BTreeSet<u64>> {
    let files = checkpoint.files().inspect_err(|error| checkpoint.note_damage(error))?.into_iter();
    Ok(files.filter(|(name, _)| is_table(Path::new(name))).map(|(_, bytes)| bytes).collect())
}

/// Announces the size of a checkpoint.
pub(in crate::raft::replication) fn size_header(checkpoint: &Checkpoint) -> Result<HeaderMap> {
    let bytes: u64 = checkpoint.files()?.iter().map(|(_, bytes)| bytes).sum();
    Ok(HeaderMap::from_iter([(HeaderName::from_static(SIZE_HEADER), bytes.into())]))
}

/// Reads a checkpoint as the parts of a body, in constant memory, without the tables in the receiver's `inventory`. Unless a
/// pace is set, `rest` says how long to pause after some time of work.
pub(in crate::raft::replication) fn parts(
    vote: Vote,
    snapshot: Snapshot<Arc<Checkpoint>>,
    inventory: BTreeSet<TableId>,
    pace: Pace,
    rest: impl FnMut(Duration) -> Duration + Send + 'static,
) -> Result<ReceiverStream<Result<Bytes>>> {
    let (parts, queue) = mpsc::channel(READ_AHEAD);
    let header = Part::Header { vote: vote.into(), meta: (&snapshot.meta).into() };
    // The thread reports an error through the parts, so nobody waits for its result.
    let _result = spawn_low_priority("snapshot-out", move || {
        let sent = send_parts(&parts, header, &snapshot.snapshot, &inventory, pace, rest);
        if let Err(error) = sent {
            // With a receiver that still listens, only reading can have failed.
            if !parts.is_closed() {
                snapshot.snapshot.note_damage(&error);
            }
            // This aborts the body, so the receiver gets no `End`.
            let _ = parts.blocking_send(Err(error));
        }
    })?;
    Ok(ReceiverStream::new(queue))
}

fn send_parts(
    parts: &mpsc::Sender<Result<Bytes>>,
    header: Part,
    checkpoint: &Checkpoint,
    inventory: &BTreeSet<TableId>,
    pace: Pace,
    mut rest: impl FnMut(Duration) -> Duration,
) -> Result<()> {
    let send = |part: Part| {
        let closed = |_| Error::Io("the receiver has gone".to_owned());
        parts.blocking_send(frame(&part)).map_err(closed)
    };
    send(header)?;
    let files = checkpoint.files_in_reading_order()?;
    let mut paced = pace.begin();
    let (mut burst, mut begun) = (0, Instant::now());
    let sizes: BTreeSet<u64> = inventory.iter().map(|table| table.bytes).collect();
    for (name, bytes) in &files {
        let path = checkpoint.path().join(name);
        if is_table(&path) && sizes.contains(bytes) {
            let table = TableId::of(&path, || send(Part::Chunk(Bytes::new())))?;
            if inventory.contains(&table) {
                send(Part::Kept { name: name.clone(), table })?;
                continue;
            }
        }
        send(Part::File { name: name.clone(), bytes: *bytes })?;
        let mut file = File::open(path)?;
        loop {
            let mut chunk = vec![0; CHUNK_BYTES];
            let read = file.read(&mut chunk)?;
            if read == 0 {
                break;
            }
            chunk.truncate(read);
            send(Part::Chunk(chunk.into()))?;
            metrics::count_snapshot_bytes(read);
            std::thread::sleep(paced.rest(read));
            burst += read;
            if pace.0 == 0 && burst >= BURST_BYTES {
                std::thread::sleep(rest(begun.elapsed()));
                (burst, begun) = (0, Instant::now());
            }
        }
    }
    send(Part::End { files: files.len() as u64 })
}
