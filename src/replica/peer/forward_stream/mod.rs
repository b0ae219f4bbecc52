//! Forwards many requests to the leader over one HTTP/2 stream, in batches.
//!
//! A request of its own costs more than the write that it carries. Here the requests that are ready at the same time share
//! one frame on the wire, and so do their responses, which return in any order.
//!
//! - **Sent at most once.** If a stream breaks, requests that it has taken have an unknown outcome. The others may be retried.
//! - **Optional.** Requests travel singly until the leader has accepted a stream.
//! - **Short-lived.** A stream takes requests for one second, so a changed secret, certificate or membership applies soon.

mod message;
mod receiver;
mod sender;
#[cfg(test)]
mod tests;

pub use message::FORWARD_STREAM;
pub use receiver::serve_stream;
pub(super) use sender::ForwardStreams;
