//! The state that all handlers share: the node, the edge's limits and its options.

use bytes::Bytes;
use ipnet::IpNet;

use std::sync::Arc;
use std::time::Duration;

use super::admission::Admission;
use super::rate::Rates;
use crate::config::{Config, CreateBuckets, ScriptRouting, Task};
use crate::error::{Error, Result};
use crate::executor::{BucketRequest, CallResult};
use crate::http::request::head::RequestHead;
use crate::http::request::idempotency::read_idempotency_key;
use crate::kv::Operation;
use crate::node::Node;

/// The node, its limits, and the options that handlers need.
pub(crate) struct ServerState {
    pub(crate) node: Node,
    pub(crate) value_bytes_max: usize,
    pub(crate) create_buckets: CreateBuckets,
    /// Time to live, in seconds, of keys in a new bucket whose creator sets none.
    pub(crate) default_ttl: u64,
    pub(crate) idempotency_seconds: u64,
    pub(crate) script_routing: ScriptRouting,
    pub(crate) trusted_proxies: Vec<IpNet>,
    /// The URL at which clients reach this node.
    pub(crate) url: String,
    pub(crate) admission: Arc<Admission>,
    pub(crate) watches_max: usize,
    /// The interval at which the handler of an app's watch runs again.
    pub(crate) grant_interval: Duration,
    pub(crate) rates: Rates,
    /// Returns the OpenAPI document. Handlers cannot import it: it is made from the table that names them.
    pub(crate) openapi: fn() -> &'static str,
}

impl ServerState {
    pub(crate) fn new(
        node: Node,
        config: &Config,
        watches_max: usize,
        openapi: fn() -> &'static str,
    ) -> Self {
        let of_bucket =
            config.bucket_watches_max.unwrap_or(watches_max - watches_max / 4).min(watches_max);
        tracing::info!(watches_max, bucket_watches_max = of_bucket, "watch limits");
        ServerState {
            node,
            value_bytes_max: config.value_bytes_max,
            create_buckets: config.create_buckets,
            default_ttl: config.default_ttl,
            idempotency_seconds: config.idempotency_seconds,
            script_routing: config.script_routing,
            trusted_proxies: config.trusted_proxies().unwrap_or_default(),
            url: config.advertise(),
            admission: Arc::new(Admission::default().with_watches(watches_max, of_bucket)),
            watches_max,
            grant_interval: config.intervals().unwrap_or_default().of(Task::WatchGrant),
            rates: Rates::new(config),
            openapi,
        }
    }

    /// Runs an operation on the request's bucket as its caller; only on the leader. The body identifies a retry.
    pub(crate) async fn execute(
        &self,
        head: &RequestHead,
        body: &Bytes,
        operation: Operation,
    ) -> CallResult {
        let (bucket, idempotency_key) = (head.bucket()?, read_idempotency_key(head, body)?);
        let request = BucketRequest::Operation(operation, head.credential()?);
        self.node.group_for(bucket).execute(bucket, request, idempotency_key).await
    }

    /// Fails unless the caller has sent the admin key.
    pub(crate) fn check_admin(&self, head: &RequestHead) -> Result<()> {
        let credential = head.credential()?;
        if self.node.is_admin(&credential) {
            return Ok(());
        }
        if !self.node.has_admin_key() {
            let none = "nobody may: the node was started without --admin-key";
            return Err(Error::Forbidden(none.to_owned()));
        }
        if credential.is_none() {
            return Err(Error::Forbidden("the admin key is missing".to_owned()));
        }
        Err(Error::Unauthorized("the credential is not the admin key".to_owned()))
    }
}
