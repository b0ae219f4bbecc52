//! Encodes the frames of a live query: as server-sent events, or as JSON messages for a WebSocket.

use std::borrow::Cow;

use bytes::Bytes;
use kvdb_engine::api::{ErrorBody, ErrorCode};
use kvdb_engine::clock::random_bytes;
use serde::Serialize;

use crate::features::live::{Encoding, Ending};
use crate::http::response::failure::describe_error;

/// Begins an event stream with the delay of a reconnection. It varies, so that the clients of a node that stops do not all
/// reach the next at once.
pub(super) fn retry() -> Bytes {
    format!("retry: {}\n", 500 + u16::from_le_bytes(random_bytes()) % 1500).into()
}

#[derive(Default, Serialize)]
struct Message<'m> {
    #[serde(skip_serializing_if = "Option::is_none")]
    end: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Cow<'m, str>>,
}

/// Cannot fail: these types hold only strings and numbers.
fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

pub(super) fn update(encoding: Encoding, revision: u64, body: &str) -> Vec<u8> {
    match encoding {
        Encoding::Event => {
            let mut event = format!("id: {revision}\n");
            // A CR ends a line too, so one inside a body could otherwise forge a field.
            for line in body.split("\r\n").flat_map(|part| part.split(['\r', '\n'])) {
                event.extend(["data: ", line, "\n"]);
            }
            event + "\n"
        }
        Encoding::Message => {
            let (revision, body) = (Some(revision), Some(body.into()));
            to_json(&Message { revision, body, ..Message::default() })
        }
    }
    .into()
}

pub(super) fn heartbeat(encoding: Encoding) -> Bytes {
    Bytes::from_static(match encoding {
        Encoding::Event => b":\n\n",
        Encoding::Message => b"{}",
    })
}

pub(super) fn end(encoding: Encoding, ending: &Ending) -> Bytes {
    let message = match ending {
        Ending::Changed => Message { end: Some("changed"), ..Message::default() },
        Ending::Unavailable => Message { end: Some("unavailable"), ..Message::default() },
        Ending::Response(result) => {
            let (revision, status, body) = match &**result {
                Ok(response) => (
                    Some(response.revision),
                    response.status,
                    String::from_utf8_lossy(&response.body),
                ),
                Err(failure) => {
                    let code = ErrorCode::of(&failure.error);
                    let body = to_json(&ErrorBody { error: describe_error(&failure.error, code) });
                    (failure.revision, code.status().as_u16(), body.into())
                }
            };
            Message { end: Some("response"), revision, status: Some(status), body: Some(body) }
        }
    };
    match encoding {
        Encoding::Event => format!("event: end\ndata: {}\n\n", to_json(&message)).into(),
        Encoding::Message => to_json(&message).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_body_can_break_out_of_its_event() {
        for (body, data) in [
            ("", "data: \n"),
            (" a\n", "data:  a\ndata: \n"),
            ("a\r\n\r\nevent: end\rid: 9", "data: a\ndata: \ndata: event: end\ndata: id: 9\n"),
            ("é\u{2028}\0", "data: é\u{2028}\0\n"),
        ] {
            assert_eq!(update(Encoding::Event, 7, body), format!("id: 7\n{data}\n").as_bytes());
        }
    }
}
