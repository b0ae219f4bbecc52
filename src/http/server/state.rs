//! The state that all handlers share: the node, the edge's limits and its options.

use std::sync::Arc;

use super::admission::Admission;
use super::rate::Rates;
use crate::config::{Config, CreateBuckets, ScriptRouting};
use crate::executor::{BucketRequest, CallResult};
use crate::http::request::head::RequestHead;
use crate::kv::{BucketName, IdempotencyKey, Operation};
use crate::node::Node;

/// The node, its limits, and the options that handlers need.
pub(crate) struct ServerState {
    pub(crate) node: Node,
    pub(crate) value_bytes_max: usize,
    pub(crate) create_buckets: CreateBuckets,
    /// Time to live, in seconds, of keys in a new bucket whose creator sets none.
    pub(crate) default_ttl: u64,
    pub(crate) script_routing: ScriptRouting,
    pub(crate) admission: Arc<Admission>,
    pub(crate) rates: Rates,
}

impl ServerState {
    pub(crate) fn new(node: Node, config: &Config) -> Self {
        ServerState {
            node,
            value_bytes_max: config.value_bytes_max,
            create_buckets: config.create_buckets,
            default_ttl: config.default_ttl,
            script_routing: config.script_routing,
            admission: Arc::default(),
            rates: Rates::new(config),
        }
    }

    /// Runs an operation on a bucket in the caller's name; only on the leader.
    pub(crate) async fn execute(
        &self,
        head: &RequestHead,
        bucket: &BucketName,
        operation: Operation,
        idempotency_key: Option<IdempotencyKey>,
    ) -> CallResult {
        let request = BucketRequest::Operation(operation, head.credential()?);
        self.node.group().execute(bucket, request, idempotency_key).await
    }
}
