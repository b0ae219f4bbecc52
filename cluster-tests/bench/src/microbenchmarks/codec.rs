//! Encodes and decodes a command, and the entries that a leader sends to a follower.

use std::hint::black_box;

use kvdb_replica::raft::wire::{AppendEntriesRequest, Body, Entry, LogId, Vote};
use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::Command;

use super::fixture::{self, TERM};
use super::microbenchmark::Routine;

fn a_put() -> Result<Command> {
    let prev = fixture::command_id(0);
    Ok(fixture::command(1, prev, vec![fixture::write(&fixture::key(17)?, fixture::value())?]))
}

pub(super) fn encode_command() -> Result<Routine> {
    let command = a_put()?;
    Ok(Routine::new(move || {
        black_box(encoding::encode(black_box(&command)).expect("it is small"));
    }))
}

pub(super) fn decode_command() -> Result<Routine> {
    let bytes = encoding::encode(&a_put()?)?;
    Ok(Routine::new(move || {
        let command: Command = encoding::decode("command", black_box(&bytes)).expect("it is sound");
        black_box(command);
    }))
}

/// Returns the message that carries a batch of commands to a follower.
fn message() -> Result<AppendEntriesRequest> {
    let at = |index| LogId { term: TERM, index };
    let entry = |(index, command)| {
        Ok(Entry { log_id: at(index), body: Body::Command(encoding::encode(&command)?.into()) })
    };
    Ok(AppendEntriesRequest {
        vote: Vote { term: TERM, node: 1, committed: true },
        prev_log_id: Some(at(99_999)),
        entries: (100_000..).zip(fixture::puts()?).map(entry).collect::<Result<_>>()?,
        leader_commit: Some(at(99_990)),
    })
}

pub(super) fn encode_entries() -> Result<Routine> {
    let message = message()?;
    Ok(Routine::new(move || {
        black_box(encoding::encode(black_box(&message)).expect("it is small"));
    }))
}

pub(super) fn decode_entries() -> Result<Routine> {
    let bytes = encoding::encode(&message()?)?;
    Ok(Routine::new(move || {
        let message: AppendEntriesRequest =
            encoding::decode("entries", black_box(&bytes)).expect("it is sound");
        black_box(message);
    }))
}
