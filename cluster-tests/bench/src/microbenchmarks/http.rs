//! Handles HTTP requests of a node in this process, without a socket: from the parsed request to the answer.
//!
//! Requests enter where those arrive that another node proxied, which costs a little more than a client's own
//! request. Only the thread of the request is counted. The work of the executor, Raft and the log, which run
//! on other threads, is counted by other microbenchmarks.

use std::hint::black_box;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvdb_node::config::{Config, CreateBuckets, Options};
use kvdb_node::member::Node;
use kvdb_replica::peer::{ForwardTarget, Forwarded};
use kvdb_rows::error::{Error, Result};
use kvdb_server::http::Service;
use tokio::runtime::Runtime;

use super::fixture;
use super::microbenchmark::Routine;

/// Maximum time for a node to become leader, also under callgrind, which makes it fifty times slower.
const READY_TIME: Duration = Duration::from_secs(60);
/// Time between two looks at the node.
const READY_LOOK: Duration = Duration::from_millis(10);
const KEY: &str = "/bench/user/000017";

/// A node with the bucket. Dropping it deletes its directory.
struct HttpLayer {
    target: ForwardTarget,
    /// Runs the calls on the calling thread, whose instructions are counted.
    calls: Runtime,
    node: Node,
    runtime: Runtime,
    _directory: tempfile::TempDir,
}

impl HttpLayer {
    fn start() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let any_port = || Some("127.0.0.1:0".to_owned());
        let options = Options {
            data: Some(directory.path().join("data")),
            listen: any_port(),
            peer_listen: any_port(),
            executor_threads: Some(1),
            // The requests come from another address.
            create_buckets: Some(CreateBuckets::Open),
            ..Options::default()
        };
        let config = Config::settle(options, Options::default())?;
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build()?;
        let node = runtime.block_on(Node::start(&config, runtime.handle().clone()))?;
        let calls = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let target = Service::new(node.clone(), &config).forward_target();
        let layer = HttpLayer { target, calls, node, runtime, _directory: directory };
        layer.wait_until_ready()?;
        layer.request(&request("POST", "/", "id=bench".into()), 201);
        layer.request(&request("PUT", KEY, fixture::value()), 200);
        for (name, source) in fixture::SCRIPTS {
            let path = format!("/bench/scripts/{name}");
            layer.request(&request("PUT", &path, Bytes::from_static(source.as_bytes())), 200);
        }
        for account in ["17", "42"] {
            let path = format!("/bench/account/{account}");
            layer.request(&request("PUT", &path, Bytes::from_static(b"1000000000")), 200);
        }
        // Moves the keys from memory into a file: the index in memory has a random layout.
        layer.runtime.block_on(layer.node.database().raft().snapshot())?;
        Ok(layer)
    }

    fn wait_until_ready(&self) -> Result<()> {
        let begun = Instant::now();
        while !self.node.is_ready() {
            if begun.elapsed() > READY_TIME {
                return Err(Error::NoLeader("the node does not get ready".to_owned()));
            }
            std::thread::sleep(READY_LOOK);
        }
        Ok(())
    }

    /// Sends a request and checks the status of the answer.
    fn request(&self, request: &Forwarded, status: u16) {
        let answer = self.calls.block_on((self.target)(request.clone()));
        let answer = answer.expect("the HTTP layer answers everything");
        assert_eq!(answer.status(), status, "{:?}", answer.body());
        black_box(answer);
    }
}

impl Drop for HttpLayer {
    fn drop(&mut self) {
        // The directory is deleted next, so an error does not matter.
        let _ = self.runtime.block_on(self.node.shutdown());
    }
}

/// Returns a request with the headers that clients usually send.
fn request(method: &str, path_and_query: &str, body: Bytes) -> Forwarded {
    let mut request = Forwarded {
        method: method.parse().expect("a method"),
        path_and_query: path_and_query.to_owned(),
        headers: Default::default(),
        body,
        remote_addr: "192.0.2.7".to_owned(),
        hops: 0,
    };
    let length = request.body.len().to_string();
    for (name, value) in [
        ("host", "localhost:7400"),
        ("user-agent", "curl/8.5.0"),
        ("accept", "*/*"),
        ("content-length", length.as_str()),
        ("content-type", "application/x-www-form-urlencoded"),
    ] {
        request.headers.insert(name, value.parse().expect("a header's value"));
    }
    request
}

fn requesting(method: &str, path_and_query: &str, body: Bytes) -> Result<Routine> {
    let (layer, request) = (HttpLayer::start()?, request(method, path_and_query, body));
    Ok(Routine::new(move || layer.request(black_box(&request), 200)))
}

pub(super) fn livez() -> Result<Routine> {
    requesting("GET", "/livez", Bytes::new())
}

pub(super) fn stale() -> Result<Routine> {
    requesting("GET", &format!("{KEY}?consistency=stale"), Bytes::new())
}

pub(super) fn get() -> Result<Routine> {
    requesting("GET", KEY, Bytes::new())
}

pub(super) fn put() -> Result<Routine> {
    requesting("PUT", KEY, fixture::value())
}

pub(super) fn script() -> Result<Routine> {
    requesting("POST", "/bench/scripts/transfer?from=17&to=42&amount=5", Bytes::new())
}

pub(super) fn lines() -> Result<Routine> {
    let value = String::from_utf8_lossy(&fixture::value()).replace('\\', "/").replace('"', "'");
    let line = |number| format!("{{\"set\":\"user/{number:06}\",\"value\":\"{value}\"}}\n");
    requesting("POST", "/bench/scripts/", (0..super::BATCH).map(line).collect::<String>().into())
}
