//! The server: a node with its HTTP interface and the tasks of its features.
//!
//! [`start`] assembles them. [`http`] is the path of a request, and [`features`] lists the features.

pub mod features;
pub mod http;
pub mod start;
