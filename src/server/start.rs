//! Assembles a running node: certificates, the client port, the node and its HTTP interface.
//!
//! An `async fn` is compiled in the crate that awaits it. These futures are boxed, so that the server's code stays out of the
//! unoptimized crate of the command line.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use kvdb_node::config::Config;
use kvdb_node::member::{Environment, Force, Node, prepare_data};
use kvdb_replica::tls::Keys;
use kvdb_rows::error::{Error, Result};
use socket2::SockRef;
use tokio::net::TcpListener;
use tokio::runtime::{Handle, Runtime};

use crate::features::state::Features;
use crate::http::frontend::connections;
use crate::http::{Service, metrics};

/// Twice the default. A short script may run below a request's futures, and needs as much as on a thread of its own.
const STACK_BYTES: usize = 4 << 20;

/// Clients of a node that is starting wait this long before they hear why.
const SILENT_TIME: Duration = Duration::from_secs(3);
const WAITING: &str = "this node is starting: it opens its data, or waits for an ID from its cluster's leader. If most nodes have lost their \
    data, there can be no leader: see docs/guides/recovery.md";

/// Starts a tokio runtime with that many threads, or one per processor.
pub fn runtime(name: &str, threads: Option<usize>) -> Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if let Some(threads) = threads {
        builder.worker_threads(threads);
    }
    let built = builder.thread_name(name).thread_stack_size(STACK_BYTES).enable_all().build();
    built.map_err(|error| Error::Io(format!("the runtime `{name}`: {error}")))
}

/// A node's client port and data directory, before it has started.
pub struct Server {
    config: Config,
    listener: TcpListener,
    tls: Option<Arc<Keys>>,
}

/// A node that has started, and is about to serve clients.
pub struct Started {
    server: Server,
    node: Node,
    service: Service,
}

impl Server {
    /// Opens the client port first, so that a port in use is reported at once and not after an election.
    pub fn open(mut config: Config, force: Option<Force>) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            install_metrics()?;
            connections::reserve_files(config.watches_max);
            let tls = config.load_tls()?;
            if let Some(keys) = &tls {
                tokio::spawn(Arc::clone(keys).follow_files());
            }
            let listen = &config.listen;
            let failed = |error| {
                Error::invalid(format!(
                    "cannot listen on {listen}: {error}\nChoose another with --listen."
                ))
            };
            let listener = TcpListener::bind(listen).await.map_err(failed)?;
            if listen.ends_with(":0") {
                config.listen = listener.local_addr().map_err(failed)?.to_string();
            }
            prepare_data(&config, force).await?;
            Ok(Server { config, listener, tls })
        })
    }

    /// Starts the node on Raft's runtime. This may wait for others: a new node gets its ID from the leader.
    pub fn start(
        self,
        raft: Handle,
        environment: Environment,
    ) -> BoxFuture<'static, Result<Started>> {
        Box::pin(async move {
            let (config, clients) = (self.config.clone(), Handle::current());
            let mut starting =
                raft.spawn(async move { Node::start_with(&config, clients, environment).await });
            let started = match tokio::time::timeout(SILENT_TIME, &mut starting).await {
                Ok(started) => started,
                Err(_) => self.explain_until(starting).await?,
            };
            let node = started.map_err(|error| Error::Internal(format!("starting: {error}")))??;
            let service = Service::new(node.clone(), &self.config);
            node.set_forward_target(service.forward_target());
            Ok(Started { server: self, node, service })
        })
    }

    /// Tells clients what the node waits for. Otherwise its port would accept connections, and never respond.
    async fn explain_until<T>(&self, started: impl Future<Output = T>) -> Result<T> {
        let listener = TcpListener::from_std(SockRef::from(&self.listener).try_clone()?.into())?;
        let handler = connections::rejecting(Error::NoLeader(WAITING.to_owned()));
        // A graceful stop would close the queue of the shared socket, and wait for slow clients.
        let serving =
            connections::serve(listener, self.tls.clone(), 0, handler, std::future::pending());
        tokio::select! {
            started = started => Ok(started),
            never = serving.then(|()| std::future::pending()) => never,
        }
    }
}

impl Started {
    pub fn node(&self) -> &Node {
        &self.node
    }

    pub fn features(&self) -> &Arc<Features> {
        self.service.features()
    }

    /// The configuration, with the port that was chosen for port 0.
    pub fn config(&self) -> &Config {
        &self.server.config
    }

    /// Serves clients until `stop` is ready, then drains connections. Returns the node for [`Node::shutdown`], or the
    /// reason why it failed.
    pub fn serve(
        self,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, std::result::Result<Node, String>> {
        Box::pin(async move {
            let Started { server: Server { config, listener, tls }, node, service } = self;
            let drained = async {
                stop.await;
                node.begin_shutdown();
                // Followers redirect clients to this port for as long as the node leads.
                let drain = tokio::time::sleep(Duration::from_secs(config.drain_seconds));
                tokio::join!(drain, node.handed_over());
            };
            tokio::select! {
                () = service.serve(listener, tls, drained) => {}
                reason = node.failed() => return Err(reason),
            }
            Ok(node)
        })
    }
}

/// Starts to record the metrics of all layers. Further calls have no effect.
pub fn install_metrics() -> Result<()> {
    kvdb_replica::metrics::install()?;
    kvdb_node::metrics::register();
    crate::features::register_metrics();
    metrics::describe();
    Ok(())
}
