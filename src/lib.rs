//! The program `kvdb`: its command line.
//!
//! The server is in the crates beside this file, which `docs/internals/architecture.md` lists. This crate is not optimized in
//! development builds, so it starts a node only through [`kvdb_server::start`].

pub mod cli;
