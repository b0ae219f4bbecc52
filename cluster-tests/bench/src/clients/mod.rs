//! The clients: the same keys, values and operations for each database, in its own protocol.
//!
//! Invariants:
//! - Every answer is checked. A wrong answer is a failed call, and a measurement with a failed call is
//!   discarded.
//! - Each call writes a new random value, so a database gains nothing from compression.

pub mod coordination;
pub mod etcd_gateway;
pub mod etcd_grpc;
pub mod etcd_messages;
pub mod failover_writer;
mod input;
pub mod kvdb_http;
pub mod resp;
pub mod valkey;
pub mod valkey_queue;
pub mod viewers;
pub mod watchers;

pub use input::{
    BALANCE, HOT_BALANCE, Operation, RandomData, VALUE_BYTES, account, key, sized_key,
};
