//! `POST /BUCKET/scripts/`: a pipelined batch, with a line of JSON for each call.
//!
//! ```text
//! {"run":"buy","params":{"n":2}}     {"status":200,"applied":"yes","revision":8,"body":"sold 2, 3 left"}
//! {"incr":"apples","by":-1}          {"status":200,"applied":"yes","revision":9,"results":[{"value":2,"version":9}]}
//! ```
//!
//! Each line is one transaction with its own outcome. Lines run in order, and their responses are sent in that order. But
//! no call waits for the response to the one before, so they are replicated together.
//!
//! A task ([`Batch`]) hands lines to the executor and writes responses. It stops reading while too many calls have no
//! response, and stops running them while the client does not read. So TCP slows down a client that is too fast.
//!
//! If the responses end before the lines do, the last one says why.

mod line;
mod reader;
pub(crate) mod relay;
mod response;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_engine::api::paths::IDEMPOTENCY_KEY;
use kvdb_engine::eval::CallResult;
use kvdb_node::executor::{self, ResponseQueue};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::BucketName;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};

use self::line::Parser;
use self::reader::{IDLE_TIMEOUT, Line, Reader, TICK, idle, stopping};
use self::response::{Kind, Output, streamed};
use crate::http::frontend::state::ServerState;
use crate::http::metrics;
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::response::Outcome;

/// Maximum calls that have no response yet, as far as whole chunks of the body allow.
const CALLS_MAX: usize = 1024;
/// Maximum bytes of such calls.
const CALLS_BYTES_MAX: usize = 4 << 20;
/// Maximum bytes of responses that wait for the client. Many clients read nothing until they have sent everything.
const OUTPUT_BYTES_MAX: usize = 8 << 20;

/// Fails if the head asks for anything that holds for one call only.
pub(crate) fn check(head: &RequestHead) -> Result<()> {
    if head.headers.contains_key(IDEMPOTENCY_KEY) {
        let text = "a batch cannot share an Idempotency-Key: give each line its `idempotency_key`";
        return Err(Error::invalid(text));
    }
    Ok(())
}

/// Runs a batch on this node, which leads. The response begins before its calls have run.
pub(crate) async fn run(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let bucket = head.bucket()?;
    server.node.database().check_bucket(bucket).await?;
    let parser = Parser::new(server, head, bucket)?;
    let reader = Reader::open(server, head, body).await?;
    let (client, response) = streamed();
    let batch = Batch {
        server: Arc::clone(server),
        bucket: bucket.clone(),
        is_relayed: reader.is_resumable && head.origin.hops > 0,
        reader,
        parser,
        results: ResponseQueue::default(),
        pending: VecDeque::new(),
        pending_bytes: 0,
        output: Output::default(),
        last_outcome: Instant::now(),
        last_call: Instant::now(),
    };
    tokio::spawn(batch.run(client));
    Ok(response)
}

/// A line without a response.
enum Pending {
    /// The executor has it. Its text is kept, to submit it again.
    Call(Kind, Bytes),
    Rejected(Error),
}

/// One running batch.
struct Batch {
    server: Arc<ServerState>,
    bucket: BucketName,
    /// True if a follower gets the whole response at once. It ends when it is large, and the follower resumes there.
    is_relayed: bool,
    reader: Reader,
    parser: Parser,
    results: ResponseQueue,
    pending: VecDeque<Pending>,
    pending_bytes: usize,
    output: Output,
    last_outcome: Instant,
    last_call: Instant,
}

impl Batch {
    /// Reads calls and writes responses until both have ended, or the client has gone.
    async fn run(mut self, client: mpsc::Sender<Bytes>) {
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !(self.reader.is_at_end && self.pending.is_empty() && self.output.len() == 0) {
            let has_room = self.output.len() < OUTPUT_BYTES_MAX;
            // While the node's memory for bodies is used up, a batch goes on one chunk at a time.
            let is_admitted = (self.pending.is_empty() && self.output.len() == 0)
                || self.server.admission.check_body_bytes(Some(&self.bucket)).is_ok();
            let reads = !self.reader.is_at_end
                && self.pending.len() < CALLS_MAX
                && self.pending_bytes < CALLS_BYTES_MAX
                && has_room
                && is_admitted;
            tokio::select! {
                biased;
                slot = client.reserve(), if self.output.len() > 0 => {
                    let Ok(slot) = slot else { return };
                    slot.send(self.output.pop());
                }
                () = self.results.ready(), if has_room => self.write_results().await,
                lines = self.reader.next(), if reads => {
                    self.last_call = Instant::now();
                    metrics::count_streamed_calls(lines.iter().flatten().count());
                    self.submit(lines).await;
                }
                () = client.closed() => return,
                _ = tick.tick() => self.check_time().await,
            }
            if !has_room {
                // The wait was for the client, not for an outcome.
                self.last_outcome = Instant::now();
            }
        }
    }

    async fn submit(&mut self, lines: Vec<Line>) {
        if self.pending.is_empty() {
            self.last_outcome = Instant::now();
        }
        let mut calls = Vec::with_capacity(lines.len());
        for line in lines {
            let pending = line.and_then(|text| {
                let (kind, call) = self.parser.parse(&text)?;
                calls.push(call);
                self.pending_bytes += text.len();
                Ok(Pending::Call(kind, text))
            });
            self.pending.push_back(pending.unwrap_or_else(Pending::Rejected));
        }
        if !calls.is_empty() {
            let database = self.server.node.database();
            database.execute_in_order(&self.bucket, calls, &self.results).await;
        }
        self.write_rejected();
    }

    async fn write_results(&mut self) {
        let mut ready = Vec::new();
        self.results.take_ready(&mut ready);
        if !ready.is_empty() {
            self.last_outcome = Instant::now();
        }
        for result in ready {
            match (executor::is_rejection(&result), self.results.was_full()) {
                (false, _) => self.write(&result),
                (true, false) => return self.end_with(&result),
                (true, true) if self.is_relayed => {
                    let full = Error::Overloaded("the response is full: resume here".to_owned());
                    return self.end_with(&Err(full.into()));
                }
                (true, true) => return self.submit_again().await,
            }
            self.write_rejected();
        }
    }

    /// Submits the calls that the executor refused for the size of earlier responses. None of them has run.
    async fn submit_again(&mut self) {
        (self.results, self.pending_bytes) = (ResponseQueue::default(), 0);
        let lines = self.pending.drain(..).map(|pending| match pending {
            Pending::Call(_, text) => Ok(text),
            Pending::Rejected(error) => Err(error),
        });
        let lines = lines.collect();
        self.submit(lines).await;
    }

    /// Writes the response to the first pending call.
    fn write(&mut self, result: &CallResult) {
        let Some(Pending::Call(kind, text)) = self.pending.pop_front() else { return };
        self.pending_bytes -= text.len();
        if !self.is_relayed {
            self.results.release(result);
        }
        if let Err(failure) = result {
            self.server.node.stop_if_corrupt(&failure.error);
        }
        self.output.push(&self.server.admission, &self.bucket, kind, result);
    }

    /// Writes the responses to rejected lines, up to the next call.
    fn write_rejected(&mut self) {
        while let Some(Pending::Rejected(error)) = self.pending.front() {
            let result = Err(error.clone().into());
            self.output.push(&self.server.admission, &self.bucket, Kind::Operations, &result);
            self.pending.pop_front();
        }
    }

    /// Writes the last response. Calls that have not begun never run.
    fn end_with(&mut self, result: &CallResult) {
        self.write(result);
        self.reader.is_at_end = true;
        self.pending.clear();
        self.results = ResponseQueue::default();
    }

    async fn check_time(&mut self) {
        let error =
            if !self.pending.is_empty() && self.last_outcome.elapsed() > executor::OUTCOME_TIME {
                return self.end_with(&Err(Error::Unknown(executor::no_outcome()).into()));
            } else if self.reader.is_at_end {
                return;
            } else if self.server.node.is_stopping() {
                stopping()
            } else if self.pending.is_empty()
                && self.output.len() == 0
                && self.last_call.elapsed() > IDLE_TIMEOUT
            {
                idle()
            } else {
                return;
            };
        let last = self.reader.end(error);
        self.submit(vec![last]).await;
    }
}
