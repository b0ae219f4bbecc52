//! The reasons why a call of the client fails.

use crate::api::Applied;
use crate::tls;

/// The reasons why a call fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The request cannot be expressed over HTTP, or the URL of the server is not valid.
    #[error("{0}")]
    Invalid(String),
    /// No connection, or no answer to a read: nothing was done.
    #[error("cannot reach {url}: {cause}")]
    Unreachable {
        /// The server.
        url: String,
        /// The system's error.
        cause: String,
        /// The kind of the cause, if it is TLS.
        tls: Option<tls::Fault>,
    },
    /// The connection broke, or no answer came: a write may have happened.
    #[error("no answer from {url}: {cause}")]
    Broken {
        /// The server.
        url: String,
        /// The system's error.
        cause: String,
    },
    /// The server answered with an error.
    #[error("{message}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// Name of an [`ErrorCode`](crate::api::ErrorCode); empty if the server named none.
        code: String,
        /// The server's message.
        message: String,
        /// Says if the call took effect.
        applied: Applied,
    },
    /// This version does not understand the answer.
    #[error("unreadable response from {url}: {cause}")]
    Malformed {
        /// The server.
        url: String,
        /// A description of what is wrong with the answer.
        cause: String,
    },
}

/// The result of a call.
pub type Result<T> = std::result::Result<T, ClientError>;
