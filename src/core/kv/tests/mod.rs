//! Runs the golden scripts on the memory store, and tests the core with generated input.

mod fuzz;
mod speculation;

use std::sync::Arc;

use bytes::Bytes;

use super::golden::run_scripts;
use super::memory::MemoryStore;
use super::*;
use crate::encoding;

#[test]
fn apply_scripts() {
    run_scripts("apply", MemoryStore::default);
}

#[test]
fn transaction_scripts() {
    run_scripts("transaction", MemoryStore::default);
}

#[test]
fn operation_scripts() {
    run_scripts("operation", MemoryStore::default);
}
