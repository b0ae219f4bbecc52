//! Server-sent events.

use std::time::Duration;

use crate::tls;

/// Maximum wait for a response or an event.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The text of one event or comment, with the empty line that ends it.
#[derive(Debug)]
pub struct Event(pub String);

impl Event {
    /// The first value of a field, such as `event` or `id`.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.values(name).next()
    }

    /// The lines of its data.
    pub fn data(&self) -> String {
        self.values("data").collect::<Vec<_>>().join("\n")
    }

    fn values<'e>(&'e self, name: &str) -> impl Iterator<Item = &'e str> {
        let values =
            self.0.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix(':'));
        values.map(|value| value.strip_prefix(' ').unwrap_or(value))
    }
}

/// Received bytes, from which it takes the complete events.
#[derive(Default)]
pub struct Parser(pub Vec<u8>);

impl Iterator for Parser {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        let end = memchr::memmem::find(&self.0, b"\n\n")?;
        let rest = self.0.split_off(end + 2);
        let bytes = std::mem::replace(&mut self.0, rest);
        Some(Event(String::from_utf8_lossy(&bytes).into_owned()))
    }
}

/// An open stream.
pub struct Stream {
    /// The response, with the part of its body that has not been read.
    pub response: reqwest::Response,
    parser: Parser,
}

impl Stream {
    /// Sends a GET.
    ///
    /// # Panics
    /// If it fails.
    pub async fn open(url: String, headers: &[(&str, &str)]) -> Self {
        let client =
            reqwest::Client::builder().no_proxy().tls_backend_preconfigured(tls::config(None));
        let request = client.build().expect("a client can always be built").get(url);
        let request = headers.iter().fold(request, |own, (name, value)| own.header(*name, *value));
        let response =
            tokio::time::timeout(TIMEOUT, request.send()).await.expect("a response comes");
        let response = response.and_then(reqwest::Response::error_for_status);
        Stream { response: response.expect("the stream opens"), parser: Parser::default() }
    }

    /// Waits for the next event that has data. Returns `None` at the end of the stream.
    ///
    /// # Panics
    /// If the stream breaks, or no event comes in time.
    pub async fn next(&mut self) -> Option<Event> {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        loop {
            if let Some(event) = self.parser.find(|event| event.field("data").is_some()) {
                return Some(event);
            }
            let chunk = tokio::time::timeout_at(deadline, self.response.chunk()).await;
            self.parser.0.extend(chunk.expect("an event comes").expect("the stream is intact")?);
        }
    }
}
