//! The pieces of a call: the steps from a request to applied writes, each measured alone with constant input.
//!
//! Each piece calls public functions of the library, so it runs the code of a real call and not a copy.
//! `instructions/` counts their instructions, which are the same on a busy machine, and compares them with the
//! table in the repository.
//!
//! A piece that handles a batch counts as many calls, so all figures are per call. `start` creates what a
//! piece needs first (a filled state, a node), and `prepare` does what must happen between two runs (wait for
//! a disk); neither is measured. A piece runs on one thread, and only the instructions of that thread are
//! counted. Where a piece *waits*, other threads do a part of the call meanwhile, so its instructions are
//! counted, and its time is not measured.
//!
//! To add a piece: write a function that returns a [`ReadyPiece`], add a row to [`PIECES`], and run `make
//! bench-check UPDATE=1`.

mod apply;
mod codec;
mod commit;
mod edge;
mod execute;
mod fixture;
mod log;
mod piece;
mod script;

use kvdb::error::Result;

pub use piece::{Piece, ReadyPiece, measured};

const fn piece(
    name: &'static str,
    what: &'static str,
    calls: usize,
    start: fn() -> Result<ReadyPiece>,
) -> Piece {
    Piece { name, what, calls: calls as u64, waits: false, start }
}

const fn waiting(
    name: &'static str,
    what: &'static str,
    calls: usize,
    start: fn() -> Result<ReadyPiece>,
) -> Piece {
    Piece { name, what, calls: calls as u64, waits: true, start }
}

/// All pieces, in the order in which a call goes through them.
pub const PIECES: &[Piece] = &[
    piece("edge_livez", "a request that asks for nothing: taken apart, answered", 1, edge::livez),
    piece("edge_get_stale", "GET of a key from this node's state, the whole edge", 1, edge::stale),
    waiting("edge_get", "GET of a key after a read index: the edge's own thread", 1, edge::get),
    waiting("edge_put", "PUT of 256 bytes: the edge's own thread", 1, edge::put),
    waiting("edge_script", "POST of a transfer: the edge's own thread", 1, edge::script),
    waiting("edge_lines", "a PUT of 256 bytes as one of 64 lines in a request", BATCH, edge::lines),
    piece("read_key", "a view of the state, the bucket, the grant, a key", 1, execute::read_key),
    piece("execute_put", "PUT run ahead of the log and encoded", BATCH, execute::put),
    piece("overlay", "two keys read and set over what is in flight", BATCH, execute::overlay),
    piece("script_counter", "a counter's script", 1, script::counter),
    piece("script_transfer", "a transfer's script: two reads, two writes", 1, script::transfer),
    piece("script_json", "a script that reads and writes JSON values", 1, script::json),
    piece("encode_command", "a command of a PUT of 256 bytes, to bytes", 1, codec::encode_command),
    piece("decode_command", "the same from bytes", 1, codec::decode_command),
    piece("encode_entries", "entries for a follower, to bytes", BATCH, codec::encode_entries),
    piece("decode_entries", "the same from bytes", BATCH, codec::decode_entries),
    piece("log_append", "entries handed to the log, without the fsync", BATCH, log::append),
    waiting("commit", "a command committed alone: Raft and messages, three nodes", 1, commit::one),
    waiting("commit_batch", "the same for each of 64 commands together", BATCH, commit::batch),
    piece("apply_put", "PUTs applied to RocksDB, one batch", BATCH, apply::put_on_disk),
    piece("apply_put_memory", "PUTs applied to the store in memory", BATCH, apply::put_in_memory),
    piece(
        "apply_transfer",
        "transfers applied to RocksDB, one batch",
        BATCH,
        apply::transfer_on_disk,
    ),
    piece(
        "apply_transfer_memory",
        "transfers applied to the store in memory",
        BATCH,
        apply::transfer_in_memory,
    ),
];

/// Commands in a batch: the most that the leader runs for a bucket at a time.
const BATCH: usize = fixture::BATCH;

/// Finds a piece by its name.
#[must_use]
pub fn find_piece(name: &str) -> Option<&'static Piece> {
    PIECES.iter().find(|piece| piece.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_piece_runs() {
        for piece in PIECES {
            let ReadyPiece { mut prepare, mut run } = piece.start().unwrap();
            for _ in 0..3 {
                prepare.iter_mut().for_each(|prepare| prepare());
                measured(&mut run);
            }
        }
    }

    #[test]
    fn pieces_are_found_by_name() {
        for piece in PIECES {
            assert_eq!(find_piece(piece.name).unwrap().what, piece.what);
            assert!(!piece.name.contains(char::is_whitespace), "a word in the table");
        }
    }
}
