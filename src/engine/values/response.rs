//! The answer to a call. It has an HTTP status and headers although the engine knows no HTTP, because it is
//! stored as it was sent: a call that is repeated under its idempotency key gets the same answer, from any
//! later leader.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use serde::{Deserialize, Serialize};

/// The header with the number of writes that a script was refused, although it answered as if all went well.
pub const REFUSED_WRITES: &str = "x-kvdb-refused-writes";
/// The header that describes an effect which the caller may not expect.
pub const WARNING: &str = "x-kvdb-warning";

/// The answer to a call. The executor releases it once the call's command is applied.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// Headers beyond those of every answer; names are in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
    /// The bucket's revision that the answer describes.
    pub revision: u64,
    /// The version of the key that was written or read.
    pub version: Option<u64>,
    /// The writes are kept although the status is 400 or above, because the script called `kvdb.commit()`.
    pub committed: bool,
    /// The error status that a script has asked for after its output. It is not sent, but the writes are discarded. Such an
    /// answer is never recorded.
    #[serde(skip)]
    pub late_error: Option<u16>,
    /// This answer was recorded by an earlier call with the same idempotency key.
    #[serde(skip)]
    pub idempotency_replayed: bool,
}

impl Response {
    /// Returns true if the call took effect. A call that did not may be sent again under the same idempotency
    /// key.
    pub fn is_completed(&self) -> bool {
        self.asked_status() < 400 || self.committed
    }

    /// The status that the script meant, even if it came too late to be sent.
    pub fn asked_status(&self) -> u16 {
        self.late_error.unwrap_or(self.status)
    }

    /// A response with status 200 and a JSON body.
    pub fn json(value: &impl Serialize) -> Result<Self> {
        let body = serde_json::to_vec(value).map_err(|e| Error::Internal(format!("JSON: {e}")))?;
        let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
        Ok(Response { headers, ..Response::text(body) })
    }

    /// An answer with status 200 and a text body.
    pub fn text(body: impl Into<Bytes>) -> Self {
        Response { status: 200, body: body.into(), ..Response::default() }
    }
}
