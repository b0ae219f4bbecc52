//! A small HTTP/1.1 client that uses less processor time than the server it measures.
//!
//! A request is one write from a reused buffer, and an answer is read into another. Of the answer's head,
//! only the status and the length of the body are parsed.
//!
//! Nothing is sent twice except after a redirect, which means that the first node did nothing. After a
//! redirect, later requests go directly to the new node: a client makes calls of one kind, so it has to find
//! the leader only once. They carry the client's own headers, credentials included. After a failure the
//! client returns to the nodes that it was given, and tries the next of them.

mod client;
mod connection;
mod message;
mod stream;
#[cfg(test)]
mod tests;

pub use client::{HttpClient, RequestGenerator};
pub use connection::Connection;
pub use message::{Request, Response};
pub use stream::{LineClient, LineGenerator};
