//! Doubtful operations: those that let a script report success although it has probably done the wrong thing.
//!
//! After `kvdb.strict()` they are errors. Otherwise they keep their results, and log a warning. Most are decided at once, by
//! [`Host::warn_or_fail`](super::host::Host::warn_or_fail). This file has those that only the end of the call can decide.
//!
//! In a strict bucket every call is strict, and the operations of [`Host::advise`](super::host::Host::advise) are errors too.
//! Programs rely on both sets, so a further error needs a new [rule set](kvdb_core::kv::policy::STRICT_RULES).

use bytes::Bytes;
use kvdb_core::error::{Error, Result};
use kvdb_core::kv::ScriptName;
use kvdb_core::kv::limits::INDEX_LIMIT_DEFAULT;
use mlua::Value;

use super::call::Handoff;
use super::log::{Log, WARNING_PREFIX};
use super::value::unwrapped;

/// Begins the log line about a list that was cut although its script set no limit, and never looked at `more`.
pub const LIST_WARNING: &str = "warning: `kvdb.list` stopped at its default limit of 10000 keys";
/// Maximum cut lists that a call remembers.
const CUT_LISTS_MAX: usize = 64;

/// The mode of a call, and its open doubts.
#[derive(Default)]
pub(super) struct Warnings {
    pub(super) is_strict: bool,
    pub(super) is_strict_bucket: bool,
    pub(super) advised: u32,
    /// The finding about a result of the script that nobody receives.
    dropped_result: Option<String>,
    open: Vec<Warning>,
}

struct Warning {
    /// Of a cut list: its `more` or `cursor`. A script that reads this knows of the rest.
    continuation: Option<Bytes>,
    message: String,
    is_error: bool,
}

impl Warnings {
    pub(super) fn begin(is_strict_bucket: bool) -> Self {
        Warnings { is_strict: is_strict_bucket, is_strict_bucket, ..Warnings::default() }
    }

    /// Notes that a default limit has cut a list. `field` is `more` or `cursor`.
    pub(super) fn note_cut_list(&mut self, field: &str, continuation: Bytes, place: &str) {
        let message = match field {
            "more" => format!(
                "{} in {place}: continue after `more`, or pass `limit` if you want only the first keys",
                LIST_WARNING.trim_start_matches("warning: ")
            ),
            _ => format!(
                "`index:list` stopped at its default limit of {INDEX_LIMIT_DEFAULT} records in {place}: continue with `cursor`, or pass `limit` if you want only the first records"
            ),
        };
        self.open.truncate(CUT_LISTS_MAX - 1);
        self.open.push(Warning {
            continuation: Some(continuation),
            message,
            is_error: self.is_strict,
        });
    }

    pub(super) fn note_continued(&mut self, continuation: &[u8]) {
        self.open.retain(|doubt| doubt.continuation.as_deref() != Some(continuation));
    }

    /// Looks at the value that the script has returned. In Redis, `{err = …}` is an error response.
    pub(super) fn note_returned(&mut self, script: &ScriptName, (value, second): &(Value, Value)) {
        let error =
            value.as_table().and_then(|table| unwrapped(table).ok()?.raw_get::<Value>("err").ok());
        if error.is_some_and(|error| error.is_string()) {
            let message = format!(
                "script `{script}` returns `{{err = …}}`, but a returned value is ignored: call `kvdb.abort(409, text)`"
            );
            self.open.push(Warning { continuation: None, message, is_error: self.is_strict });
        } else if !(value.is_nil() && second.is_nil()) {
            self.dropped_result = Some(format!(
                "script `{script}` returns a value, which is dropped: call `kvdb.respond(200, value)` to send it, or `kvdb.abort(409, text)` to refuse the request"
            ));
        }
    }

    /// Logs the doubts that are still open, or fails with the first that arose in strict mode.
    pub(super) fn settle(self, handoff: Option<&Handoff>, log: &mut Log) -> Result<()> {
        let counts = |doubt: &Warning| match handoff {
            // The call runs again.
            Some(Handoff::Suspend(_)) => false,
            // A warning about a list fails `kvdb test`, so a call that watches gets none.
            Some(Handoff::Watch(_)) => doubt.is_error,
            None => true,
        };
        for Warning { message, is_error, .. } in self.open.into_iter().filter(counts) {
            if is_error {
                return Err(Error::Script { message, traceback: None });
            }
            log.push_warning(&format!("{WARNING_PREFIX}{message}"));
        }
        match self.dropped_result {
            Some(message) if self.is_strict_bucket => {
                return Err(Error::Script { message, traceback: None });
            }
            Some(message) => log.push_advice(&format!("{WARNING_PREFIX}{message}")),
            None => {}
        }
        Ok(())
    }
}
