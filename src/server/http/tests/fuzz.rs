//! Sends generated requests: methods, paths and headers that the edge knows, with odd values, and then damaged.
//!
//! Every request must get an answer soon, and none may be an internal error. If the answer says that the request was
//! not applied, every bucket must be as it was.

mod raw;
mod request;

use std::borrow::Cow;
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kvdb_engine::api::BucketDigest;
use kvdb_rows::testing::fuzz;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{TestCaseError, TestCaseResult};
use tokio::runtime::{Builder, Runtime};

use self::request::{GeneratedRequest, Names};
use super::*;

/// Maximum time for an answer.
const ANSWER_TIME: Duration = Duration::from_secs(5);
/// Cases after which the buckets are replaced, so that the keys of earlier cases do not pile up.
const CASES_PER_GENERATION: usize = 50;
/// Texts in the body of an internal error.
const OUR_FAULTS: [&str; 2] = ["this node failed", "on this node: ask another"];

static PANICS: AtomicUsize = AtomicUsize::new(0);

/// Counts the panics of all threads but those of tests: a test fails by its own panic.
fn count_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let thread = std::thread::current();
            if !thread.name().unwrap_or_default().contains("tests::") {
                PANICS.fetch_add(1, Ordering::Relaxed);
            }
            before(panic);
        }));
    });
}

/// A node with two buckets: one open to all, and one with every kind of key.
struct Subject {
    edge: HttpLayer,
    names: Names,
    cases: usize,
    generation: usize,
}

impl Subject {
    async fn start() -> Self {
        count_panics();
        let options = Options {
            admin_key: Some("the-admin's".parse().unwrap()),
            script_time_ms: Some(200),
            script_memory_bytes: Some(8 << 20),
            ..Options::default()
        };
        let edge = HttpLayer::start(options).await;
        let mut subject = Subject { edge, names: Names::default(), cases: 0, generation: 0 };
        subject.recreate().await;
        subject
    }

    /// Replaces the buckets now and then, and also if a case has deleted one or changed its keys.
    async fn recreate_if_needed(&mut self) {
        self.cases += 1;
        let Names { open, keyed, .. } = &self.names;
        let line = format!("GET /{keyed}?policy");
        let owner = self.edge.send(&line, &[("authorization", "Bearer s")], "").await;
        let free = self.edge.request(&format!("GET /{open}?policy")).await;
        let lost = owner.status != 200 || free.status == 404;
        if lost || self.cases.is_multiple_of(CASES_PER_GENERATION) {
            self.recreate().await;
        }
    }

    async fn recreate(&mut self) {
        let Names { open, keyed, .. } = &self.names;
        if self.generation > 0 {
            self.edge.request(&format!("DELETE /{open}/")).await;
            let line = format!("DELETE /{keyed}/");
            self.edge.send(&line, &[("authorization", "Bearer s")], "").await;
        }
        self.generation += 1;
        let (open, keyed) = (format!("o{}", self.generation), format!("k{}", self.generation));
        self.edge.bucket(&format!("id={open}")).await;
        self.edge
            .bucket(&format!(
                "id={keyed}&secret_key=s&write_key=w&read_key=r&signing_key=g&max_keys=40&max_bytes=300000"
            ))
            .await;
        let owner = [("authorization", "Bearer s"), FORM];
        let permissions = "prefix=a&permissions=read,write,enumerate,execute:s";
        let minted = self.edge.send(&format!("POST /{keyed}/tokens/"), &owner, permissions).await;
        assert_eq!(minted.status, 200, "{}", minted.body);
        let token = minted.body.trim_start_matches("access_token=").to_owned();
        for (bucket, headers) in [(&open, &[][..]), (&keyed, &owner[..1])] {
            let scripts =
                request::SCRIPTS.map(|(name, source)| (format!("scripts/{name}"), source));
            let keys = [("k", "v"), ("n", "7"), ("a%2F%ff", "x")];
            let keys = keys.map(|(key, value)| (key.to_owned(), value));
            for (name, body) in scripts.into_iter().chain(keys) {
                let put = self.edge.send(&format!("PUT /{bucket}/{name}"), headers, body).await;
                assert_eq!(put.status, 200, "{name}: {}", put.body);
            }
        }
        self.names = Names { open, keyed, token };
    }

    fn buckets(&self) -> Vec<BucketDigest> {
        self.edge.node.database().digest().unwrap().buckets
    }

    /// Sends a request and checks its answer. Does nothing if it cannot be built as a request.
    async fn send(&self, ask: &GeneratedRequest) -> TestCaseResult {
        let Some(request) = ask.request(&self.names) else { return Ok(()) };
        let method = request.method().clone();
        let script = request.uri().path().contains("scripts");
        let before = self.buckets();
        let origin = Origin { remote_addr: "192.0.2.7".into(), hops: 0, connection: None };
        let response = self.edge.service.clone().respond(request, origin);
        let Ok(response) = tokio::time::timeout(ANSWER_TIME, response).await else {
            return Err(TestCaseError::fail("no answer in time"));
        };
        let (parts, body) = response.into_parts();
        let header = |name: &str| {
            parts.headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()))
        };
        let status = parts.status.as_u16();
        // The body of a watch does not end.
        let stream =
            header("content-type").is_some_and(|media| media.starts_with("text/event-stream"));
        let body = if stream && !script { Ok(Ok(Bytes::new())) } else { whole(body).await };
        let Ok(Ok(body)) = body else {
            return Err(TestCaseError::fail(format!("{status}, and its body: {body:?}")));
        };
        check_status(status, script, &String::from_utf8_lossy(&body))?;
        let is_many_calls =
            status == 200 && header("content-type").is_some_and(|media| media.contains("jsonl"));
        let applied = match header("x-kvdb-applied") {
            // The head is sent before the calls run. The lines say it.
            Some(_) if is_many_calls => Some(applied_by_lines(&body)),
            one => one,
        };
        let mutates = ["PUT", "POST", "PATCH", "DELETE"].contains(&method.as_str());
        prop_assert!(!mutates || applied.is_some(), "{status} without X-Kvdb-Applied");
        prop_assert!(
            applied.as_deref() != Some("unknown"),
            "the node knows whether it was applied"
        );
        if applied.as_deref() != Some("yes") {
            prop_assert_eq!(before, self.buckets(), "{} {}: {:?}", method, status, applied);
        }
        prop_assert_eq!(PANICS.load(Ordering::Relaxed), 0, "something panicked");
        prop_assert!(self.edge.node.is_ready());
        Ok(())
    }
}

/// The outcome of many calls by their answers: `yes` if any of them was applied.
fn applied_by_lines(body: &[u8]) -> Cow<'static, str> {
    let says = |outcome: &str| {
        let field = format!(r#""applied":"{outcome}""#);
        body.split(|byte| *byte == b'\n')
            .any(|line| memchr::memmem::find(line, field.as_bytes()).is_some())
    };
    ["unknown", "yes"].into_iter().find(|outcome| says(outcome)).unwrap_or("no").into()
}

async fn whole(body: Body) -> Result<Result<Bytes, axum::Error>, tokio::time::error::Elapsed> {
    tokio::time::timeout(ANSWER_TIME, to_bytes(body, 64 << 20)).await
}

/// No request may cause an internal error. Scripts may fail with 500, by errors of their own.
fn check_status(status: u16, script: bool, body: &str) -> TestCaseResult {
    let ours = OUR_FAULTS.iter().any(|fault| body.contains(fault));
    let fine = match status {
        500.. => script && !ours && status == 500,
        _ => true,
    };
    prop_assert!(fine, "{status} {body}");
    Ok(())
}

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

#[test]
fn every_request_is_answered_and_none_does_harm() {
    let runtime = runtime();
    let subject = runtime.block_on(Subject::start());
    let asks = vec(request::request(), 1..12);
    let subject = tokio::sync::Mutex::new(subject);
    fuzz(40, asks, |asks| {
        runtime.block_on(async {
            let mut subject = subject.lock().await;
            subject.recreate_if_needed().await;
            for ask in &asks {
                subject.send(ask).await?;
            }
            Ok(())
        })
    });
}
