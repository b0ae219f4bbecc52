//! The answer that a script builds: status, headers and body.
//!
//! A script can change status and headers until it prints something, as if its answer were sent while it
//! runs. In fact nothing is sent before the writes of the call are committed.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};

use super::call::Handoff;
use crate::values::response::Response;

/// Maximum size of all headers as they are sent, in bytes. A follower that forwards the answer accepts twice
/// that, and KVdb adds headers of its own.
const HEADERS_BYTES_MAX: usize = 8 << 10;

/// The header that says when to ask again. It is about the refusal, so `kvdb.abort` keeps it.
const RETRY_AFTER: &str = "retry-after";

const SET_COOKIE: &str = "set-cookie";

/// A script that ended before its last line.
enum Ending {
    /// By `kvdb.exit`, or a function that ends like it.
    Exit,
    /// By `kvdb.abort`, with an answer of its own.
    Abort { status: u16, message: Bytes },
    /// By the router, so that the client repeats the request at this location.
    Repeat(String),
}

/// The answer so far.
#[derive(Default)]
pub(crate) struct ResponseBuilder {
    status: Option<u16>,
    /// The last error status that the script has asked for after output.
    late_error: Option<u16>,
    headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
    pub(super) commit: bool,
    ending: Option<Ending>,
    pub(super) handoff: Option<Handoff>,
}

impl ResponseBuilder {
    /// Returns true if the script ended before its last line.
    pub(super) fn has_ended(&self) -> bool {
        self.ending.is_some()
    }

    /// Ends the script with the answer so far.
    pub(crate) fn exit(&mut self) {
        self.ending = Some(Ending::Exit);
    }

    /// Ends the script, and leaves work to the node.
    pub(crate) fn hand_off(&mut self, handoff: Handoff) {
        self.handoff = Some(handoff);
        self.exit();
    }

    /// Replaces the output with JSON, or with nothing.
    pub(crate) fn set_json(&mut self, status: u16, json: Option<Vec<u8>>) -> Result<()> {
        self.body.clear();
        self.set_status(status);
        // A script's own type of JSON stays, such as `application/problem+json`. A page's type would let JSON run as HTML.
        let declared = self.header("content-type").filter(|media| is_json(media));
        let media = json.as_ref().map(|_| declared.unwrap_or("application/json").to_owned());
        self.set_header("content-type", media)?;
        self.body = json.unwrap_or_default();
        Ok(())
    }

    /// Adds a `Set-Cookie`, even if something was printed. It replaces an earlier one for the same name.
    pub(super) fn set_cookie(&mut self, cookie: String) -> Result<()> {
        let name = cookie.split('=').next();
        self.headers
            .retain(|(header, other)| header != SET_COOKIE || other.split('=').next() != name);
        self.headers.push((SET_COOKIE.to_owned(), cookie));
        self.check_size()
    }

    /// Ends the script with another answer. Its writes are discarded.
    pub(super) fn abort(&mut self, status: u16, message: Bytes) {
        self.ending = Some(Ending::Abort { status, message });
    }

    /// Ends the script with a 308. Its writes are discarded, because the repeated request makes them again.
    pub(crate) fn redirect_without_commit(&mut self, location: String) {
        self.ending = Some(Ending::Repeat(location));
    }

    /// Keeps the writes whatever the status is.
    pub(super) fn commit(&mut self) {
        self.commit = true;
    }

    pub(crate) fn status(&self) -> u16 {
        self.status.unwrap_or(200)
    }

    /// Sets the status, unless something was printed. An error discards the writes even then.
    pub(super) fn set_status(&mut self, status: u16) {
        if self.body.is_empty() {
            self.status = Some(status);
        } else if status >= 400 {
            self.late_error = Some(status);
        }
    }

    /// Sets or removes a header, unless something was printed. Fails if all headers together are too large.
    pub(crate) fn set_header(&mut self, name: &str, value: Option<String>) -> Result<()> {
        if self.body.is_empty() {
            self.headers.retain(|(other, _)| other != name);
            self.headers.extend(value.map(|value| (name.to_owned(), value)));
        }
        self.check_size()
    }

    fn check_size(&self) -> Result<()> {
        // A line is `NAME: VALUE` and two characters for its end.
        let line = |(name, value): &(String, String)| name.len() + value.len() + 4;
        if self.headers.iter().map(line).sum::<usize>() > HEADERS_BYTES_MAX {
            let max = HEADERS_BYTES_MAX as u64;
            return Err(Error::TooLarge { limit: "headers of a script", max });
        }
        Ok(())
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn header_count(&self) -> usize {
        self.headers.len()
    }

    /// Returns the finished answer, and true if the writes of the script are kept.
    pub(super) fn finish(mut self) -> (Response, bool) {
        if let Some(Ending::Repeat(location)) = self.ending {
            let headers = vec![("location".to_owned(), location)];
            return (Response { status: 308, headers, ..Response::default() }, false);
        }
        if let Some(Ending::Abort { status, message }) = self.ending {
            let mut headers = vec![content_type()];
            headers.extend(self.headers.into_iter().filter(|(name, _)| name == RETRY_AFTER));
            return (Response { status, headers, body: message, ..Response::default() }, false);
        }
        let status = self.status();
        if self.header("content-type").is_none() {
            self.headers.push(content_type());
        }
        let late_error = self.late_error.filter(|_| status < 400 && !self.commit);
        let keep = (status < 400 && late_error.is_none()) || self.commit;
        let (headers, body) = (self.headers, self.body.into());
        let committed = self.commit && status >= 400;
        (Response { status, headers, body, committed, late_error, ..Response::default() }, keep)
    }
}

fn is_json(media: &str) -> bool {
    media.split(';').next().unwrap_or_default().trim_end().to_ascii_lowercase().ends_with("json")
}

fn content_type() -> (String, String) {
    ("content-type".to_owned(), "text/plain".to_owned())
}
