//! `POST /BUCKET/scripts/`: many calls in one request, a line of JSON for each.
//!
//! ```text
//! {"run":"buy","params":{"n":2}}     {"status":200,"applied":"yes","revision":8,"body":"sold 2, 3 left"}
//! {"incr":"apples","by":-1}          {"status":200,"applied":"yes","revision":9,"results":[{"value":2,"version":9}]}
//! ```
//!
//! Each line is a call of its own, as if it had come in a request of its own: one transaction, with its own outcome. The
//! calls run in the order of the lines, and their answers are sent in that order. But no call waits for the answer of the
//! one before, so they are replicated together. That is the point: a small call costs less than its request.
//!
//! A task ([`Stream`]) reads lines, hands them to the executor, and writes answers. It stops reading while too many calls
//! have no answer, or while the client does not take the answers. So TCP slows down a client that is too fast.
//!
//! If the answers end before the lines do, the last one says why. The calls without an answer may have run or not.

mod line;
mod relay;
mod response;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::stream;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};

use self::line::{Lines, Parser};
pub(crate) use self::relay::relay;
use self::response::{Kind, write_result};
use crate::api::Applied;
use crate::api::paths::IDEMPOTENCY_KEY;
use crate::error::{Error, Result};
use crate::executor::{self, AnswerQueue, CallResult};
use crate::http::request::body::RequestBody;
use crate::http::request::chunks::Chunks;
use crate::http::request::head::RequestHead;
use crate::http::response::{JSON_LINES, Outcome, respond, with_applied};
use crate::http::server::admission::BodyBytes;
use crate::http::server::state::ServerState;
use crate::kv::BucketName;
use crate::metrics;

/// Maximum calls of a request that have no answer yet, as far as whole pieces of its body allow.
const CALLS_MAX: usize = 1024;
/// Maximum bytes of such calls.
const CALLS_BYTES_MAX: usize = 4 << 20;
/// Maximum bytes of answers that wait for the client. Many clients read nothing until they have sent everything.
const ANSWERS_BYTES_MAX: usize = 8 << 20;
/// Answers are sent in pieces of about this size.
const PIECE_BYTES: usize = 64 << 10;
/// Maximum time without a call.
const IDLE_TIME: Duration = Duration::from_secs(600);
/// Time between two looks at these.
const TICK: Duration = Duration::from_secs(1);
/// Maximum time that the head of the answer waits for the first call, to refuse a body that has none.
const FIRST_TIME: Duration = Duration::from_secs(1);

/// Fails if the head asks for anything that holds for one call only.
pub(crate) fn check(head: &RequestHead) -> Result<()> {
    if head.headers.contains_key(IDEMPOTENCY_KEY) {
        let text =
            "many calls cannot share an Idempotency-Key: give each line its `idempotency_key`";
        return Err(Error::invalid(text));
    }
    Ok(())
}

/// Runs the calls of a request on this node, which leads. The answer begins before they have run.
pub(crate) async fn run(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let bucket = head.bucket()?;
    server.node.group_for(bucket).check_bucket(bucket).await?;
    let parser = Parser::new(server, head, bucket)?;
    let input = begin(head, body).await?;
    let (client, answers) = mpsc::channel(1);
    let stream = Stream {
        server: Arc::clone(server),
        head: head.clone(),
        bucket: bucket.clone(),
        input,
        lines: Lines::default(),
        parser,
        answers: AnswerQueue::default(),
        pending: VecDeque::new(),
        pending_bytes: BodyBytes::new(&server.admission),
        text: Vec::new(),
        is_at_end: false,
        last_outcome: Instant::now(),
        last_call: Instant::now(),
        is_first: true,
    };
    tokio::spawn(stream.run(client));
    Ok(answer_with(answers))
}

/// Returns true if the head says that the body has lines of JSON. Then a line that has none is answered as such.
fn says_lines(head: &RequestHead) -> bool {
    let media = head.headers.get(CONTENT_TYPE).map(|value| value.as_bytes()).unwrap_or_default();
    [&b"jsonl"[..], b"ndjson"].into_iter().any(|kind| memchr::memmem::find(media, kind).is_some())
}

/// Opens the body. Refuses one that does not begin with a call: it may be a script that was to be uploaded.
async fn begin(head: &RequestHead, body: &mut RequestBody) -> Result<Chunks> {
    let mut input = body.open()?;
    if says_lines(head) {
        return Ok(input);
    }
    let Ok(first) = tokio::time::timeout(FIRST_TIME, input.peek()).await else { return Ok(input) };
    if first?.is_some_and(|byte| byte == b'{') {
        return Ok(input);
    }
    body.close(input);
    Err(Error::MethodNotAllowed(
        "upload a script by PUT to its name, try one by POST …/scripts/?dry_run, or send calls as lines of JSON: \
         {\"run\":\"NAME\"}"
            .to_owned(),
    ))
}

/// A response whose body is the text that comes from this channel.
fn answer_with(answers: mpsc::Receiver<Bytes>) -> axum::response::Response {
    let pieces = stream::unfold(answers, async |mut answers| {
        answers.recv().await.map(|piece| (Ok::<_, io::Error>(piece), answers))
    });
    let mut response = respond(StatusCode::OK, JSON_LINES, Bytes::new());
    *response.body_mut() = Body::from_stream(pieces);
    // Nobody knows yet: each line says it of its call.
    with_applied(response, Applied::Unknown)
}

fn stopping() -> Error {
    Error::NoLeader("this node stops: send the rest to another".to_owned())
}

fn idle() -> Error {
    Error::invalid(format!("no call within {} s", IDLE_TIME.as_secs()))
}

/// A call without an answer.
struct Pending {
    kind: Kind,
    bytes: usize,
}

/// One request with many calls.
struct Stream {
    server: Arc<ServerState>,
    head: RequestHead,
    bucket: BucketName,
    input: Chunks,
    lines: Lines,
    parser: Parser,
    answers: AnswerQueue,
    /// The calls whose answers are still to come.
    pending: VecDeque<Pending>,
    /// Their bytes.
    pending_bytes: BodyBytes,
    /// Answers that are not sent yet.
    text: Vec<u8>,
    /// True once no more lines are read.
    is_at_end: bool,
    last_outcome: Instant,
    last_call: Instant,
    /// True until the first call was read. The rate limits have counted it with the request.
    is_first: bool,
}

impl Stream {
    /// Reads calls and writes answers until both have ended, or the client has gone.
    async fn run(mut self, client: mpsc::Sender<Bytes>) {
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !(self.is_at_end && self.pending.is_empty() && self.text.is_empty()) {
            let reads = !self.is_at_end
                && self.pending.len() < CALLS_MAX
                && self.pending_bytes.held() < CALLS_BYTES_MAX
                && self.text.len() < ANSWERS_BYTES_MAX;
            tokio::select! {
                biased;
                slot = client.reserve(), if !self.text.is_empty() => {
                    let Ok(slot) = slot else { return };
                    let rest = self.text.split_off(PIECE_BYTES.min(self.text.len()));
                    slot.send(std::mem::replace(&mut self.text, rest).into());
                }
                () = self.answers.ready() => self.write_answers(),
                piece = self.input.next(), if reads => self.take(piece).await,
                () = client.closed() => return,
                _ = tick.tick() => self.check_time(),
            }
        }
    }

    /// Runs the calls in a piece of the body.
    async fn take(&mut self, piece: Result<Option<Bytes>>) {
        let lines = match piece {
            Ok(Some(piece)) => self.lines.push(piece),
            Ok(None) => {
                self.is_at_end = true;
                self.lines.finish().map(|last| last.into_iter().collect())
            }
            // The last line may have been cut: it does not run.
            Err(error) => Err(error),
        };
        match lines {
            Ok(lines) => self.run_lines(lines).await,
            Err(error) => self.end(error),
        }
    }

    async fn run_lines(&mut self, lines: Vec<Bytes>) {
        let mut calls = Vec::with_capacity(lines.len());
        for line in lines {
            self.pending_bytes.add(line.len()).await;
            let parsed = match self.check_rate() {
                Ok(()) => self.parser.parse(&line),
                Err(error) => Err(error),
            };
            match parsed {
                Ok((kind, head)) => {
                    self.pending.push_back(Pending { kind, bytes: line.len() });
                    calls.push(head);
                }
                Err(error) => {
                    // Behind the answers to the calls before it.
                    self.execute(std::mem::take(&mut calls)).await;
                    self.refuse(line.len(), error);
                }
            }
        }
        self.execute(calls).await;
        self.last_call = Instant::now();
    }

    async fn execute(&mut self, calls: Vec<executor::Call>) {
        if calls.is_empty() {
            return;
        }
        metrics::count_streamed_calls(calls.len());
        if self.pending.len() == calls.len() {
            self.last_outcome = Instant::now();
        }
        self.server.node.group().execute_in_order(&self.bucket, calls, &self.answers).await;
    }

    /// Each line counts as a request.
    fn check_rate(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.is_first, false) {
            return Ok(());
        }
        let rate = self.server.rates.count(&self.head);
        rate.map_or(Ok(()), |rate| rate.check())
    }

    fn refuse(&mut self, bytes: usize, error: Error) {
        self.pending.push_back(Pending { kind: Kind::Operations, bytes });
        self.answers.push(Err(error.into()));
    }

    /// Reads no more lines. The error answers the first one that was not read.
    fn end(&mut self, error: Error) {
        self.is_at_end = true;
        self.refuse(0, error);
    }

    fn write_answers(&mut self) {
        let mut ready = Vec::new();
        self.answers.take_ready(&mut ready);
        if ready.is_empty() {
            return;
        }
        for answer in ready {
            if !self.write(answer) {
                return;
            }
        }
        self.last_outcome = Instant::now();
    }

    /// Writes the next answer. Returns false if it is the last one.
    fn write(&mut self, answer: CallResult) -> bool {
        let Some(Pending { kind, bytes }) = self.pending.pop_front() else { return false };
        self.pending_bytes.release(bytes);
        if let Err(failure) = &answer {
            self.server.node.stop_if_damaged(&failure.error);
        }
        let was_refused = executor::is_refusal(&answer);
        write_result(&mut self.text, kind, &self.bucket, &answer);
        if was_refused {
            // None of the calls behind it runs here.
            self.is_at_end = true;
            self.pending.clear();
        }
        !was_refused
    }

    fn check_time(&mut self) {
        if !self.pending.is_empty() && self.last_outcome.elapsed() > executor::OUTCOME_TIME {
            self.write(Err(Error::Unknown(executor::no_outcome()).into()));
            self.is_at_end = true;
            self.pending.clear();
            // Calls that have not begun never run.
            self.answers = AnswerQueue::default();
        } else if self.is_at_end {
            // The rest is on its way.
        } else if self.server.node.is_stopping() {
            self.end(stopping());
        } else if self.pending.is_empty() && self.last_call.elapsed() > IDLE_TIME {
            self.end(idle());
        }
    }
}
