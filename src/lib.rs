//! The program `kvdb`: its command line, and the load generator of `kvdb bench`.
//!
//! The server is in the crates beside this file, which `docs/internals/architecture.md` lists. This crate is not optimized in
//! development builds, so it starts a node only through [`kvdb_http::start`].

pub mod bench;

pub mod cli;
