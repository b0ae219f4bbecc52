//! A client that follows one query, and now and then reconnects at a random node.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::model::{Kind, Query, Response};
use super::{Shared, lock};
use crate::sse::{Event, Parser};
use crate::tls;
use crate::wait::holds;

/// Maximum time without a message. A node sends a heartbeat after 10 s, so none that arrives was sent over 5 s ago.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Maximum time for the head of a response: behind a partition, nobody responds.
const CONNECT: Duration = Duration::from_secs(3);
/// Pause before the next connection.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of events until it disconnects.
const EVENTS_MAX: usize = 40;

/// The state of a viewer.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    /// The last response, of any connection.
    pub(super) last: Option<Response>,
    /// The URL of the node, while a stream is open that has had an event.
    pub(super) open_at: Option<String>,
    /// The arrival of the last heartbeat.
    pub(super) heartbeat: Option<Instant>,
}

pub(super) struct Viewer {
    pub(super) query: Query,
    pub(super) view: Mutex<View>,
}

/// A message of a stream.
#[derive(Debug, PartialEq, Eq)]
enum Message {
    Event(Response),
    Heartbeat,
    /// The end, with its response if that can be judged.
    End(Option<Response>),
}

pub(super) fn client() -> Result<reqwest::Client, String> {
    let client = reqwest::Client::builder().no_proxy().tls_backend_preconfigured(tls::config(None));
    client.read_timeout(SILENCE_MAX).build().map_err(|error| error.to_string())
}

impl Viewer {
    /// Runs until it is aborted, or finds a violation.
    pub(super) async fn run(self: Arc<Self>, client: reqwest::Client, shared: Arc<Shared>) {
        loop {
            let url = shared.any_url();
            let followed = self.follow(&client, &shared, &url).await;
            lock(&self.view).open_at = None;
            if let Err(what) = followed {
                return shared.report(format!("{:?} at {url}: {what}", self.query));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Follows one connection. A failed connection is no error.
    async fn follow(
        &self,
        client: &reqwest::Client,
        shared: &Shared,
        url: &str,
    ) -> Result<(), String> {
        let mut request = client.get(format!("{url}{}", self.query.path()));
        for (name, value) in self.query.headers() {
            request = request.header(name, value);
        }
        let acknowledged = shared.acknowledged.load(Ordering::Relaxed);
        let request = request.header("accept", "text/event-stream").send();
        let Ok(Ok(mut stream)) = tokio::time::timeout(CONNECT, request).await else {
            return Ok(());
        };
        let accept = |response: Response, is_open: bool| {
            holds(response.revision >= acknowledged, || {
                format!("{response:?}, although {acknowledged} was acknowledged before the request")
            })?;
            lock(&shared.responses).push((self.query, response.clone()));
            lock(&self.view).accept(response, is_open.then(|| url.to_owned()))
        };
        if stream.status() != 200 {
            let revision = stream.headers().get("x-kvdb-revision");
            let revision = revision.and_then(|value| value.to_str().ok()?.parse().ok());
            let status = stream.status().as_u16();
            let Ok(body) = stream.text().await else { return Ok(()) };
            let response = classify(self.query, status, revision, &body)?;
            return response.map_or(Ok(()), |response| accept(response, false));
        }
        let (mut parser, mut left) = (Parser::default(), fastrand::usize(1..=EVENTS_MAX));
        while left > 0
            && let Ok(Some(piece)) = stream.chunk().await
        {
            parser.0.extend_from_slice(&piece);
            for event in &mut parser {
                match parse(self.query, &event).map_err(|why| format!("{why}: {event:?}"))? {
                    Message::Event(response) => {
                        accept(response, true)?;
                        left = left.saturating_sub(1);
                    }
                    Message::Heartbeat => lock(&self.view).heartbeat = Some(Instant::now()),
                    Message::End(last) => return last.map_or(Ok(()), |last| accept(last, false)),
                }
            }
        }
        Ok(())
    }
}

impl View {
    fn accept(&mut self, response: Response, open_at: Option<String>) -> Result<(), String> {
        if let Some(last) = &self.last {
            let is_repeated = self.open_at.is_some() && response.body == last.body;
            holds(response.revision >= last.revision && !is_repeated, || {
                format!("{response:?} follows {last:?}")
            })?;
        }
        (self.last, self.open_at) = (Some(response), open_at);
        Ok(())
    }
}

/// Returns the response to judge, or `None` for a failure that faults or load can cause.
pub(super) fn classify(
    query: Query,
    status: u16,
    revision: Option<u64>,
    body: &str,
) -> Result<Option<Response>, String> {
    match (status, revision) {
        (200, Some(revision)) => Ok(Some(Response { revision, body: Some(body.to_owned()) })),
        (401, Some(revision)) => Ok(Some(Response { revision, body: None })),
        (500.., _) if !body.contains("script_error") => Ok(None),
        // A new node serves the data API at the app's host until it has replicated the binding.
        (404, None) if matches!(query.kind, Kind::User(_)) => Ok(None),
        _ => Err(format!("status {status} at revision {revision:?}: {body}")),
    }
}

fn parse(query: Query, event: &Event) -> Result<Message, String> {
    let data = event.data();
    match (event.field("event"), event.field("id")) {
        (None, None) if event.0 == ":\n\n" => Ok(Message::Heartbeat),
        (None, Some(id)) => {
            let revision = id.parse().map_err(|_| "the ID is no revision")?;
            Ok(Message::Event(Response { revision, body: Some(data) }))
        }
        (Some("end"), None) => {
            let end: Value = serde_json::from_str(&data).map_err(|error| error.to_string())?;
            let number = |name| end.get(name).and_then(Value::as_u64);
            let string = |name| end.get(name).and_then(Value::as_str).unwrap_or_default();
            match (string("end"), number("status").and_then(|status| status.try_into().ok())) {
                ("unavailable", None) => Ok(Message::End(None)),
                ("response", Some(status @ (401 | 500..))) => {
                    classify(query, status, number("revision"), string("body")).map(Message::End)
                }
                _ => Err("an end without a cause".to_owned()),
            }
        }
        _ => Err("an unknown message".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(revision: u64, body: &str) -> Response {
        Response { revision, body: Some(body.to_owned()) }
    }

    #[test]
    fn only_the_ends_that_the_workload_can_cause_are_accepted() {
        let parse = |text: &str| {
            parse(Query { lane: 0, kind: Kind::Slow, is_route: true }, &Event(text.to_owned()))
        };
        let end = |fields: &str| parse(&format!("event: end\ndata: {{\"end\":{fields}}}\n\n"));
        let first = parse("retry: 1000\nid: 7\ndata: 1\ndata: end\n\n");
        assert_eq!(first, Ok(Message::Event(event(7, "1\nend"))));
        assert_eq!(parse(":\n\n"), Ok(Message::Heartbeat));
        assert_eq!(end(r#""unavailable""#), Ok(Message::End(None)));
        let logout = Some(Response { revision: 8, body: None });
        assert_eq!(end(r#""response","status":401,"revision":8"#), Ok(Message::End(logout)));
        for wrong in [
            r#""changed""#,
            r#""response","status":404"#,
            r#""response","status":500,"body":"script_error""#,
        ] {
            assert!(end(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn revisions_never_decrease_and_a_stream_never_repeats_a_body() {
        let (url, last) = (Some(String::new()), Some(event(7, "a")));
        let accepts = |open_at: &Option<String>, next| {
            let mut view = View { last: last.clone(), open_at: open_at.clone(), heartbeat: None };
            view.accept(next, url.clone()).is_ok()
        };
        assert!(accepts(&url, event(8, "b")) && accepts(&None, event(7, "a")));
        assert!(!accepts(&url, event(8, "a")) && !accepts(&None, event(6, "b")));
    }
}
