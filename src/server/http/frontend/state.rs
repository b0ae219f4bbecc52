//! The state that all handlers share: the node, the edge's limits and its options.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ipnet::IpNet;
use kvdb_engine::access::token;
use kvdb_engine::eval::{BucketRequest, CallResult};
use kvdb_engine::operations::operation::Operation;
use kvdb_engine::policy::Policy;
use kvdb_engine::policy::role::Role;
use kvdb_node::config::{Config, CreateBuckets, ScriptRouting, Task};
use kvdb_node::member::Node;
use kvdb_rows::error::{Error, Result};

use super::admission::Admission;
use super::incoming::Incoming;
use super::rate::Rates;
use crate::features::state::Features;
use crate::http::request::head::RequestHead;
use crate::http::request::idempotency::read_idempotency_key;
use crate::http::request::site::is_local;

/// The name of a caller's credential; `None` if it is not valid.
pub(crate) type Identity = Result<Option<String>>;

/// The node, its limits, and the options that handlers need.
pub(crate) struct ServerState {
    pub(crate) node: Node,
    pub(crate) features: Arc<Features>,
    pub(crate) value_bytes_max: usize,
    /// `Local` only if no other machine can reach this node.
    create_buckets: CreateBuckets,
    /// Time to live, in seconds, of keys in a new bucket whose creator sets none.
    pub(crate) default_ttl: u64,
    pub(crate) idempotency_seconds: u64,
    pub(crate) script_routing: ScriptRouting,
    pub(crate) trusted_proxies: Vec<IpNet>,
    /// The URL at which clients reach this node.
    pub(crate) url: String,
    pub(crate) admission: Arc<Admission>,
    pub(crate) incoming: Incoming,
    pub(crate) watches_max: usize,
    /// The interval at which the handler of an app's watch runs again.
    pub(crate) grant_interval: Duration,
    pub(crate) rates: Rates,
    /// The same limits once more, for requests that renew or end a lease.
    pub(crate) lease_rates: Rates,
    /// Returns the OpenAPI document. Handlers cannot import it: it is made from the table that names them.
    pub(crate) openapi: fn() -> &'static str,
}

impl ServerState {
    pub(crate) fn new(
        node: Node,
        features: Arc<Features>,
        config: &Config,
        watches_max: usize,
        openapi: fn() -> &'static str,
    ) -> Self {
        let of_bucket =
            config.bucket_watches_max.unwrap_or(watches_max - watches_max / 4).min(watches_max);
        tracing::info!(watches_max, bucket_watches_max = of_bucket, "watch limits");
        ServerState {
            node,
            features,
            value_bytes_max: config.value_bytes_max,
            create_buckets: match config.create_buckets {
                CreateBuckets::Local if !config.is_local() => CreateBuckets::Admin,
                chosen => chosen,
            },
            default_ttl: config.default_ttl,
            idempotency_seconds: config.idempotency_seconds,
            script_routing: config.script_routing,
            trusted_proxies: config.trusted_proxies().unwrap_or_default(),
            url: config.advertise(),
            admission: Arc::new(Admission::default().with_watches(watches_max, of_bucket)),
            incoming: Incoming::default(),
            watches_max,
            grant_interval: config.intervals().unwrap_or_default().of(Task::WatchGrant),
            rates: Rates::new(config),
            lease_rates: Rates::new(config),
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
        let request = BucketRequest::Operation(operation, head.credential()?, Some(head.cause));
        self.node.database().execute(bucket, request, idempotency_key).await
    }

    /// Returns true if this caller needs the admin key to create a bucket.
    pub(crate) fn restricts_creation(&self, head: &RequestHead) -> bool {
        match self.create_buckets {
            CreateBuckets::Local => !is_local(&head.origin.remote_addr, &head.headers),
            CreateBuckets::Open => false,
            CreateBuckets::Admin => true,
        }
    }

    /// Names the caller's credential, by this node's own state.
    pub(crate) fn identify(&self, head: &RequestHead) -> Identity {
        let credential = head.credential()?;
        match self.node.name_admin_key(&credential) {
            Some(name) => Ok(Some(name.to_owned())),
            None => self.node.database().identify(head.args.bucket.as_ref(), &credential),
        }
    }

    /// Returns true for the admin key, and for a token of the cluster with one of the endpoint's roles. Fails for one without.
    pub(crate) async fn is_operator(&self, head: &RequestHead) -> Result<bool> {
        let credential = head.credential()?;
        if self.node.is_admin(&credential) {
            return Ok(true);
        }
        if credential.token_id().is_none() {
            return Ok(false);
        }
        let mut directory = self.node.database().read_directory().await?;
        let Some((_, token)) = token::of(&mut directory, &credential)? else { return Ok(false) };
        if token.grant(&Policy::default()).roles.iter().any(|role| head.roles.contains(role)) {
            return Ok(true);
        }
        Err(match Role::alternatives(head.roles, Role::OF_CLUSTER) {
            Some(roles) => Error::RoleMissing(format!(
                "this needs the admin key, or a cluster token with {roles}"
            )),
            None => Error::Forbidden("this needs the admin key: no token may do it".to_owned()),
        })
    }

    /// Fails unless [`Self::is_operator`] is true.
    pub(crate) async fn check_admin(&self, head: &RequestHead) -> Result<()> {
        if self.is_operator(head).await? {
            return Ok(());
        }
        let credential = head.credential()?;
        if !self.node.has_admin_key() {
            let none = "this needs the admin key, but the node was started without --admin-key: restart it with one";
            return Err(Error::Forbidden(none.to_owned()));
        }
        if credential.is_none() {
            return Err(Error::Forbidden("the admin key is missing".to_owned()));
        }
        Err(Error::Unauthorized(match credential.token_id() {
            Some(_) => "the credential is not the admin key, and no valid token of the cluster: it may have expired",
            None => "the credential is not the admin key",
        }.to_owned()))
    }
}
