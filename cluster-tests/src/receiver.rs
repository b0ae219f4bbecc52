//! An HTTP server that records the requests of jobs.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// A request that has arrived.
#[derive(Clone, Debug)]
pub struct Received {
    /// Its path and query.
    pub path: String,
    pub headers: HeaderMap,
    pub body: String,
    /// The number of earlier requests with the same path and body.
    pub repeats: usize,
    /// The time of its arrival.
    pub at: Instant,
}

impl Received {
    /// A header; empty if it is missing.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }
}

/// Chooses the status of a response. With `None`, the request waits for [`Receiver::release`], and then gets 200.
type Rule = fn(&Received) -> Option<u16>;

struct State {
    rule: Rule,
    requests: Mutex<Vec<Received>>,
    is_released: watch::Sender<bool>,
}

/// The server. A response's body is the request's `Authorization`, as some services echo it, or else its body. The header
/// `x-delay-ms` of a request delays its response.
pub struct Receiver {
    pub url: String,
    state: Arc<State>,
    task: JoinHandle<()>,
}

impl Receiver {
    /// Listens on a free port of an address of this machine.
    pub async fn start(address: &str, rule: Rule) -> Self {
        let listener = TcpListener::bind((address, 0)).await.expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let state = Arc::new(State {
            rule,
            requests: Mutex::default(),
            is_released: watch::Sender::new(false),
        });
        let own = Arc::clone(&state);
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let state = Arc::clone(&own);
                let service = service_fn(move |request| respond(Arc::clone(&state), request));
                connections
                    .spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        Receiver { url, state, task }
    }

    /// The requests whose path has a prefix, in the order of their arrival.
    pub fn requests(&self, prefix: &str) -> Vec<Received> {
        let requests = self.state.requests.lock().expect("no holder panics");
        requests.iter().filter(|request| request.path.starts_with(prefix)).cloned().collect()
    }

    /// Responds to the requests that wait, and to all later ones.
    pub fn release(&self) {
        self.state.is_released.send_replace(true);
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn respond(
    state: Arc<State>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, hyper::Error> {
    let (head, body) = request.into_parts();
    let (path, body) = (
        head.uri.to_string(),
        String::from_utf8_lossy(&body.collect().await?.to_bytes()).into_owned(),
    );
    let received = {
        let mut requests = state.requests.lock().expect("no holder panics");
        let repeats =
            requests.iter().filter(|other| other.body == body && other.path == path).count();
        let received = Received { path, headers: head.headers, body, repeats, at: Instant::now() };
        requests.push(received.clone());
        received
    };
    let status = (state.rule)(&received);
    if status.is_none() {
        drop(state.is_released.subscribe().wait_for(|is_released| *is_released).await);
    }
    if let Ok(delay) = received.header("x-delay-ms").parse() {
        tokio::time::sleep(Duration::from_millis(delay)).await;
    }
    let echo = Some(received.header("authorization"))
        .filter(|text| !text.is_empty())
        .unwrap_or(&received.body);
    Ok(Response::builder()
        .status(status.unwrap_or(200))
        .body(Full::from(echo.to_owned()))
        .expect("the status is valid"))
}
