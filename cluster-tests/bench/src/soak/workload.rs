//! The clients of the soak test: sessions with a TTL, idempotent increments, and a queue.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};

use kvdb::cli::bench::generator::http::{Request, RequestGenerator, Response};

use crate::clients::RandomData;

/// The bucket with sessions and the counter.
pub(super) const SESSIONS: &str = "sessions";
pub(super) const QUEUE: &str = "queue";
pub(super) const APPEND: &str = r#"
local err, number = kvdb.incr("appended")
assert(not err, err)
assert(not kvdb.set(string.format("job:%012d", number), kvdb.req.body))
"#;
/// Fails unless the first job is the one after the last that was taken.
pub(super) const TAKE: &str = r#"
local err, number = kvdb.incr("taken")
assert(not err, err)
local first = kvdb.list("job:", {limit = 1})[1]
assert(first == string.format("job:%012d", number), first)
assert(not kvdb.delete(first))
"#;
const VALUE_BYTES: usize = 100;

/// A client. It repeats five requests: two sessions, an increment, and a job that it appends and one that it takes.
pub(super) struct Requests<'c> {
    pub(super) random: RandomData,
    /// Lifetime of sessions and idempotency records, in seconds.
    pub(super) ttl: u64,
    pub(super) step: usize,
    /// The acknowledged increments of all clients.
    pub(super) increments: &'c AtomicU64,
}

impl RequestGenerator for Requests<'_> {
    fn next_request(&mut self, _serial: u64, request: &mut Request) {
        self.step = (self.step + 1) % 5;
        let (id, ttl) = (self.random.uuid(), self.ttl);
        let (method, path, body) = match self.step {
            1 => ("POST", format!("/{QUEUE}/scripts/append"), self.random.value_of(VALUE_BYTES)),
            2 => ("POST", format!("/{QUEUE}/scripts/take"), ""),
            3 => {
                let _ = write!(
                    request.headers,
                    "idempotency-key: {id}\r\nx-kvdb-idempotency-ttl: {ttl}\r\n"
                );
                ("PATCH", format!("/{SESSIONS}/count"), "+1")
            }
            _ => ("PUT", format!("/{SESSIONS}/{id}?ttl={ttl}"), self.random.value_of(VALUE_BYTES)),
        };
        (request.method, request.path) = (method, path);
        request.body.extend_from_slice(body.as_bytes());
    }

    fn check_response(&mut self, answer: &Response<'_>) -> Result<(), String> {
        answer.expect(200)?;
        if answer.header("idempotency-replayed").is_some() {
            return Err("a new idempotency key was replayed".to_owned());
        }
        self.increments.fetch_add(u64::from(self.step == 3), Ordering::Relaxed);
        Ok(())
    }
}
