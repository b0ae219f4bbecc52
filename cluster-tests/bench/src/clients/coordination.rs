//! Clients of KVdb's built-in lock and queue.

use std::cell::Cell;
use std::rc::Rc;

use kvdb::cli::bench::generator::http::{Connection, Request};
use kvdb::cli::bench::generator::{CALL_MAX, Client};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

/// The payload of every job.
pub const PAYLOAD: &str = "resize photo-0001";

/// A connection for the requests of one lock or queue.
struct Endpoint {
    connection: Connection,
    request: Request,
    path: String,
}

impl Endpoint {
    async fn connect(urls: &[String], index: usize, path: String) -> Result<Self, String> {
        let connection = Connection::new(urls, index, &[]).await?;
        Ok(Endpoint { connection, request: Request::default(), path })
    }

    async fn post<T: DeserializeOwned>(&mut self, action: &str, body: &str) -> Result<T, String> {
        self.request.clear();
        self.request.method = "POST";
        self.request.path.extend([self.path.as_str(), "/", action]);
        self.request.body.extend_from_slice(body.as_bytes());
        let answer = self.connection.call(&self.request).await?;
        answer.expect(200)?;
        serde_json::from_slice(answer.body).map_err(|error| format!("{action}: {error}"))
    }
}

/// The grants to all contenders of a run, warm-up included.
#[derive(Default)]
pub struct Grants {
    last_token: Cell<u64>,
}

/// A client whose call waits for a lock, and releases it at once.
pub struct Contender {
    lock: Endpoint,
    grants: Rc<Grants>,
}

impl Contender {
    /// Connects a contender for the one lock of a bucket.
    pub async fn connect(
        urls: &[String],
        index: usize,
        bucket: &str,
        grants: Rc<Grants>,
    ) -> Result<Self, String> {
        let path = format!("/-/buckets/{bucket}/locks/contended");
        Ok(Contender { lock: Endpoint::connect(urls, index, path).await?, grants })
    }
}

impl Client for Contender {
    async fn call(&mut self, _serial: u64) -> Result<(), String> {
        #[derive(Deserialize)]
        struct Grant {
            token: u64,
        }
        #[derive(Deserialize)]
        struct Release {
            released: bool,
        }
        let acquire = format!("acquire?wait={}", CALL_MAX.as_secs());
        let token = self.lock.post::<Grant>(&acquire, "").await?.token;
        let last = self.grants.last_token.replace(token);
        let release = self.lock.post::<Release>(&format!("release?token={token}"), "").await?;
        if token <= last {
            return Err(format!("token {token} was granted after {last}"));
        }
        if release.released { Ok(()) } else { Err(format!("token {token} had lost the lock")) }
    }
}

/// A client whose call pushes a job, takes one, and acknowledges it. Because it pushes first, a job is always due.
pub struct Worker {
    queue: Endpoint,
}

impl Worker {
    /// Connects a worker of a queue.
    pub async fn connect(
        urls: &[String],
        index: usize,
        bucket: &str,
        queue: &str,
    ) -> Result<Self, String> {
        let path = format!("/-/buckets/{bucket}/queues/{queue}");
        Ok(Worker { queue: Endpoint::connect(urls, index, path).await? })
    }
}

impl Client for Worker {
    async fn call(&mut self, _serial: u64) -> Result<(), String> {
        #[derive(Deserialize)]
        struct Taken {
            receipt: String,
            attempt: u64,
            payload: String,
        }
        self.queue.post::<IgnoredAny>("push", PAYLOAD).await?;
        let Taken { receipt, attempt, payload } = self.queue.post::<Taken>("take", "").await?;
        self.queue.post::<IgnoredAny>(&format!("ack?receipt={receipt}"), "").await?;
        let is_right = attempt == 1 && payload == PAYLOAD;
        if is_right { Ok(()) } else { Err(format!("attempt {attempt} of the job `{payload}`")) }
    }
}
