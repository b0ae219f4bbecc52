//! The error codes, paths and header names that the server and the Rust client share.
//!
//! They have their own crate so that `kvdb-engine` needs no HTTP client. Programs use them through `kvdb-client`.

#![warn(missing_docs)]

pub mod codes;
pub mod paths;
pub mod reason;
