//! Runs the writes that wait for a lock or a job. The receiving node waits on its own state, and sends the leader only short
//! requests, so a wait outlasts a change of leader.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::response::Response;
use http::StatusCode;
use kvdb_engine::api::{ErrorCode, paths};
use kvdb_engine::features::coordination::api::Place;
use kvdb_engine::features::coordination::lock;
use kvdb_engine::features::coordination::lock::Turn;
use kvdb_engine::features::coordination::queue_keys::next_due;
use kvdb_rows::error::{Error, Failure, LeaseConflict, Result};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout_at};

use super::endpoints::ENDPOINTS;
use super::handlers::{admit, patience};
use crate::features::coordination::waiter::{Awaited, Waiter};
use crate::http::dispatch::dispatch;
use crate::http::endpoints::model::{Endpoint, Waits};
use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::encoding::Encoding;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::request::query::Query;
use crate::http::response;
use crate::http::response::Outcome;

const ATTENDED_TTL_MAX: f64 = lock::ATTENDED_TTL_MAX as f64;
/// The pause before a request that has failed, or has found nothing although this node saw something, is repeated.
const PAUSE: Duration = Duration::from_millis(10);
/// The pause doubles up to this while renewals fail.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Runs a request, and waits for as long as its parameter `wait` says.
pub(crate) async fn run(
    server: &Arc<ServerState>,
    head: &RequestHead,
    body: &mut RequestBody,
    endpoint: &'static Endpoint,
    waits: Waits,
) -> Outcome {
    let (start, wait) = (Instant::now(), patience(head)?);
    if wait.is_zero() {
        return dispatch(server, head, body, endpoint).await;
    }
    let (waiter, _permit) = admit(server, head).await?;
    let request = Waiting {
        server,
        head,
        waiter,
        name: placeholder(&head.args.name)?,
        deadline: start + wait,
    };
    // With an idempotency key, a retry may continue at the place. Otherwise nobody else knows its token.
    if waits == Waits::Grant && !head.headers.contains_key(paths::IDEMPOTENCY_KEY) {
        return request.acquire_or_release(body, endpoint).await;
    }
    let response = dispatch(server, head, body, endpoint).await?;
    match (waits, response.status()) {
        (Waits::Job, StatusCode::NO_CONTENT) => request.take(response, body, endpoint).await,
        (Waits::Turn, StatusCode::OK) => request.await_turn(Placed::of(response).await?).await,
        (Waits::Grant, StatusCode::OK) => request.keep_position(Placed::of(response).await?).await,
        _ => Ok(response),
    }
}

struct Waiting<'r> {
    server: &'r Arc<ServerState>,
    head: &'r RequestHead,
    waiter: Waiter<'r>,
    name: &'r str,
    deadline: Instant,
}

/// A response with a place in a lock's line.
struct Placed {
    place: Place,
    revision: u64,
    head: http::response::Parts,
}

impl Placed {
    async fn of(response: Response) -> Result<Self> {
        let (revision, (head, body)) = (revision_of(&response), response.into_parts());
        let place = to_bytes(body, usize::MAX)
            .await
            .ok()
            .and_then(|body| serde_json::from_slice(&body).ok());
        Ok(Placed {
            place: place
                .ok_or_else(|| Error::Unknown("the leader has sent no token".to_owned()))?,
            revision,
            head,
        })
    }

    fn respond(self) -> Outcome {
        Ok(Response::from_parts(self.head, response::json(&self.place)?.into_body()))
    }
}

impl Waiting<'_> {
    async fn take(
        &self,
        mut response: Response,
        body: &mut RequestBody,
        endpoint: &Endpoint,
    ) -> Outcome {
        while Instant::now() < self.deadline {
            let job = self.waiter.claim(self.name, revision_of(&response), |txn, claimed| {
                let due = next_due(txn, self.name, claimed)?;
                Ok(if due.is_some_and(|due| due <= txn.now()) {
                    Awaited::Ready(())
                } else {
                    Awaited::Pending(due)
                })
            });
            let Ok(found) = timeout_at(self.deadline, job).await else { break };
            let _claim = found?;
            response = dispatch(self.server, self.head, body, endpoint).await?;
            if response.status() != StatusCode::NO_CONTENT {
                break;
            }
            sleep(PAUSE).await;
        }
        Ok(response)
    }

    /// Waits until the place holds the lock or is lost, or until the deadline. Also returns the revision at which it saw that.
    async fn turn_by(&self, deadline: Instant, placed: &Placed) -> Result<(Turn, u64)> {
        let turn = self.waiter.until(placed.revision, |txn| {
            Ok(match lock::turn(txn, self.name, placed.place.token)? {
                Turn::Waiting => Awaited::Pending(None),
                turn => Awaited::Ready((turn, txn.read_revision())),
            })
        });
        timeout_at(deadline, turn).await.unwrap_or(Ok((Turn::Waiting, placed.revision)))
    }

    async fn await_turn(&self, mut placed: Placed) -> Outcome {
        // The write is applied, so a failure to wait is not the request's. The client's next renewal meets its cause.
        placed.place.held = placed.place.held
            || matches!(
                self.turn_by(self.deadline, &placed).await,
                Ok((Turn::Held | Turn::Fresh, _))
            );
        placed.respond()
    }

    /// Takes a place, and releases it unless the request ends with a response.
    async fn acquire_or_release(
        &self,
        body: &mut RequestBody,
        endpoint: &'static Endpoint,
    ) -> Outcome {
        let mut request = Joining {
            server: Arc::clone(self.server),
            head: self.head.clone(),
            body: std::mem::replace(body, no_body(self.server, self.head)),
        };
        // A task outlives a client that disconnects during the write, so it learns the token that must be released.
        let task = tokio::spawn(async move { (request.join(endpoint).await, request) });
        let (joined, request) =
            task.await.map_err(|error| Error::Internal(format!("a lock's request: {error}")))?;
        *body = request.body;
        if request.head.passed_on.get().is_some() {
            _ = self.head.passed_on.set(());
        }
        let (placed, mut abandoned) = match joined? {
            ControlFlow::Continue(place) => place,
            ControlFlow::Break(response) => return Ok(response),
        };
        let outcome = self.keep_position(placed).await;
        abandoned.0.take_if(|_| outcome.is_ok());
        outcome
    }

    /// Renews a place until it holds the lock.
    async fn keep_position(&self, mut placed: Placed) -> Outcome {
        let ttl = self.head.query.text("ttl").and_then(|text| text.parse().ok());
        let ttl = ttl.unwrap_or(ATTENDED_TTL_MAX).min(ATTENDED_TTL_MAX);
        let (interval, token) =
            (Duration::try_from_secs_f64(ttl / 3.0).unwrap_or(PAUSE), placed.place.token);
        // A replayed response may be older than its lease.
        let mut is_current = !placed.head.headers.contains_key(response::REPLAYED);
        let (mut renewed, mut pause) = (Instant::now(), Duration::ZERO);
        while !(is_current && placed.place.held) {
            let is_over = Instant::now() >= self.deadline;
            if is_current && is_over {
                // If this fails, the place expires.
                _ = send(self.server, self.head, "release", token).await;
                let remedy = "try again, with a new Idempotency-Key if you have sent one";
                return Err(Error::Lease(
                    LeaseConflict::LockHeld,
                    format!("the lock is still held: {remedy}"),
                )
                .into());
            }
            let has_failed = is_over && !pause.is_zero();
            let database = self.server.node.database();
            let is_unavailable = self.server.node.is_stopping()
                || database.is_cut_off()
                || database.unserved(self.head.bucket()?).is_some();
            if has_failed || is_unavailable {
                let remedy = "this node cannot wait for the lock: repeat the request at another, with the same Idempotency-Key";
                return Err(Error::Unknown(remedy.to_owned()).into());
            }
            if is_current {
                match self.turn_by(self.deadline.min(renewed + interval), &placed).await {
                    // The release has restarted the TTL.
                    Ok((Turn::Fresh, revision)) => {
                        placed.place.held = true;
                        response::set_revision(&mut placed.head.headers, revision);
                        break;
                    }
                    Ok(_) => {}
                    Err(_) => sleep(PAUSE).await,
                }
            }
            renewed = Instant::now();
            let outcome = send(self.server, self.head, "renew", token).await;
            match outcome
                .as_ref()
                .map_or_else(|failure| ErrorCode::of(&failure.error).status(), Response::status)
            {
                StatusCode::OK => {
                    (placed, is_current, pause) =
                        (Placed::of(outcome?).await?, true, Duration::ZERO)
                }
                StatusCode::SERVICE_UNAVAILABLE => {
                    (is_current, pause) = (false, (pause * 2).clamp(PAUSE, PAUSE_MAX));
                    sleep(pause).await;
                }
                _ => return outcome,
            }
        }
        placed.respond()
    }
}

/// An `acquire` that owns its parts, so that a task can run it.
struct Joining {
    server: Arc<ServerState>,
    head: RequestHead,
    body: RequestBody,
}

impl Joining {
    /// Takes a place, and guards it. Breaks with a response that has none.
    async fn join(
        &mut self,
        endpoint: &Endpoint,
    ) -> std::result::Result<ControlFlow<Response, (Placed, Abandoned)>, Failure> {
        let Joining { server, head, body } = self;
        let write = dispatch(server, head, body, endpoint);
        let response = match &head.trace {
            Some(trace) => trace.clone().follow(write).await?,
            None => write.await?,
        };
        if response.status() != StatusCode::OK {
            return Ok(ControlFlow::Break(response));
        }
        let placed = Placed::of(response).await?;
        let abandoned = Abandoned(Some((Arc::clone(server), head.clone(), placed.place.token)));
        Ok(ControlFlow::Continue((placed, abandoned)))
    }
}

/// Releases a place when its request ends without a response, so that it does not block the line until it expires.
struct Abandoned(Option<(Arc<ServerState>, RequestHead, u64)>);

impl Drop for Abandoned {
    fn drop(&mut self) {
        if let Some(((server, head, token), runtime)) =
            self.0.take().zip(Handle::try_current().ok())
        {
            runtime.spawn(async move { _ = send(&server, &head, "release", token).await });
        }
    }
}

/// Sends another request for the same lock, with the client's credential.
async fn send(server: &Arc<ServerState>, head: &RequestHead, action: &str, token: u64) -> Outcome {
    let mut head = head.clone();
    let kept = head
        .query
        .pairs()
        .filter(|(name, _)| *name == "format" || paths::CREDENTIALS.contains(name));
    let query = kept.fold(format!("token={token}"), |query, (name, value)| {
        format!("{query}&{name}={}", paths::encode(value))
    });
    (head.query, head.raw_query) = (Query::parse(query.as_bytes()), Some(query));
    head.path = format!("{}{action}", head.path.trim_end_matches(|c| c != '/'));
    head.headers.remove(paths::IDEMPOTENCY_KEY);
    head.headers.remove(paths::IDEMPOTENCY_TTL);
    let path = format!("/locks/{{name}}/{action}");
    let endpoint = ENDPOINTS.iter().find(|endpoint| endpoint.path.ends_with(&path));
    let endpoint =
        endpoint.ok_or_else(|| Error::Internal(format!("no endpoint ends in {path}")))?;
    dispatch(server, &head, &mut no_body(server, &head), endpoint).await
}

fn no_body(server: &ServerState, head: &RequestHead) -> RequestBody {
    RequestBody::new(head, Body::empty(), Encoding::Plain, Arc::clone(&server.admission))
}

fn revision_of(response: &Response) -> u64 {
    response
        .headers()
        .get(paths::REVISION)
        .and_then(|revision| revision.to_str().ok()?.parse().ok())
        .unwrap_or(0)
}
