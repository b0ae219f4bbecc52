//! The reasons why a call of the client fails.

use crate::codes::{Applied, ErrorCode};
use crate::reason::ErrorReason;
use crate::tls;

/// The code of a redirect that would leave TLS.
pub(crate) const REDIRECT: &str = "redirect";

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
        /// True if a proxy or another server has responded instead of a node.
        from_proxy: bool,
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
        /// Name of an [`ErrorCode`]; empty if the server named none.
        code: String,
        /// Tells apart errors with the same code.
        reason: Option<ErrorReason>,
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

impl ClientError {
    /// An error as a node would have sent it.
    pub(crate) fn refused(code: ErrorCode, message: &str) -> Self {
        ClientError::Refused {
            status: code.status().as_u16(),
            code: code.as_str().to_owned(),
            reason: None,
            message: message.to_owned(),
            applied: code.applied(),
        }
    }

    /// A conflict with the reason of this name, as a node would have sent it.
    pub(crate) fn conflict(name: &str, message: &str) -> Self {
        let mut error = Self::refused(ErrorCode::Conflict, message);
        if let ClientError::Refused { reason, .. } = &mut error {
            *reason = ErrorReason::parse(name);
        }
        error
    }

    /// The server's error code, if this version knows it.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        let ClientError::Refused { code, .. } = self else { return None };
        ErrorCode::ALL.iter().copied().find(|known| known.as_str() == code)
    }

    /// The reason beside the code, if there is one that this version knows.
    #[must_use]
    pub fn reason(&self) -> Option<ErrorReason> {
        if let ClientError::Refused { reason, .. } = self { *reason } else { None }
    }

    /// Returns true if the request did nothing, and may succeed in a moment.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self, ClientError::Unreachable { .. })
            || self.code().is_some_and(ErrorCode::is_retryable)
    }

    /// Returns true for an untrusted certificate or a redirect out of TLS. Another node may avoid it, but waiting does not.
    pub(crate) fn is_insecure(&self) -> bool {
        matches!(self, ClientError::Unreachable { tls: Some(tls::Fault::UnknownCa), .. })
            || matches!(self, ClientError::Refused { code, .. } if code == REDIRECT)
    }

    /// Returns true if a call is worth retrying. A proxy may serve its own page in an outage, and a restart voids a ticket.
    pub(crate) fn is_transient(&self) -> bool {
        (self.is_retryable() && !self.is_insecure())
            || self.reason() == Some(ErrorReason::TicketInvalid)
            || matches!(
                self,
                ClientError::Malformed { .. } | ClientError::Refused { status: 408, .. }
            )
    }

    /// Returns true if the error may pass, as in an outage. The request may have been applied.
    pub(crate) fn is_temporary(&self) -> bool {
        self.is_transient()
            || self.applied() == Some(Applied::Unknown)
            || matches!(self, ClientError::Refused { status: 429 | 502..=504, .. })
    }

    /// Returns true if an unattended call waits for the error to pass. That includes a full disk and a failing node.
    pub(crate) fn is_outage(&self) -> bool {
        self.is_temporary() || matches!(self, ClientError::Refused { status: 500.., .. })
    }

    /// Says if the request took effect; `None` if the response is not that of a KVdb node.
    #[must_use]
    pub fn applied(&self) -> Option<Applied> {
        match self {
            ClientError::Invalid(_) | ClientError::Unreachable { .. } => Some(Applied::No),
            ClientError::Broken { .. } => Some(Applied::Unknown),
            ClientError::Refused { code, applied, .. } if code.is_empty() || code == REDIRECT => {
                Some(*applied)
            }
            ClientError::Refused { .. } | ClientError::Malformed { .. } => {
                self.code().map(ErrorCode::applied)
            }
        }
    }

    /// For a request that changes nothing: replaces an unknown outcome with an error that invites a retry.
    #[doc(hidden)]
    #[must_use]
    pub fn without_effect(self) -> Self {
        match self {
            ClientError::Broken { url, cause } => {
                ClientError::Unreachable { url, cause, tls: None, from_proxy: false }
            }
            ClientError::Refused { .. } if self.applied() == Some(Applied::Unknown) => {
                ClientError::Refused {
                    status: 503,
                    code: ErrorCode::NoLeader.as_str().to_owned(),
                    reason: None,
                    message: "the leader did not respond".to_owned(),
                    applied: Applied::No,
                }
            }
            other => other,
        }
    }

    /// Returns true if the node has no such route, as opposed to a missing resource.
    #[must_use]
    pub fn is_unknown_route(&self) -> bool {
        self.reason() == Some(ErrorReason::UnknownRoute)
    }
}

/// The result of a call.
pub type Result<T> = std::result::Result<T, ClientError>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_without_an_effect_has_no_unknown_outcome() {
        let (code, applied) = (String::new(), Applied::Unknown);
        let refused = ClientError::Refused {
            status: 504,
            code,
            reason: None,
            message: String::new(),
            applied,
        };
        for error in [refused, ClientError::Broken { url: String::new(), cause: String::new() }] {
            assert!(!error.is_retryable());
            let error = error.without_effect();
            assert!(error.is_retryable() && error.applied() == Some(Applied::No), "{error:?}");
        }
    }
}
