//! A typed client of the HTTP interface, for the command line and for tests.
//!
//! [`Client`] has a method for each call, including those of operators. The crate `kvdb-client` sends the requests, fails over
//! and retries. `types.rs` has the options of calls and the answers that are more than a text.

mod access;
mod backup;
pub(super) mod list;
mod owner;
mod printed;
mod relay;
#[cfg(test)]
mod tests;
mod transactions;
mod types;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method};
pub use kvdb_client::internal::transport::parse_urls;
use kvdb_client::internal::transport::{FOREIGN, Request, Transport, text};
pub use kvdb_client::internal::{Event, Retry, Watch, retry};
pub use kvdb_client::{
    Bucket, ClientError, Condition, Lease, LockOptions, Lost, Response, Result, Value, WriteOptions,
};
use kvdb_engine::api::maintenance::{Compact, Compaction, TimeResets};
use kvdb_engine::api::usage::Usage;
use kvdb_engine::api::{
    AddMember, BucketCreated, BucketInfo, NewBucket, NewToken, PolicyChange, ScriptInfo,
    ScriptMetrics, Status, TokenMinted, TransferLeader, Versions, paths,
};
use kvdb_engine::operations::prefix::Deleted;
use kvdb_engine::values::response;
use kvdb_replica::tls::ClientTls;

pub use self::backup::{Chunks, Parts};
pub use self::list::ListStream;
pub use self::owner::LogQuery;
pub(crate) use self::transactions::{BULK_BYTES_MIN, ROOM_WAIT};
pub use self::types::{Entry, ListFormat, ListOptions, ScriptMode};

/// The media type of scripts.
const SOURCE: &str = "text/plain";
/// The media type of the arguments of a script.
const FORM: &str = "application/x-www-form-urlencoded";

/// A client of a cluster; cheap to clone.
#[derive(Clone)]
pub struct Client {
    pub(crate) transport: Transport,
    pub(crate) key: Option<String>,
    pub(crate) admin_key: Option<String>,
    pub(crate) idempotency_key: Option<String>,
    /// The options that name the certificates, which printed commands repeat.
    pub(crate) tls_options: String,
}

impl Client {
    /// Creates a client of the nodes at these base URLs: one, or several separated by commas. `key` is that
    /// of the bucket, `admin_key` that of the cluster.
    pub fn new(urls: &str, key: Option<String>, admin_key: Option<String>) -> Result<Self> {
        Self::with_tls(urls, key, admin_key, &ClientTls::default())
    }

    /// The same, with a certificate and CAs of its own for `https`.
    pub fn with_tls(
        urls: &str,
        key: Option<String>,
        admin_key: Option<String>,
        tls: &ClientTls,
    ) -> Result<Self> {
        let config = tls.config(&[]).map_err(|error| ClientError::Invalid(error.to_string()))?;
        let transport = Transport::new(urls, config)?;
        Ok(Client { transport, key, admin_key, idempotency_key: None, tls_options: String::new() })
    }

    /// Returns a client that sends this `Idempotency-Key` with every call that can write.
    pub fn with_idempotency_key(&self, key: Option<String>) -> Self {
        Client { idempotency_key: key, ..self.clone() }
    }

    /// Returns a client that sends this bucket key.
    pub fn with_key(&self, key: &str) -> Self {
        Client { key: Some(key.to_owned()), ..self.clone() }
    }

    /// Returns a client of another node, whose URL a node has said. It sends no keys.
    pub fn at(&self, url: &str) -> Self {
        Client {
            transport: self.transport.at(url),
            key: None,
            admin_key: None,
            idempotency_key: None,
            tls_options: self.tls_options.clone(),
        }
    }

    /// Returns a bucket of the client crate, with this client's nodes and key.
    pub fn open_bucket(&self, name: &str) -> Bucket {
        let bucket = kvdb_client::Client::over(self.transport.clone()).bucket(name);
        match &self.key {
            Some(key) => bucket.with_key(key),
            None => bucket,
        }
    }

    /// Returns the state of the cluster, as the server sees it.
    pub async fn status(&self) -> Result<Status> {
        self.transport.read_json(self.request(Method::GET, paths::CLUSTER)).await
    }

    /// Copies the whole state of a node: its description in JSON, then the parts of a base. Needs the admin key.
    pub async fn copy_state(&self) -> Result<Parts> {
        self.transport.open(self.admin(Method::GET, paths::BACKUP_STATE)).await.map(Parts::new)
    }

    /// Returns a client that calls only the node from which a copy of the state comes.
    pub fn only_sender_of(&self, state: &Parts) -> Self {
        let url = state.url().trim_end_matches(paths::BACKUP_STATE);
        Client { transport: self.transport.at(url), ..self.clone() }
    }

    /// Copies the log of a node from an entry on. Refused with status 409 if that entry is gone.
    pub async fn copy_log(&self, from: u64) -> Result<Parts> {
        let path = format!("{}?from={from}", paths::BACKUP_LOG);
        self.transport.open(self.admin(Method::GET, &path)).await.map(Parts::new)
    }

    /// Creates a bucket and returns its name.
    pub async fn create_bucket(&self, new: &NewBucket) -> Result<String> {
        let request = self.admin(Method::POST, "/").json(new)?;
        let created: BucketCreated = self.transport.read_json(request).await?;
        Ok(created.id)
    }

    /// Lists the buckets whose names begin with a prefix, one on each line, with their sizes. Needs the admin
    /// key. Returns a cursor if there are more.
    pub async fn buckets(
        &self,
        prefix: &str,
        only_open: bool,
        format: ListFormat,
        cursor: Option<&str>,
    ) -> Result<(Bytes, Option<String>)> {
        let mut path =
            format!("{}?{}&{}", paths::BUCKETS, format.query(), paths::pair("prefix", prefix));
        path.extend(only_open.then_some("&open"));
        if let Some(cursor) = cursor {
            path += &format!("&{}", paths::pair("cursor", cursor));
        }
        let response = self.transport.call(self.admin(Method::GET, &path)).await?;
        if text(&response.headers, paths::IGNORED).is_some() {
            return Err(self
                .transport
                .malformed("the node cannot select open buckets: upgrade it first"));
        }
        let cursor = text(&response.headers, paths::CURSOR).map(str::to_owned);
        Ok((response.body, cursor))
    }

    /// Returns the policy of a bucket, and how much the bucket holds.
    pub async fn bucket(&self, bucket: &str) -> Result<BucketInfo> {
        let path = format!("{}?policy", bucket_path(bucket));
        self.transport.read_json(self.request(Method::GET, &path)).await
    }

    /// Exports a bucket, as lines of JSON that lose nothing.
    pub async fn export(&self, bucket: &str, is_quarantined: bool) -> Result<Chunks> {
        let path = format!(
            "{}?export{}",
            paths::keys(bucket),
            if is_quarantined { "&quarantined" } else { "" }
        );
        let agent = concat!("kvdb/", env!("CARGO_PKG_VERSION"));
        let mut request =
            self.request(Method::GET, &path).header(http::header::USER_AGENT, agent)?;
        request.key = self.admin_key.clone().filter(|_| is_quarantined).or(request.key);
        self.transport.open(request).await.map(Chunks)
    }

    /// Changes the policy of a bucket. Without a key that the bucket accepts, the admin key is sent: it can replace a lost
    /// secret key.
    /// Returns the node's warnings.
    pub async fn change_bucket(&self, bucket: &str, change: &PolicyChange) -> Result<Vec<String>> {
        let warnings = |response: Response| warnings(&response);
        let request = self.request(Method::PATCH, &bucket_path(bucket)).json(change)?;
        let as_admin = Request { key: self.admin_key.clone(), ..request.clone() };
        if request.key.is_none() {
            return self.transport.call(as_admin).await.map(warnings);
        }
        match self.transport.call(request).await {
            Err(ClientError::Refused { code, .. })
                if code == "unauthorized" && as_admin.key.is_some() =>
            {
                self.transport.call(as_admin).await.map(warnings)
            }
            result => result.map(warnings),
        }
    }

    /// Deletes a bucket with all its contents.
    pub async fn delete_bucket(&self, bucket: &str) -> Result<()> {
        let path = format!("{}?{}", paths::keys(bucket), paths::pair("confirm", bucket));
        self.transport.call(self.request(Method::DELETE, &path)).await.map(drop)
    }

    /// Identifies the cluster: by its ID, or by its URL if a proxy blocks the admin API.
    pub async fn cluster_name(&self) -> Result<String> {
        match self.status().await {
            Err(ClientError::Refused { code, .. }) if code == FOREIGN => Ok(self.transport.url()),
            status => Ok(status?.cluster_id),
        }
    }

    /// Reads a key. A `stale` read asks only the node, not the leader.
    pub async fn get(&self, bucket: &str, key: &[u8], stale: bool) -> Result<Value> {
        let consistency = if stale { "?consistency=stale" } else { "" };
        let path = format!("{}{consistency}", key_path(bucket, key)?);
        self.transport.call(self.request(Method::GET, &path)).await.map(Value::from)
    }

    /// Removes a key.
    pub async fn delete(&self, bucket: &str, key: &[u8], options: &WriteOptions) -> Result<()> {
        self.write_key(Method::DELETE, (bucket, key), Bytes::new(), options, None).await.map(drop)
    }

    /// Deletes or counts the next keys that have a prefix, in one transaction.
    pub async fn delete_prefix(
        &self,
        bucket: &str,
        prefix: &[u8],
        cursor: Option<&str>,
        limit: u32,
        dry_run: bool,
    ) -> Result<Deleted> {
        let mut path = format!(
            "{}?prefix={}&limit={limit}&dry_run={dry_run}",
            paths::prefix(bucket),
            paths::parameter(prefix)
        );
        if let Some(cursor) = cursor {
            path += &format!("&{}", paths::pair("cursor", cursor));
        }
        self.transport.read_json(self.request(Method::DELETE, &path)).await
    }

    /// Sets, increments or deletes a key. The seconds of `ttl` may have a fraction, unlike those in the options.
    pub async fn write_key(
        &self,
        method: Method,
        (bucket, key): (&str, &[u8]),
        body: Bytes,
        options: &WriteOptions,
        ttl: Option<f64>,
    ) -> Result<Bytes> {
        let mut request =
            options.apply(Request { body, ..self.request(method, &key_path(bucket, key)?) })?;
        request.path_and_query.extend(ttl.map(|ttl| format!("?ttl={ttl}")));
        Ok(self.transport.call_write(request).await?.body)
    }

    /// Lists keys, one on each line. Returns a cursor if a limit cut the list.
    pub async fn list(
        &self,
        bucket: &str,
        options: &ListOptions,
    ) -> Result<(Bytes, Option<String>)> {
        let path = format!("{}?{}", paths::keys(bucket), options.query());
        let response = self.transport.call(self.request(Method::GET, &path)).await?;
        let cursor = text(&response.headers, paths::CURSOR).map(str::to_owned);
        Ok((response.body, cursor))
    }

    /// Watches the keys with a prefix, from after a revision or from now.
    pub async fn watch(&self, bucket: &str, prefix: &[u8], since: Option<u64>) -> Result<Watch> {
        let mut path = format!("{}?watch&prefix={}", paths::keys(bucket), paths::parameter(prefix));
        if let Some(since) = since {
            path += &format!("&since={since}");
        }
        self.transport
            .open(self.request(Method::GET, &path))
            .await
            .map(|response| Watch::new(response, &self.transport))
    }

    /// Creates a token.
    pub async fn create_token(&self, bucket: &str, new: &NewToken) -> Result<String> {
        let request = self.request(Method::POST, &tokens_path(bucket)).json(new)?;
        let minted: TokenMinted = self.transport.read_json(request).await?;
        Ok(minted.access_token)
    }

    /// Uploads a script and returns its version.
    /// The node's warnings about the source come with that.
    pub async fn put_script(
        &self,
        bucket: &str,
        name: &str,
        source: Bytes,
        mode: &ScriptMode,
    ) -> Result<(String, Vec<String>)> {
        self.put_source(bucket, name, (source, SOURCE), mode).await
    }

    /// The same with a media type, such as [`EXPORTED_SOURCE`](kvdb_engine::api::EXPORTED_SOURCE).
    pub async fn put_source(
        &self,
        bucket: &str,
        name: &str,
        (source, media_type): (Bytes, &'static str),
        mode: &ScriptMode,
    ) -> Result<(String, Vec<String>)> {
        let ScriptMode { readonly, run_as } = mode;
        let query = format!("?readonly={readonly}&{}", paths::pair("run_as", run_as));
        let path = format!("{}{query}", paths::script(bucket, name));
        let mut request = self.request(Method::PUT, &path).header(CONTENT_TYPE, media_type)?;
        request.body = source;
        let response = self.transport.call(request).await?;
        Ok((String::from_utf8_lossy(&response.body).into_owned(), warnings(&response)))
    }

    /// Runs a script with arguments, and returns its answer with any status that the script chose. An error
    /// means that the server refused the call, and not the script.
    pub async fn run_script(
        &self,
        bucket: &str,
        name: &str,
        args: &[(String, String)],
    ) -> Result<Response> {
        let path = paths::script(bucket, name);
        self.call_script(&path, FORM, pairs(args).into()).await
    }

    /// The same with a body, which the script finds in `kvdb.req.body`.
    pub async fn run_script_with_body(
        &self,
        bucket: &str,
        name: &str,
        args: &[(String, String)],
        (content_type, body): (&str, Bytes),
    ) -> Result<Response> {
        let path = format!("{}?{}", paths::script(bucket, name), pairs(args));
        self.call_script(&path, content_type, body).await
    }

    async fn call_script(&self, path: &str, content_type: &str, body: Bytes) -> Result<Response> {
        let mut request = self.request(Method::POST, path).header(CONTENT_TYPE, content_type)?;
        request.body = body;
        // An idempotency key would send a stale read to the leader, which it must work without.
        let is_stale = path.split(['?', '&']).skip(1).any(|pair| pair == "consistency=stale");
        self.transport.call_script(&request, !is_stale).await
    }

    /// Makes many calls, one for each line of JSON, and returns a line for each answer. There are fewer answers if the
    /// leader was lost, or a rate limit was reached.
    pub async fn calls(&self, bucket: &str, lines: Bytes) -> Result<Bytes> {
        let mut request = self.request(Method::POST, &paths::scripts(bucket));
        request.idempotency_key = None;
        request.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/jsonl"));
        request.headers.insert(paths::RESUMABLE, HeaderValue::from_static("true"));
        request.body = lines;
        Ok(self.transport.call(request).await?.body)
    }

    /// Lists the scripts of a bucket.
    pub async fn scripts(&self, bucket: &str) -> Result<Vec<ScriptInfo>> {
        self.transport.read_json(self.request(Method::GET, &paths::scripts(bucket))).await
    }

    /// Lists the stored versions of a script, oldest first.
    pub async fn script_versions(&self, bucket: &str, name: &str) -> Result<Vec<ScriptInfo>> {
        let path = format!("{}?versions", paths::script(bucket, name));
        self.transport.read_json(self.request(Method::GET, &path)).await
    }

    /// Returns the source of a script.
    pub async fn script_source(&self, bucket: &str, name: &str) -> Result<Bytes> {
        let path = format!("{}?source", paths::script(bucket, name));
        Ok(self.transport.call(self.request(Method::GET, &path)).await?.body)
    }

    /// Returns the figures of a script on the node that answers.
    pub async fn script_metrics(&self, bucket: &str, name: &str) -> Result<ScriptMetrics> {
        let path = format!("{}?metrics", paths::script(bucket, name));
        self.transport.read_json(self.request(Method::GET, &path)).await
    }

    /// Lists the last failures of a script on all nodes, oldest first. Returns `false` too if a node did not answer, whose
    /// failures are missing.
    pub async fn script_failures(
        &self,
        bucket: &str,
        name: &str,
        format: ListFormat,
    ) -> Result<(Bytes, bool)> {
        let script = paths::script(bucket, name);
        let path = format!("{script}?failures&{}", format.query());
        let response = self.transport.call(self.request(Method::GET, &path)).await?;
        Ok((response.body, text(&response.headers, paths::TRUNCATED).is_none()))
    }

    /// Makes a stored version of a script the current one, and returns its new version.
    pub async fn roll_back_script(&self, bucket: &str, name: &str, version: u64) -> Result<Bytes> {
        let path = format!("{}?rollback={version}", paths::script(bucket, name));
        Ok(self.transport.call(self.request(Method::POST, &path)).await?.body)
    }

    /// Removes a script.
    pub async fn remove_script(&self, bucket: &str, name: &str) -> Result<()> {
        let request = self.request(Method::DELETE, &paths::script(bucket, name));
        self.transport.call(request).await.map(drop)
    }

    /// Adds the node with this peer address, as a learner.
    pub async fn add_member(&self, peer_addr: &str) -> Result<Status> {
        let body = AddMember { peer_addr: peer_addr.to_owned() };
        self.transport.read_json(self.admin(Method::POST, paths::MEMBERS).json(&body)?).await
    }

    /// Makes a learner a voter. Waits some seconds for it to catch up.
    pub async fn promote(&self, id: u64) -> Result<Status> {
        self.transport.read_json(self.admin(Method::POST, &paths::promote(id))).await
    }

    /// Fails unless writes would continue without a member.
    pub async fn can_stop(&self, id: u64) -> Result<Status> {
        let status = self.transport.read_json(self.admin(Method::POST, &paths::can_stop(id))).await;
        status.map_err(ClientError::without_effect)
    }

    /// Removes a member.
    pub async fn remove(&self, id: u64) -> Result<Status> {
        self.transport.read_json(self.admin(Method::DELETE, &paths::member(id))).await
    }

    /// Hands leadership to a voter.
    pub async fn transfer(&self, to: u64) -> Result<Status> {
        let request = self.admin(Method::POST, paths::LEADER).json(&TransferLeader { to })?;
        self.transport.read_json(request).await
    }

    /// The version that the cluster works by, and those of its members.
    pub async fn versions(&self) -> Result<Versions> {
        self.transport.read_json(self.request(Method::GET, paths::VERSION)).await
    }

    /// Raises the cluster's version to the newest that all members know.
    pub async fn raise_version(&self) -> Result<Versions> {
        self.transport.read_json(self.admin(Method::POST, paths::VERSION)).await
    }

    /// Begins a check of the data on all members.
    pub async fn check_data(&self) -> Result<Status> {
        self.transport.read_json(self.admin(Method::POST, paths::CHECK)).await
    }

    /// Has all members begin to erase deleted values.
    pub async fn compact(&self, options: Compact) -> Result<Compaction> {
        self.transport.read_json(self.admin(Method::POST, paths::COMPACT).json(&options)?).await
    }

    /// Returns some of the buckets whose time is ahead to the present.
    pub async fn reset_times(&self) -> Result<TimeResets> {
        self.transport.read_json(self.admin(Method::POST, paths::RESET_TIME)).await
    }

    /// Has the server get a new copy of the data from the leader.
    pub async fn renew_data(&self) -> Result<Status> {
        self.transport.read_json(self.admin(Method::POST, paths::RENEW)).await
    }

    /// Makes the server take a snapshot and purge its log.
    pub async fn snapshot(&self) -> Result<Status> {
        self.transport.read_json(self.admin(Method::POST, paths::SNAPSHOT)).await
    }

    /// Reads the load of all buckets, or that of one bucket's scripts and routes.
    pub async fn usage(&self, bucket: Option<&str>) -> Result<Usage> {
        let mut request = self.admin(
            Method::GET,
            &bucket.map_or(paths::USAGE.to_owned(), |bucket| paths::in_bucket(bucket, "usage")),
        );
        request.key = request.key.or(self.key.clone());
        self.transport.read_json(request).await
    }

    pub(crate) fn request(&self, method: Method, path_and_query: &str) -> Request {
        let idempotency_key = self.idempotency_key.clone().filter(|_| method != Method::GET);
        Request {
            method,
            path_and_query: path_and_query.to_owned(),
            key: self.key.clone(),
            idempotency_key,
            headers: HeaderMap::new(),
            body: Bytes::new(),
        }
    }

    pub(crate) fn admin(&self, method: Method, path: &str) -> Request {
        Request { key: self.admin_key.clone(), ..self.request(method, path) }
    }
}

/// The path of a bucket itself: that of its keys without the slash.
fn bucket_path(bucket: &str) -> String {
    paths::keys(bucket).trim_end_matches('/').to_owned()
}

fn key_path(bucket: &str, key: &[u8]) -> Result<String> {
    paths::key(bucket, key).map_err(|error| ClientError::Invalid(error.to_string()))
}

fn tokens_path(bucket: &str) -> String {
    paths::keys(bucket) + paths::TOKENS
}

/// Encodes parameters as a query or a form.
fn pairs(parameters: &[(String, String)]) -> String {
    let pairs: Vec<_> = parameters.iter().map(|(name, value)| paths::pair(name, value)).collect();
    pairs.join("&")
}

pub(crate) fn warnings(response: &Response) -> Vec<String> {
    response
        .headers
        .get_all(response::WARNING)
        .iter()
        .flat_map(|text| text.to_str().map(str::to_owned))
        .collect()
}
