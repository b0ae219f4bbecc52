//! Errors of messages to a member, in the kinds that openraft tells apart.

use openraft::errors::{NetworkError, RPCError, Unreachable};

use crate::peer::Sent;
use crate::raft::types::TypeConfig;

pub(super) type RpcError = RPCError<TypeConfig>;

/// The member cannot be reached or refuses this node. openraft waits before it tries again.
pub(super) fn unreachable(error: impl std::fmt::Display) -> RpcError {
    RPCError::Unreachable(Unreachable::from_string(error))
}

/// A message was interrupted. openraft tries again at once.
pub(super) fn interrupted(error: impl std::fmt::Display) -> RpcError {
    RPCError::Network(NetworkError::from_string(error))
}

/// Checks the result of an HTTP request: the member must be there and accept it.
pub(super) fn check_accepted(response: Sent) -> Result<reqwest::Response, RpcError> {
    match response {
        Ok(response) if response.status().is_success() => Ok(response),
        Ok(response) => Err(unreachable(format!("the peer returned {}", response.status()))),
        Err(error) => Err(unreachable(with_causes(&*error))),
    }
}

/// Formats an error with its causes: reqwest's "error sending request" alone explains nothing.
fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}
