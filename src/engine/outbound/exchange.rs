//! A request to an endpoint, and its outcome. bincode stores positions, so the fields must not change.

use bytes::Bytes;
use kvdb_rows::kv::ScriptName;
use serde::{Deserialize, Serialize};

use super::request::Request;

/// A request to send.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Send {
    /// The name of the endpoint.
    pub endpoint: String,
    pub request: Request,
    /// The idempotency key of every attempt.
    pub key: String,
    /// The script that gets the response, and its arguments.
    pub(crate) reply: Option<(ScriptName, Option<String>)>,
}

/// The outcome of a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Response {
    /// The status; 0 if the outcome is unknown.
    pub status: u16,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The beginning of the body.
    pub body: Bytes,
    /// True if there was more.
    pub truncated: bool,
    /// That of the request. A reply needs it to look the request up, or to send it again.
    pub idempotency_key: String,
    /// Describes any outcome but a success.
    pub error: Option<String>,
}

impl Response {
    /// The outcome of a request without a response.
    pub fn failed(error: impl Into<String>) -> Self {
        Response { error: Some(error.into()), ..Response::default() }
    }

    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(header, _)| header == name).map(|(_, value)| value.as_str())
    }

    /// Returns true for 2xx.
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }
}
