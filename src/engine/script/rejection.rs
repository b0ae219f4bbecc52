//! Errors that keep their own status if a script does not catch them. A taken name or a missing permission is no failure of
//! the script.

use kvdb_rows::error::Error;

use crate::secrets::mask::Secrets;

/// The last rejection of each kind that a run has met.
#[derive(Default)]
pub(crate) struct Rejections {
    /// An error that a function or a built-in module has raised.
    pub(crate) raised: Option<Error>,
    /// A write that an index has rejected.
    pub(crate) by_index: Option<Error>,
}

/// The rejection that has ended a run.
pub(super) enum Rejection {
    Raised(Error),
    ByIndex(Error),
}

impl Rejection {
    /// Removes secrets from the message, and keeps the status.
    pub(super) fn masked(mut self, secrets: &Secrets) -> Self {
        let (Rejection::Raised(error) | Rejection::ByIndex(error)) = &mut self;
        match error {
            Error::Invalid(text)
            | Error::Forbidden(text)
            | Error::PreconditionFailed(text)
            | Error::Conflict(text)
            | Error::IndexRejected { why: text, .. } => secrets.mask_text(text),
            _ => {}
        }
        self
    }
}

impl Rejections {
    /// Finds the rejection that has caused a Lua error. Only the text can tell, because a script gets each error as a string,
    /// and may raise that again, as `assert` does.
    pub(super) fn cause_of(self, message: &str) -> Option<Rejection> {
        let is_cause = |rejection: &Error| message.contains(&rejection.to_string());
        let raised = self.raised.filter(is_cause).map(Rejection::Raised);
        raised.or_else(|| self.by_index.filter(is_cause).map(Rejection::ByIndex))
    }
}

/// Gives a rejection the message of the Lua error that it has caused, which names the line.
pub(super) fn with_message(rejection: Error, message: String) -> Error {
    match rejection {
        Error::Invalid(_) => Error::Invalid(message),
        Error::Forbidden(_) => Error::Forbidden(message),
        Error::PreconditionFailed(_) => Error::PreconditionFailed(message),
        Error::Lease(reason, _) => Error::Lease(reason, message),
        Error::Conflict(_) => Error::Conflict(message),
        other => other,
    }
}
