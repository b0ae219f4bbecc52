//! Jobs as the API, scripts, `app.toml` and exports describe them.

use std::collections::BTreeMap;

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::ScriptName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::model::{ATTEMPTS_DEFAULT, DECLARED_PREFIX, Job, JobId, State, Work, check_name};
use super::repeat::{Repeat, check_steps};
use crate::outbound::exchange::{Response, Send};
use crate::outbound::request::{RequestSpec, decode_body, encode_body, too_large};
use crate::values::limits::{JOB_NAME_BYTES_MAX, JOB_PAYLOAD_BYTES_MAX, TTL_SECONDS_MAX};
use crate::values::trace_context::TraceContext;

/// Any JSON.
pub type Json = serde_json::Value;

const ATTEMPTS_MAX: u32 = 1000;
/// March 1973. An earlier `at` is most likely in seconds.
const AT_MIN: u64 = 100_000_000_000;
/// Maximum characters that are kept of an error.
const ERROR_CHARS_MAX: usize = 1000;

/// A job to create: `script`, or `endpoint` with `request`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct JobSpec {
    /// The private script to run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub script: Option<String>,
    /// The arguments of `script` or `reply`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub args: Option<Json>,
    /// The endpoint to send to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The request to send.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestSpec>,
    /// The private script that gets the response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reply: Option<String>,
    /// Sent with every attempt. Default: random.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// The time, in Unix milliseconds. Default: now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<u64>,
    /// Seconds from now, instead of `at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<f64>,
    /// Repeats a script after so many seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<u64>,
    /// Repeats a script by a pattern of five fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// The IANA time zone of `cron`. Default: UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// Jobs of one queue run one after another, in the order of their creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// Maximum attempts. Default: 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// The response that a reply script gets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response: Option<ResponseSpec>,
    /// The marker of the references that stand for secrets in `args`, `request` and `response`: `${NAME:FORM:MARKER}`,
    /// with the form `raw`, `url`, `json`, `json-url` or `json-json`. Each attempt replaces them with the current values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets: Option<String>,
    /// The request that creates it. The node sets it, never the caller.
    #[serde(skip)]
    pub cause: Option<TraceContext>,
    /// The route of that request, likewise.
    #[serde(skip)]
    pub route: Option<String>,
}

/// The response to a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ResponseSpec {
    /// The status; 0 if the outcome is unknown.
    pub status: u16,
    /// The headers.
    pub headers: BTreeMap<String, String>,
    /// The body, if it is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Any other body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    /// True if the body was longer.
    pub truncated: bool,
    /// That of the request.
    pub idempotency_key: String,
    /// Describes any outcome but a success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A job with its progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobInfo {
    /// Its ID.
    pub id: String,
    /// Its state.
    pub state: State,
    /// The time of its next attempt, or of the end of a claim, in Unix milliseconds.
    pub next: u64,
    /// The attempts that have begun.
    pub attempted: u32,
    /// The time of the first attempt to send.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_sent: Option<u64>,
    /// The cause of the last failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The ID of the request that created it, directly or through other jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// That request's route pattern, or the path of the script that it called.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<String>,
    /// The ID of that request's W3C trace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace_id: Option<String>,
    /// In a list, for a queued job: the ID of the first job in its queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_by: Option<String>,
    /// Its definition. A list leaves out `args`, `request` and `response`.
    pub job: JobSpec,
}

/// A repeating job, as in `app.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeclaredJob {
    /// The private script to run.
    pub script: String,
    /// Repeats it by a pattern of five fields.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// The IANA time zone of `cron`. Default: UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// Repeats it after so many seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<u64>,
    /// Maximum attempts of each occurrence. Default: 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// Its arguments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub args: Option<Json>,
}

impl DeclaredJob {
    pub(super) fn spec(&self) -> JobSpec {
        let DeclaredJob { script, cron, timezone, every, attempts, args } = self.clone();
        JobSpec {
            script: Some(script),
            cron,
            timezone,
            every,
            attempts,
            args,
            ..JobSpec::default()
        }
    }

    /// Checks what does not depend on the bucket.
    pub fn check(&self, name: &str) -> Result<()> {
        JobId::parse(&format!("{DECLARED_PREFIX}{name}"))?;
        if self.cron.is_none() && self.every.is_none() {
            return Err(Error::invalid("it needs `cron` or `every`"));
        }
        self.spec().build((AT_MIN, AT_MIN), "").map(drop)
    }

    /// Fails for a schedule that runs, but not as it seems to.
    pub fn check_meaning(&self) -> Result<()> {
        self.cron.as_deref().map_or(Ok(()), check_steps)
    }
}

impl JobSpec {
    /// Validates it. `now` is the transaction's time and the leader's clock, and `key` is the default idempotency key.
    pub(super) fn build(&self, (now, clock): (u64, u64), key: &str) -> Result<Job> {
        let repeat = self.repeat()?;
        let start = match (self.at, self.delay) {
            (None, None) => clock,
            (Some(at), None) if at >= AT_MIN => at,
            (None, Some(delay)) if delay >= 0.0 => {
                now.saturating_add((delay * 1000.0).ceil() as u64)
            }
            (Some(_), None) => {
                return Err(Error::invalid(
                    "`at` is in milliseconds since 1970, as `kvdb.now()` returns them",
                ));
            }
            (None, Some(_)) => return Err(Error::invalid("`delay` cannot be negative")),
            (Some(_), Some(_)) => {
                return Err(Error::invalid("a job has only one of `at` and `delay`"));
            }
        };
        if start > now + TTL_SECONDS_MAX * 1000 {
            return Err(Error::invalid(
                "a job is due within ten years: `at` is in milliseconds, and `delay` in seconds",
            ));
        }
        let due = match &repeat {
            // An occurrence at `at` itself counts.
            Some(cron @ Repeat::Cron(..)) => cron.next(0, start - u64::from(self.at.is_some()))?,
            _ => start,
        };
        let attempts_max = self.attempts.unwrap_or(ATTEMPTS_DEFAULT);
        if !(1..=ATTEMPTS_MAX).contains(&attempts_max) {
            return Err(Error::invalid(format!("`attempts` is 1 to {ATTEMPTS_MAX}")));
        }
        self.queue.iter().try_for_each(|queue| check_name("a queue's name", queue))?;
        Ok(Job {
            version: 0,
            number: 0,
            work: self.work(key)?.with_marker(self.marker()?),
            repeat,
            queue: self.queue.clone().map(|queue| (queue, 0)),
            due,
            wake: due,
            state: State::Scheduled,
            attempts: 0,
            attempts_max,
            first_claim: None,
            error: None,
            cause: None,
            route: None,
        })
    }

    fn repeat(&self) -> Result<Option<Repeat>> {
        let repeat = match (self.every, &self.cron, &self.timezone) {
            (None, None, None) => return Ok(None),
            (Some(every @ 1..=TTL_SECONDS_MAX), None, None) => Repeat::Every(every * 1000),
            (None, Some(cron), zone) => {
                Repeat::Cron(cron.clone(), zone.clone().unwrap_or_else(|| "UTC".to_owned()))
            }
            (Some(_), None, None) => {
                return Err(Error::invalid(format!("`every` is 1 to {TTL_SECONDS_MAX} seconds")));
            }
            _ => {
                return Err(Error::invalid(
                    "a job repeats by `every`, or by `cron` with an optional `timezone`",
                ));
            }
        };
        if self.queue.is_some() || self.script.is_none() {
            return Err(Error::invalid("only a script without a `queue` can repeat"));
        }
        Ok(Some(repeat))
    }

    pub(super) fn marker(&self) -> Result<Option<&str>> {
        let is_valid = |marker: &str| {
            (16..=64).contains(&marker.len()) && marker.bytes().all(|b| b.is_ascii_alphanumeric())
        };
        match self.secrets.as_deref() {
            Some(marker) if !is_valid(marker) => {
                Err(Error::invalid("`secrets` is 16 to 64 random letters and digits"))
            }
            marker => Ok(marker),
        }
    }

    pub(super) fn work(&self, key: &str) -> Result<Work> {
        let args = self.args.as_ref().map(Json::to_string);
        if args.as_ref().is_some_and(|args| args.len() > JOB_PAYLOAD_BYTES_MAX) {
            return Err(too_large("`args`"));
        }
        let is_send =
            self.request.is_some() || self.reply.is_some() || self.idempotency_key.is_some();
        match (&self.script, &self.endpoint) {
            (Some(script), None) if !is_send => Ok(Work::Script {
                script: ScriptName::parse(script)?,
                args,
                response: self.response.as_ref().map(ResponseSpec::build).transpose()?,
            }),
            (None, Some(endpoint))
                if self.response.is_none()
                    && endpoint.len() <= JOB_NAME_BYTES_MAX
                    && !endpoint.is_empty() =>
            {
                let key = self.idempotency_key.as_deref().unwrap_or(key);
                // Standard Webhooks signs `ID.TIME.BODY`.
                if key.is_empty()
                    || key.len() > JOB_NAME_BYTES_MAX
                    || !key.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'.')
                {
                    return Err(Error::invalid(format!(
                        "`idempotency_key` is 1 to {JOB_NAME_BYTES_MAX} visible ASCII characters without a dot: hash it with `kvdb.sha256`"
                    )));
                }
                if args.is_some() && self.reply.is_none() {
                    return Err(Error::invalid(
                        "`args` of a send are for its `reply`; the body belongs in the request",
                    ));
                }
                let reply = self
                    .reply
                    .as_deref()
                    .map(ScriptName::parse)
                    .transpose()?
                    .map(|script| (script, args));
                let request = self.request.clone().unwrap_or_default().build()?;
                Ok(Work::Send(Send {
                    endpoint: endpoint.clone(),
                    request,
                    key: key.to_owned(),
                    reply,
                }))
            }
            _ => Err(Error::invalid(
                "a job has a `script`, or an `endpoint` with `request`, `reply` and `idempotency_key`",
            )),
        }
    }
}

impl ResponseSpec {
    /// Decodes it.
    pub fn build(&self) -> Result<Response> {
        let ResponseSpec { status, headers, body, body_base64, truncated, idempotency_key, error } =
            self.clone();
        let body = decode_body(body.as_deref(), body_base64.as_deref())?;
        let header_bytes: usize =
            headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        if body.len().max(header_bytes + idempotency_key.len()) > JOB_PAYLOAD_BYTES_MAX {
            return Err(too_large("a response"));
        }
        Ok(Response {
            status,
            headers: headers.into_iter().collect(),
            body,
            truncated,
            idempotency_key,
            error: error.as_deref().map(shorten),
        })
    }
}

/// The part of an error that is stored.
pub(super) fn shorten(error: &str) -> String {
    error.chars().take(ERROR_CHARS_MAX).collect()
}

impl JobSpec {
    /// Describes the work of a job.
    pub(super) fn of_work(work: Work) -> Self {
        let json = |args: Option<String>| serde_json::from_str(&args?).ok();
        let secrets = work.marker().map(str::to_owned);
        let spec = match work.with_marker(None) {
            Work::Script { script, args, response } => {
                let response = response.map(
                    |Response { status, headers, body, truncated, idempotency_key, error }| {
                        let (body, body_base64) = encode_body(&body);
                        ResponseSpec {
                            status,
                            headers: headers.into_iter().collect(),
                            body,
                            body_base64,
                            truncated,
                            idempotency_key,
                            error,
                        }
                    },
                );
                JobSpec {
                    script: Some(script.to_string()),
                    args: json(args),
                    response,
                    ..JobSpec::default()
                }
            }
            Work::Send(Send { endpoint, request, key, reply }) => {
                let (reply, args) = reply.map(|(script, args)| (script.to_string(), args)).unzip();
                let (endpoint, request, idempotency_key) =
                    (Some(endpoint), Some(request.into()), Some(key));
                JobSpec {
                    endpoint,
                    request,
                    reply,
                    idempotency_key,
                    args: json(args.flatten()),
                    ..JobSpec::default()
                }
            }
        };
        JobSpec { secrets, ..spec }
    }
}

impl JobInfo {
    /// Describes a job as it is stored. Its payloads may contain secrets: `references::describe` hides them.
    pub fn new(id: &JobId, job: Job) -> Self {
        let mut spec = JobSpec::of_work(job.work);
        match job.repeat {
            Some(Repeat::Every(every)) => spec.every = Some(every / 1000),
            Some(Repeat::Cron(cron, zone)) => (spec.cron, spec.timezone) = (Some(cron), Some(zone)),
            None => {}
        }
        let spec = JobSpec {
            at: Some(job.due),
            queue: job.queue.map(|(queue, _)| queue),
            attempts: Some(job.attempts_max),
            ..spec
        };
        JobInfo {
            id: id.to_string(),
            state: job.state,
            next: job.wake,
            attempted: job.attempts,
            first_sent: job.first_claim,
            error: job.error,
            request_id: job.cause.map(|cause| cause.request.to_string()),
            trace_id: job.cause.and_then(|cause| Some(cause.trace?.trace_id())),
            route: job.route,
            blocked_by: None,
            job: spec,
        }
    }

    /// Leaves out the parts that can be large.
    #[must_use]
    pub fn brief(self) -> Self {
        JobInfo {
            job: JobSpec { args: None, request: None, response: None, secrets: None, ..self.job },
            ..self
        }
    }
}

impl JobSpec {
    /// The script or the endpoint of a job, as lists show it.
    pub fn target(&self) -> String {
        match (&self.script, &self.endpoint) {
            (Some(script), _) => script.clone(),
            (None, endpoint) => format!("send:{}", endpoint.as_deref().unwrap_or_default()),
        }
    }
}
