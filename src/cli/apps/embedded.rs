//! A node inside the process, for `kvdb dev` and `kvdb test`. It is a cluster of one, without a peer port.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvdb_engine::api::NewBucket;
use kvdb_engine::clock::random_name;
use kvdb_node::config::{Config, CreateBuckets, Options};
use kvdb_node::member::{Environment, Node};
use kvdb_server::features::state::Features;
use kvdb_server::start::{Server, runtime};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;

type Result<T> = std::result::Result<T, CliError>;

const READY_POLL: Duration = Duration::from_millis(2);
/// An author's machine runs other programs too.
const STATE_MEMORY_BYTES: usize = 128 << 20;

/// The threads of a node. They end with the process.
pub(super) struct Runtimes {
    pub(super) edge: Runtime,
    raft: Runtime,
}

impl Runtimes {
    pub(super) fn new() -> Result<Self> {
        Ok(Runtimes { edge: runtime("edge", None)?, raft: runtime("raft", Some(1))? })
    }

    /// Runs work that starts a node on Raft's runtime, and waits for no task afterwards.
    pub(super) fn run<T>(self, work: impl AsyncFnOnce(&Handle) -> T) -> T {
        let result = self.edge.block_on(work(self.raft.handle()));
        // The thread of an interrupted test still uses this runtime, and would panic if it were shut down.
        std::mem::forget(self.edge);
        self.raft.shutdown_background();
        result
    }
}

/// A node that serves clients.
pub(super) struct Embedded {
    /// Has the admin key.
    pub(super) client: Client,
    /// The address of the client port.
    pub(super) address: String,
    pub(super) node: Node,
    pub(super) features: Arc<Features>,
    stop: oneshot::Sender<()>,
    served: JoinHandle<std::result::Result<Node, String>>,
}

impl Embedded {
    /// Starts a node, and waits until it is ready. The environment's `KVDB_*` variables do not apply.
    pub(super) async fn start(
        data: &Path,
        options: Options,
        environment: Environment,
        raft: &Handle,
    ) -> Result<Self> {
        let admin_key = random_name();
        let overrides = Options {
            data: Some(data.to_owned()),
            peer_listen: Some("127.0.0.1:0".to_owned()),
            admin_key: admin_key.parse().ok(),
            create_buckets: Some(CreateBuckets::Admin),
            state_memory_bytes: Some(STATE_MEMORY_BYTES),
            ..Options::default()
        };
        let config = Config::settle(options, overrides)
            .map_err(|error| CliError::Usage(error.to_string()))?;
        let started = Server::open(config, None)
            .await?
            .start(raft.clone(), Environment { is_alone: true, ..environment })
            .await?;
        let (node, address) = (started.node().clone(), started.config().listen.clone());
        let features = Arc::clone(started.features());
        let (stop, stopped) = oneshot::channel();
        let served = tokio::spawn(started.serve(Box::pin(async { drop(stopped.await) })));
        let client = Client::new(&address, None, Some(admin_key))?;
        while !node.is_ready() {
            tokio::select! {
                reason = node.failed() => return Err(CliError::Other(reason)),
                () = tokio::time::sleep(READY_POLL) => {}
            }
        }
        Ok(Embedded { client, address, node, features, stop, served })
    }

    /// Shuts the node down gracefully.
    pub(super) async fn stop(self) -> Result<()> {
        drop(self.stop);
        let served = self.served.await.map_err(|error| CliError::Other(error.to_string()))?;
        Ok(served.map_err(CliError::Other)?.shutdown().await?)
    }
}

/// A bucket with all keys, as an app has it in production. The others derive from the secret key.
pub(super) fn private_bucket(name: &str, secret_key: &str) -> NewBucket {
    NewBucket {
        id: Some(name.to_owned()),
        secret_key: Some(secret_key.to_owned()),
        write_key: Some(derived_key(secret_key, "write")),
        read_key: Some(derived_key(secret_key, "read")),
        signing_key: Some(derived_key(secret_key, "signing")),
        ..NewBucket::default()
    }
}

pub(super) fn derived_key(secret_key: &str, purpose: &str) -> String {
    super::folder::sha256(format!("{secret_key} {purpose}").as_bytes())
}
