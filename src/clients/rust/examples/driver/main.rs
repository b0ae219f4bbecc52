//! Performs steps of the clients' table of cases: reads one from each line of stdin, and writes a reply to stdout.
//!
//! It has no retry code. A step that the crate's types cannot express is reported as `invalid`.
//! With arguments, it runs a worker or a standby instead.

#![allow(clippy::indexing_slicing, reason = "a missing field of JSON is null")]

mod program;

use std::collections::{HashMap, VecDeque};
use std::io::{self, Write};
use std::time::Duration;

use kvdb_client::{
    Applied, Bucket, Bytes, Change, Client, ClientError, Condition, ErrorCode, ErrorReason,
    EventKind, Holder, Job, JobOptions, Lease, ListOptions, LockOptions, Outcome, PushOptions,
    Queue, QueueCounts, ReadOptions, RegisterOptions, Result, Start, Txn, Value, Watch,
    WriteOptions,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Map, Value as Json, json};

#[tokio::main(worker_threads = 1)]
async fn main() -> io::Result<()> {
    if let Ok(arguments) = std::env::args().skip(1).collect::<Vec<_>>().try_into() {
        return program::run(arguments).await;
    }
    let mut driver = Driver::default();
    loop {
        // Leases are renewed on the worker thread meanwhile.
        let mut line = String::new();
        if io::stdin().read_line(&mut line)? == 0 {
            return Ok(());
        }
        let mut reply = json!({});
        let result = match serde_json::from_str::<Json>(&line) {
            Ok(step) => {
                let limit =
                    step["cancelAfter"].as_f64().map_or(Duration::MAX, Duration::from_secs_f64);
                let timed =
                    tokio::time::timeout(limit, driver.perform(&step, &mut reply["value"])).await;
                timed.unwrap_or_else(|_| {
                    reply["error"] = json!({ "code": "aborted" });
                    Ok(())
                })
            }
            Err(_) => Err(inexpressible()),
        };
        if let Err(error) = result {
            reply["error"] = show_error(&error);
            // The other clients have a code of their own for this.
            if line.contains(r#""call": "lock""#) && error.code() == Some(ErrorCode::Conflict) {
                reply["error"]["code"] = json!("timeout");
            }
        }
        writeln!(io::stdout(), "{}", with_exact_integers(reply))?;
    }
}

#[derive(Default)]
struct Driver {
    clients: HashMap<String, Client>,
    leases: HashMap<String, Lease>,
    stream: Option<Stream>,
}

enum Stream {
    Items(VecDeque<Json>),
    Watch(Box<Watch>),
    /// `token` is that of the latest holder.
    Holders {
        bucket: Bucket,
        name: String,
        has_started: bool,
        token: Option<u64>,
    },
    Jobs(Queue, u64),
}

impl Driver {
    fn bucket(&mut self, step: &Json) -> Result<Bucket> {
        let options = &step["client"];
        let urls: Vec<String> = items(&options["urls"]).iter().map(text).collect();
        let timeout = duration(&options["timeout"])?.unwrap_or(Duration::from_secs(30));
        let client = match options["tls"]["ca"].as_str() {
            Some(path) => {
                Client::with_tls(&urls.join(","), trusting(path).ok_or_else(inexpressible)?)
            }
            None => Client::new(&urls.join(",")),
        };
        let bucket = self
            .clients
            .entry(options.to_string())
            .or_insert(client?.with_timeout(timeout))
            .bucket(&text(&step["bucket"]));
        let bucket =
            if step["options"]["unattended"] == true { bucket.unattended() } else { bucket };
        Ok(bucket.with_key(&text(step.get("key").unwrap_or(&options["key"]))))
    }

    async fn perform(&mut self, step: &Json, value: &mut Json) -> Result<()> {
        let (bucket, call) = (self.bucket(step)?, text(&step["call"]));
        match call.as_str() {
            "close" => *self = Driver::default(),
            "list" | "keys" | "watch" | "watchHolder" | "jobs" | "next" => {
                if call != "next" {
                    self.stream = Some(open(bucket, &call, step).await?);
                }
                let stream = self.stream.as_mut().ok_or_else(inexpressible)?;
                let mut taken = Vec::new();
                let result = stream.take(step["take"].as_u64(), &mut taken).await;
                *value = Json::Array(taken);
                result?;
            }
            "lock" | "register" | "held" | "lost" | "leave" => {
                *value = self.lease(&bucket, &call, step).await?
            }
            _ if step["queue"].is_string() => *value = queue(&bucket, &call, step).await?,
            "txn" => *value = txn(&bucket, items(&step["args"][0])).await?,
            "run" => *value = run(&bucket, step).await?,
            _ => *value = single(&bucket, &call, step).await?,
        }
        Ok(())
    }

    async fn lease(&mut self, bucket: &Bucket, call: &str, step: &Json) -> Result<Json> {
        let (args, options, name) = (&step["args"], &step["options"], text(&step["as"]));
        let ttl = options["ttl"].as_u64().unwrap_or(15);
        let lease = match call {
            "lock" => {
                let options = LockOptions {
                    ttl,
                    wait: duration(&options["wait"])?,
                    value: text(&options["value"]),
                };
                bucket.lock(&text(&args[0]), &options).await?
            }
            "register" => {
                let options = RegisterOptions {
                    ttl,
                    content_type: options["type"].as_str().map(str::to_owned),
                };
                bucket.register(bytes(&args[0])?, bytes(&args[1])?, &options).await?
            }
            "lost" => {
                self.leases.get(&name).ok_or_else(inexpressible)?.lost().await;
                return Ok(json!(true));
            }
            "held" => {
                let remaining = self.leases.get(&name).map(Lease::remaining);
                return Ok(json!(remaining > Some(Duration::ZERO)));
            }
            _ => {
                self.leases.remove(&name).ok_or_else(inexpressible)?.release().await?;
                return Ok(Json::Null);
            }
        };
        let token = lease.token();
        self.leases.insert(name, lease);
        Ok(json!({ "token": token }))
    }
}

#[expect(deprecated, reason = "the client uses this provider too")]
fn trusting(path: &str) -> Option<rustls::ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(path).ok()?).ok()?;
    let builder = rustls::ClientConfig::builder_with_provider(
        rustls::crypto::ring::default_provider().into(),
    );
    Some(
        builder
            .with_safe_default_protocol_versions()
            .ok()?
            .with_root_certificates(roots)
            .with_no_client_auth(),
    )
}

async fn open(bucket: Bucket, call: &str, step: &Json) -> Result<Stream> {
    let options = &step["options"];
    let prefix = optional_bytes(&options["prefix"])?.unwrap_or_default();
    Ok(match call {
        "watch" => {
            let start = if options["snapshot"] == true { Start::Snapshot } else { Start::Now };
            Stream::Watch(Box::new(
                bucket.watch(prefix, options["since"].as_u64().map_or(start, Start::After)),
            ))
        }
        "watchHolder" => Stream::Holders {
            bucket,
            name: text(&step["args"][0]),
            has_started: false,
            token: None,
        },
        "jobs" => {
            Stream::Jobs(bucket.queue(&text(&step["queue"])), options["ttl"].as_u64().unwrap_or(30))
        }
        _ => {
            let options = ListOptions {
                start: optional_bytes(&options["start"])?,
                end: optional_bytes(&options["end"])?,
                values: call == "list",
                reverse: options["reverse"] == true,
                limit: options["limit"].as_u64().map(|number| number as usize),
                page_size: options["pageSize"].as_u64().map(|number| number as usize),
            };
            let entries = bucket.list(prefix, &options).collect().await?;
            let shown = entries.into_iter().map(|entry| match entry.value {
                Some(value) => {
                    show_content(json!({ "key": show_bytes(&entry.key) }), "value", &value)
                }
                None => show_bytes(&entry.key),
            });
            Stream::Items(shown.collect())
        }
    })
}

impl Stream {
    async fn take(&mut self, count: Option<u64>, taken: &mut Vec<Json>) -> Result<()> {
        while Some(taken.len() as u64) != count {
            let Some(item) = self.next().await? else { break };
            taken.push(item);
        }
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Json>> {
        Ok(match self {
            Stream::Items(items) => items.pop_front(),
            Stream::Watch(watch) => {
                let event = watch.next().await?;
                let kind = match event.kind {
                    EventKind::Start => "start",
                    EventKind::Commit => "commit",
                    EventKind::Reset => "reset",
                };
                let changes: Vec<Json> = event.changes.iter().map(show_change).collect();
                Some(json!({ "type": kind, "revision": event.revision, "changes": changes }))
            }
            Stream::Holders { bucket, name, has_started, token } => {
                let holder = match *has_started {
                    true => bucket.next_holder(name, *token).await?,
                    false => bucket.holder(name).await?,
                };
                (*has_started, *token) = (true, holder.as_ref().map(|holder| holder.token));
                Some(show_holder(holder))
            }
            Stream::Jobs(queue, ttl) => queue.take(*ttl, Duration::MAX).await?.map(show_job),
        })
    }
}

async fn single(bucket: &Bucket, call: &str, step: &Json) -> Result<Json> {
    let (args, options) = (&step["args"], &step["options"]);
    let key = bytes(&args[0])?;
    Ok(match call {
        "get" => {
            let min_revision = options["minRevision"].as_u64().unwrap_or(0);
            let options = ReadOptions { stale: options["consistency"] == "stale", min_revision };
            let value = bucket.get_with(&key, &options).await?;
            value.map_or(Json::Null, |value| show_value(&key, &value))
        }
        "set" => {
            Json::from(bucket.set_with(key, bytes(&args[1])?, &write_options(options)?).await?)
        }
        "incr" => {
            Json::from(bucket.incr_with(key, integer(&args[1])?, &write_options(options)?).await?)
        }
        "delete" => bucket.delete_with(key, &write_options(options)?).await.map(|()| Json::Null)?,
        "holder" => show_holder(bucket.holder(&text(&args[0])).await?),
        "resetLimit" => {
            let per = duration(&options["per"])?.unwrap_or_default();
            Json::Bool(bucket.reset_limit(&text(&args[0]), per).await?)
        }
        "rateLimit" => {
            let number = |name: &str| options[name].as_u64().unwrap_or(1);
            let per = duration(&options["per"])?.unwrap_or_default();
            let allowance =
                bucket.rate_limit(&text(&args[0]), number("limit"), per, number("cost")).await?;
            let wait = allowance.retry_after.as_secs();
            json!({ "allowed": allowance.allowed, "remaining": allowance.remaining, "retryAfter": wait })
        }
        _ => return Err(inexpressible()),
    })
}

fn write_options(options: &Json) -> Result<WriteOptions> {
    let flag =
        |name: &str| options.get(name).map_or(Some(false), Json::as_bool).ok_or_else(inexpressible);
    let condition = match (options.get("ifVersion"), flag("ifAbsent")?, flag("ifPresent")?) {
        (Some(version), false, _) => {
            Some(Condition::Version(version.as_u64().ok_or_else(inexpressible)?))
        }
        (None, true, false) => Some(Condition::Absent),
        (None, false, true) => Some(Condition::Present),
        (None, false, false) => None,
        _ => return Err(inexpressible()),
    };
    let content_type = options["type"].as_str().map(str::to_owned);
    Ok(WriteOptions { ttl: options["ttl"].as_u64(), condition, content_type })
}

async fn txn(bucket: &Bucket, operations: &[Json]) -> Result<Json> {
    let (mut txn, mut keys) = (Txn::new(), Vec::new());
    for operation in operations {
        let mut verbs = ["check", "get", "set", "incr", "delete"].into_iter();
        let verb = verbs.find(|verb| operation.get(*verb).is_some()).ok_or_else(inexpressible)?;
        let key = bytes(&operation[verb])?;
        txn = match (verb, operation["ttl"].as_u64()) {
            ("check", _) => txn.check(&key, operation["version"].as_u64()),
            ("get", _) => txn.get(&key),
            ("set", Some(ttl)) => txn.set_with_ttl(&key, bytes(&operation["value"])?, ttl),
            ("set", None) => txn.set(&key, bytes(&operation["value"])?),
            ("incr", _) => txn.incr(&key, operation.get("by").map_or(Ok(1), integer)?),
            _ => txn.delete(&key),
        };
        keys.push(key);
    }
    let committed = bucket.txn(txn).await?;
    let results = committed.results.iter().zip(&keys).map(|(outcome, key)| match outcome {
        Outcome::Checked => json!(true),
        Outcome::Got(value) => value.as_ref().map_or(Json::Null, |value| show_value(key, value)),
        Outcome::Set => json!(committed.revision),
        Outcome::Sum(sum) => json!(sum),
        Outcome::Deleted(existed) => json!(existed),
    });
    let results: Vec<Json> = results.collect();
    Ok(json!({ "revision": committed.revision, "results": results }))
}

async fn run(bucket: &Bucket, step: &Json) -> Result<Json> {
    let (script, mut texts) = (text(&step["args"][0]), Vec::new());
    for (name, value) in step["args"][1].as_object().ok_or_else(inexpressible)? {
        texts.push((name, String::from_utf8_lossy(&bytes(value)?).into_owned()));
    }
    let args: Vec<(&str, &str)> =
        texts.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let response = match optional_bytes(&step["options"]["body"])? {
        Some(body) => {
            bucket.run_with_body(&script, &args, "application/octet-stream", body).await?
        }
        None if step["options"]["consistency"] == "stale" => {
            let min_revision = step["options"]["minRevision"].as_u64().unwrap_or(0);
            bucket
                .run_with_options(&script, &args, &ReadOptions { stale: true, min_revision })
                .await?
        }
        None => bucket.run(&script, &args).await?,
    };
    let response = if step["options"]["check"] == true { response.check()? } else { response };
    let mut headers = Map::new();
    for (name, value) in &response.headers {
        headers.insert(name.to_string(), Json::from(value.to_str().unwrap_or_default()));
    }
    let (status, applied) = (response.status.as_u16(), headers.get("x-kvdb-applied").cloned());
    Ok(show_content(
        json!({ "status": status, "applied": applied, "headers": headers }),
        "body",
        &response.body,
    ))
}

async fn queue(bucket: &Bucket, call: &str, step: &Json) -> Result<Json> {
    let (queue, first, options) =
        (bucket.queue(&text(&step["queue"])), &step["args"][0], &step["options"]);
    let (ttl, delay) =
        (options["ttl"].as_u64().unwrap_or(30), duration(&options["delay"])?.unwrap_or_default());
    let attempts = options["attempts"].as_u64().map(|number| number as u32);
    match call {
        "pushJob" => {
            let (id, backoff) =
                (options["id"].as_str().map(str::to_owned), duration(&options["backoff"])?);
            let pushed =
                queue.push_job(bytes(first)?, &JobOptions { id, delay, attempts, backoff }).await?;
            Ok(json!({ "id": pushed.id, "duplicate": pushed.duplicate }))
        }
        "push" => {
            queue.push_with(bytes(first)?, &PushOptions { delay, attempts }).await.map(Json::String)
        }
        "take" => {
            let job = queue.take(ttl, duration(&options["wait"])?.unwrap_or(Duration::MAX)).await?;
            Ok(job.map_or(Json::Null, show_job))
        }
        "ack" => queue.ack(&text(first)).await.map(|()| Json::Null),
        "extend" => queue.extend(&text(first), ttl).await.map(|()| Json::Null),
        "nack" => match options["error"].as_str() {
            Some(error) => queue.nack_with(&text(first), delay, error).await.map(|()| Json::Null),
            None => queue.nack(&text(first), delay).await.map(|()| Json::Null),
        },
        "defer" => queue.defer(&text(first), delay).await.map(|()| Json::Null),
        "cancel" => queue.cancel(&text(first)).await.map(Json::Bool),
        "redrive" => queue.redrive(&text(first)).await.map(Json::Bool),
        "redriveAll" => queue.redrive_all().await.map(Json::from),
        "counts" => {
            let QueueCounts { due, delayed, leased, dead, oldest_due_age, .. } =
                queue.counts().await?;
            let age = oldest_due_age.map(|age| age.as_secs_f64());
            Ok(
                json!({ "due": due, "delayed": delayed, "leased": leased, "dead": dead, "oldestDueAge": age }),
            )
        }
        "deadLetters" => {
            let (mut letters, mut shown) = (queue.dead_letters(), Vec::new());
            while let Some(one) = letters.next().await? {
                let fields = json!({ "id": one.id, "error": one.error, "failedAt": one.failed_at, "attempts": one.attempts });
                shown.push(show_content(fields, "payload", &one.payload));
            }
            Ok(Json::Array(shown))
        }
        _ => Err(inexpressible()),
    }
}

fn inexpressible() -> ClientError {
    ClientError::Invalid("the crate's types cannot express this step".to_owned())
}

fn items(json: &Json) -> &[Json] {
    json.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(json: &Json) -> String {
    json.as_str().unwrap_or_default().to_owned()
}

fn integer(json: &Json) -> Result<i64> {
    json.as_i64().or_else(|| json["$int"].as_str()?.parse().ok()).ok_or_else(inexpressible)
}

fn duration(json: &Json) -> Result<Option<Duration>> {
    json.as_f64().map(Duration::try_from_secs_f64).transpose().map_err(|_| inexpressible())
}

fn bytes(json: &Json) -> Result<Bytes> {
    match (json, json["$hex"].as_str()) {
        (_, Some(digits)) => hex::decode(digits).map(Bytes::from).map_err(|_| inexpressible()),
        (Json::String(text), _) => Ok(Bytes::from(text.clone())),
        (Json::Bool(_) | Json::Number(_), _) => Ok(Bytes::from(json.to_string())),
        _ => Ok(Bytes::from(integer(json)?.to_string())),
    }
}

fn optional_bytes(json: &Json) -> Result<Option<Bytes>> {
    if json.is_null() { Ok(None) } else { bytes(json).map(Some) }
}

fn show_bytes(bytes: &[u8]) -> Json {
    json!({ "$hex": hex::encode(bytes) })
}

/// Adds bytes to an object: under a name, as text, and as JSON.
fn show_content(mut object: Json, name: &str, bytes: &[u8]) -> Json {
    object[name] = show_bytes(bytes);
    object["text"] = Json::String(String::from_utf8_lossy(bytes).into_owned());
    object["json"] = serde_json::from_slice::<Json>(bytes).unwrap_or_default();
    object
}

fn show_value(key: &[u8], value: &Value) -> Json {
    let Value { bytes, version, expires_at, content_type } = value;
    let fields = json!({ "key": show_bytes(key), "version": version, "expiresAt": expires_at, "type": content_type });
    show_content(fields, "value", bytes)
}

fn show_change(change: &Change) -> Json {
    let (kind, key, entry) = match change {
        Change::Set(key, value) => ("set", key, show_value(key, value)),
        Change::Delete(key) => ("delete", key, Json::Null),
        Change::Expire(key) => ("expire", key, Json::Null),
    };
    json!({ "type": kind, "key": show_bytes(key), "entry": entry })
}

fn show_holder(holder: Option<Holder>) -> Json {
    holder.map_or(Json::Null, |Holder { token, value }| json!({ "token": token, "value": value }))
}

fn show_job(Job { id, receipt, attempt, payload }: Job) -> Json {
    show_content(json!({ "id": id, "receipt": receipt, "attempt": attempt }), "payload", &payload)
}

fn show_error(error: &ClientError) -> Json {
    let (status, code) = match error {
        ClientError::Refused { status, code, .. } if code == "foreign" => {
            (*status, "unexpected_response")
        }
        ClientError::Unreachable { tls: Some(_), .. } => (0, "tls"),
        ClientError::Refused { status, code, .. } => (*status, code.as_str()),
        ClientError::Invalid(_) => (0, "invalid"),
        _ => (0, "connection"),
    };
    let applied = error.applied().unwrap_or(Applied::Unknown).as_str();
    let reason = error.reason().map(ErrorReason::as_str);
    json!({ "status": status, "code": code, "reason": reason, "applied": applied, "message": error.to_string() })
}

/// The table marks the integers that a double cannot hold.
fn with_exact_integers(json: Json) -> Json {
    match json {
        Json::Number(number) if number.as_i64().is_some_and(|n| n.unsigned_abs() >= 1 << 53) => {
            json!({ "$int": number.to_string() })
        }
        Json::Array(items) => Json::Array(items.into_iter().map(with_exact_integers).collect()),
        Json::Object(fields) => Json::Object(
            fields.into_iter().map(|(name, value)| (name, with_exact_integers(value))).collect(),
        ),
        other => other,
    }
}
