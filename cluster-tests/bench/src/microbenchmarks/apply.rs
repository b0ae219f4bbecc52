//! Applies a batch of commands, as every node does with every log entry.

use std::hint::black_box;

use kvdb_rows::error::Result;
use kvdb_rows::kv::Command;

use super::fixture::{self, apply_all};
use super::microbenchmark::Routine;

pub(super) fn put_on_disk() -> Result<Routine> {
    on_disk(fixture::puts()?)
}

pub(super) fn put_in_memory() -> Result<Routine> {
    in_memory(fixture::puts()?)
}

pub(super) fn transfer_on_disk() -> Result<Routine> {
    on_disk(fixture::transfers()?)
}

pub(super) fn transfer_in_memory() -> Result<Routine> {
    in_memory(fixture::transfers()?)
}

fn on_disk(commands: Vec<Command>) -> Result<Routine> {
    let disk = fixture::disk()?;
    Ok(Routine::new(move || {
        let mut batch = disk.state.batch();
        apply_all(&mut batch, black_box(&commands));
        batch.commit().expect("the disk is sound");
    }))
}

fn in_memory(commands: Vec<Command>) -> Result<Routine> {
    let mut memory = fixture::memory()?;
    Ok(Routine::new(move || apply_all(&mut memory, black_box(&commands))))
}
