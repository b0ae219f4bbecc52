//! Runs the golden scripts on the memory store, and tests transactions with generated input.

mod fuzz;
mod retries;
mod speculation;
mod transaction_rules;

use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::kv::memory::MemoryStore;
use kvdb_rows::kv::{DIRECTORY, Row, forget_nodes, record_nodes, store};

use super::run_scripts;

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

#[test]
fn a_forgotten_node_id_can_belong_to_another_data_directory() {
    let mut state = MemoryStore::default();
    record_nodes(&mut state, [(1, "old".into()), (2, "old".into())]).unwrap();
    forget_nodes(&mut state, &[1]).unwrap();
    record_nodes(&mut state, [(1, "new".into()), (2, "new".into())]).unwrap();
    let instances =
        [1, 2].map(|id| store::row(&state, DIRECTORY, &Row::node(id)).unwrap().unwrap());
    assert_eq!(instances, ["new", "old"]);
}
