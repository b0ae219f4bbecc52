//! Reads the server-sent events of a watch.

use std::time::Duration;

use bytes::Bytes;
use memchr::memmem;

use super::error::{ClientError, Result};
use super::transport::describe;
use crate::transport::Transport;

/// Maximum time without a byte. The server sends something every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Maximum size of an event: a value of the largest size that a node can be set to, with JSON's escapes.
const EVENT_BYTES_MAX: usize = 64 << 20;

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// `at`, `set`, `delete`, `expire`, `commit` or `end`.
    pub name: String,
    /// The revision, on events from which a watch can be resumed.
    pub id: Option<u64>,
    /// A JSON object.
    pub data: String,
}

/// One connection of a watch.
pub struct Watch {
    response: reqwest::Response,
    text: Vec<u8>,
    transport: Transport,
}

impl Watch {
    /// Reads the body of a response as events.
    #[must_use]
    pub fn new(response: reqwest::Response, transport: &Transport) -> Self {
        Watch { response, transport: transport.clone(), text: Vec::new() }
    }

    /// Returns the next event; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Event>> {
        // A piece may bring a part of an event: what was searched once is not searched again.
        let mut searched = 0;
        loop {
            let rest = self.text.get(searched..).unwrap_or_default();
            if let Some(end) = memmem::find(rest, b"\n\n") {
                let event = parse_event(self.text.get(..searched + end).unwrap_or_default());
                self.text.drain(..searched + end + 2);
                return Ok(Some(event));
            }
            if self.text.len() > EVENT_BYTES_MAX {
                return Err(self.broken("an event without end"));
            }
            searched = self.text.len().saturating_sub(1);
            match self.next_piece().await? {
                Some(piece) => self.text.extend_from_slice(&piece),
                None => return Ok(None),
            }
        }
    }

    async fn next_piece(&mut self) -> Result<Option<Bytes>> {
        let url = self.response.url().to_string();
        let piece = tokio::select! {
            biased;
            piece = self.response.chunk() => Some(piece),
            _ = tokio::time::timeout(SILENCE_MAX, self.transport.until_silent(&url)) => None,
        };
        piece
            .ok_or_else(|| self.broken("it is silent"))?
            .map_err(|error| self.broken(&describe(&error)))
    }

    fn broken(&self, cause: &str) -> ClientError {
        let url = self.response.url().origin().ascii_serialization();
        ClientError::Unreachable { url, cause: cause.to_owned(), tls: None, from_proxy: false }
    }
}

fn parse_event(text: &[u8]) -> Event {
    let mut event = Event { name: String::new(), id: None, data: String::new() };
    for line in String::from_utf8_lossy(text).lines() {
        match line.split_once(": ") {
            Some(("event", name)) => name.clone_into(&mut event.name),
            Some(("id", id)) => event.id = id.parse().ok(),
            Some(("data", data)) => data.clone_into(&mut event.data),
            _ => {}
        }
    }
    event
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_has_a_name_an_id_and_data() {
        let event = parse_event(b"event: commit\nid: 8\ndata: {\"a\":\": \"}");
        let expected =
            Event { name: "commit".to_owned(), id: Some(8), data: "{\"a\":\": \"}".to_owned() };
        assert_eq!(event, expected);
    }
}
