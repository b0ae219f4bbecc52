//! Decides which ends of a script count as its failure, if no caller is there to judge that.

use kvdb_rows::error::{Error, Result};

use crate::values::response::Response;

/// Maximum bytes of a script's output that its failure quotes.
const OUTPUT_QUOTED_MAX: usize = 200;

/// Returns true if an error is the node's. Such an error does not count against an unattended script.
pub fn is_node_failure(error: &Error) -> bool {
    matches!(error, Error::Overloaded(_) | Error::Io(_) | Error::Corrupt { .. })
}

/// Fails unless a script that has no caller has completed.
pub(crate) fn check_status(response: &Response) -> Result<()> {
    if response.is_completed() {
        return Ok(());
    }
    let output =
        String::from_utf8_lossy(response.body.get(..OUTPUT_QUOTED_MAX).unwrap_or(&response.body));
    Err(Error::Script {
        message: format!("the script ended with status {} {}", response.asked_status(), output)
            .trim_end()
            .to_owned(),
        traceback: None,
    })
}
