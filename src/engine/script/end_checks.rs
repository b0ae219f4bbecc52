//! Mistakes that only the end of a call can show: a list that was cut unnoticed, and a refusal that was only returned.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::ScriptName;
use mlua::Value;

use super::value::unwrapped;
use crate::values::limits::{INDEX_LIMIT_DEFAULT, LIST_LIMIT_DEFAULT};

/// Maximum cut lists that a call remembers.
const CUT_LISTS_MAX: usize = 64;

/// The findings of a call so far.
#[derive(Default)]
pub(super) struct EndChecks {
    /// The `more` or `cursor` of each cut list that the script has not read, with the error.
    cut_lists: Vec<(Bytes, String)>,
    /// The place of a list whose prefix was nil.
    nil_prefix: Option<String>,
    returned: Option<String>,
}

impl EndChecks {
    /// Notes that a default limit has cut a list. `field` is `more` or `cursor`.
    pub(super) fn note_cut_list(&mut self, field: &str, continuation: Bytes, place: &str) {
        let (function, limit, items) = match field {
            "more" => ("kvdb.list", LIST_LIMIT_DEFAULT, "keys"),
            _ => ("index:list", INDEX_LIMIT_DEFAULT, "records"),
        };
        let message = format!(
            "`{function}` stopped at its default limit of {limit} {items} in {place}: continue with `{field}`, or pass `limit`"
        );
        self.cut_lists.truncate(CUT_LISTS_MAX - 1);
        self.cut_lists.push((continuation, message));
    }

    pub(super) fn note_continued(&mut self, continuation: &[u8]) {
        self.cut_lists.retain(|(cut, _)| cut != continuation);
    }

    pub(super) fn note_nil_prefix(&mut self, place: String) {
        self.nil_prefix = Some(place);
    }

    /// Looks at the results of the script. In Redis, `{err = …}` is an error response.
    pub(super) fn note_returned(&mut self, script: &ScriptName, (value, second): &(Value, Value)) {
        let error =
            value.as_table().and_then(|table| unwrapped(table).ok()?.raw_get::<Value>("err").ok());
        if error.is_some_and(|error| error.is_string()) || is_refusal(value, second) {
            self.returned = Some(format!(
                "script `{script}` returns an error, but its results go to nobody: call `kvdb.abort(409, text)`"
            ));
        }
    }

    /// Fails with the first finding, and forgets them all.
    #[inline]
    pub(super) fn finish(&mut self, has_written: bool) -> Result<()> {
        let is_clean =
            self.cut_lists.is_empty() && self.nil_prefix.is_none() && self.returned.is_none();
        if is_clean { Ok(()) } else { std::mem::take(self).first_finding(has_written) }
    }

    #[cold]
    fn first_finding(self, has_written: bool) -> Result<()> {
        let nil_prefix = self.nil_prefix.filter(|_| has_written).map(|place| {
            format!("{place}: the prefix of `kvdb.list` is nil, and the call writes: pass \"\" if you mean all keys")
        });
        let cut_list = self.cut_lists.into_iter().map(|(_, message)| message).next();
        match cut_list.or(nil_prefix).or(self.returned) {
            Some(message) => Err(Error::Script { message, traceback: None }),
            None => Ok(()),
        }
    }
}

/// Returns true for Lua's way to return an error: nil or false, and a message.
pub(crate) fn is_refusal(value: &Value, second: &Value) -> bool {
    matches!(value, Value::Nil | Value::Boolean(false)) && second.is_string()
}
