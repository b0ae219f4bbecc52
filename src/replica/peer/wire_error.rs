//! An error on its way to another node.

use kvdb_rows::error::{Error, IS_A_COPY, Missing};
use serde::{Deserialize, Serialize};

/// An error as one node sends it to another: errors on which the caller acts keep their kind, the others
/// become text.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WireError {
    NotLeader(Option<u64>),
    NoLeader(String),
    Unauthorized(String),
    Forbidden(String),
    NoBucket(String),
    Conflict(String),
    Overloaded(String),
    Other(String),
}

impl From<Error> for WireError {
    fn from(error: Error) -> Self {
        match error {
            Error::NotLeader { leader } => WireError::NotLeader(leader),
            Error::NoLeader(text) => WireError::NoLeader(text),
            Error::Unauthorized(text) => WireError::Unauthorized(text),
            Error::CopiedNode(_) => WireError::Conflict(error.to_string()),
            Error::Forbidden(text) | Error::RoleMissing(text) => WireError::Forbidden(text),
            Error::NotFound { what: Missing::Bucket, name } => WireError::NoBucket(name),
            Error::Conflict(text) => WireError::Conflict(text),
            Error::Overloaded(text) => WireError::Overloaded(text),
            other => WireError::Other(other.to_string()),
        }
    }
}

impl From<WireError> for Error {
    fn from(error: WireError) -> Self {
        match error {
            WireError::NotLeader(leader) => Error::NotLeader { leader },
            WireError::NoLeader(text) | WireError::Other(text) => Error::NoLeader(text),
            WireError::Unauthorized(text) => Error::Unauthorized(text),
            WireError::Forbidden(text) => Error::Forbidden(text),
            WireError::NoBucket(name) => Error::not_found(Missing::Bucket, name),
            // The previous release could not decode another variant.
            WireError::Conflict(text) => match text.strip_suffix(IS_A_COPY) {
                Some(member) => Error::CopiedNode(member.to_owned()),
                None => Error::Conflict(text),
            },
            WireError::Overloaded(text) => Error::Overloaded(text),
        }
    }
}
