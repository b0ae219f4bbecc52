//! Starts and stops a node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use futures::future::BoxFuture;
use kvdb_engine::clock::ClockAndRandom;
use kvdb_engine::operations::hosts::HostName;
use kvdb_engine::script::suspension::password::HashCost;
use kvdb_replica::peer::{Connector, PeerClient, listen};
use kvdb_replica::storage::DataDir;
use kvdb_replica::tls::Keys;
use kvdb_rows::error::Result;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::admin_key::AdminKeys;
use super::identity::{StoredIdentity, peer_identity};
use super::tickets::Tickets;
use super::version::before_version;
use super::{
    Inner, Node, address, backup, clock, events, integrity, join, members, own_id, peer_api, voting,
};
use crate::config::{Config, Task};
use crate::copies::Backups;
use crate::database::{Database, NodeContext};
use crate::watch::Watches;

/// The parts of a node that no option changes. `kvdb dev` and `kvdb test` replace them.
#[derive(Clone, Default)]
pub struct Environment {
    /// The time and the randomness.
    pub clock: Arc<ClockAndRandom>,
    /// The cost of new password hashes.
    pub hash_cost: HashCost,
    /// Replaces the network for `kvdb.fetch`.
    pub fetcher: Option<crate::executor::suspended::fetches::Fetcher>,
    /// True if no other node may join. Then there is no peer port.
    pub is_alone: bool,
    /// The bound host that serves local requests outside of the API's paths, such as those of a development proxy.
    pub default_host: Option<HostName>,
}

impl Node {
    /// Opens the data directory and starts everything except the HTTP interface. The node enters its cluster in the
    /// background; [`Node::is_ready`] tells when it has caught up. The node's own tasks run on the runtime that this
    /// is called on; calls of clients are answered on theirs, which may be another.
    pub async fn start(config: &Config, clients: Handle) -> Result<Self> {
        Self::start_with(config, clients, Environment::default()).await
    }

    /// The same in another environment.
    pub async fn start_with(
        config: &Config,
        clients: Handle,
        environment: Environment,
    ) -> Result<Self> {
        let data = DataDir::open(config.data())?.pinned()?;
        let node_id = own_id::choose(&data, config).await?;
        let stored_identity = Arc::new(StoredIdentity::open(data, node_id)?);
        let stored = stored_identity.get();
        let identity = peer_identity(&stored, config);
        let tls = config.load_peer_tls(node_id)?;
        if let Some(keys) = &tls {
            tokio::spawn(Arc::clone(keys).follow_files());
        }
        let connector = Arc::new(Connector::new(Arc::clone(&identity), tls.clone()));
        let (shutting_down, running) = watch::channel(false);
        let host = Arc::new(NodeContext {
            peers: PeerClient::new(Arc::clone(&connector))?,
            before_version: before_version(&stored_identity, &identity),
            identity,
            clock: environment.clock,
            hash_cost: environment.hash_cost,
            fetcher: environment.fetcher,
            avoiding_leading: Default::default(),
            skew: watch::Sender::new(None),
            clients,
            tasks: Handle::current(),
            intervals: config.intervals()?,
            shutting_down,
            running,
            failure: watch::Sender::new(None),
        });
        let data = &stored_identity.data;
        let database = Database::start(config, data, &stored, connector, Arc::clone(&host)).await?;
        if let Some(evidence) = data.divergence()? {
            database.quarantine_diverged(&evidence).await;
        }

        let node = Node(Arc::new(Inner {
            host,
            // Raft has replayed its log by now, and nothing has been written yet.
            newest_write_at_start: clock::newest_write(database.state().view()).await,
            watches: Arc::new(Watches::new(database.clone())),
            backups: Backups::new(database.clone()),
            features: OnceLock::new(),
            database,
            stored_identity,
            admission: tokio::sync::Mutex::default(),
            last_drawn: Mutex::default(),
            tickets: Tickets::default(),
            clock_skew_max_ms: i64::try_from(config.clock_skew_max_ms).unwrap_or(i64::MAX),
            admin_keys: AdminKeys::new(config)?,
            peer_addr: config.peer_advertise().to_owned(),
            url: config.advertise(),
            join: config.join().to_vec(),
            wants_vote: config.voter,
            avoids_leading: config.avoid_leading,
            // One heartbeat is in flight at a time, so the last confirmed one is up to two round trips old.
            round_trip_max_ms: config.election_ms.saturating_sub(config.heartbeat_ms) / 2,
            check_hours: config.check_hours,
            default_host: environment.default_host,
            forward_target: OnceLock::new(),
            caught_up: AtomicBool::new(false),
            responses: members::LastResponses::default(),
            backup: Mutex::default(),
            warnings: Mutex::default(),
            judgement: Mutex::default(),
            renewing: AtomicBool::new(false),
            handover: Mutex::new(None),
            compaction: watch::Sender::new(None),
        }));
        node.open(config, tls, environment.is_alone).await.map(|()| node)
    }

    /// Lets peers in, and starts the tasks.
    async fn open(&self, config: &Config, tls: Option<Arc<Keys>>, is_alone: bool) -> Result<()> {
        let routes = self.database().raft().routes().merge(peer_api::routes(self.clone()));
        // Before peers can poll this node, which would seem to lack the option.
        backup::start(self, config)?;
        if !is_alone {
            listen(&config.peer_listen, routes, tls).await?;
        }
        self.start_tasks(config);
        Ok(())
    }

    fn start_tasks(&self, config: &Config) {
        use crate::database::RunOn::{AnyNode, AnyNodeAndElection};
        if self.database().quarantine().is_none() {
            tokio::spawn(self.clone().enter());
            tokio::spawn(self.clone().watch_divergence());
        }
        self.database().start_tasks();
        tokio::spawn(self.watches().end_watches());
        let tasks = self.database().runner(self.clone());
        tasks.spawn(Task::Clocks, AnyNodeAndElection, |node, rounds| {
            clock::Rounds::compare(rounds, node).boxed()
        });
        tasks.spawn(Task::Members, AnyNodeAndElection, |node, seen| {
            events::poll(node, seen).boxed()
        });
        tasks.spawn(Task::Integrity, AnyNode, |node, due| integrity::check(node, due).boxed());
        tasks.spawn(Task::Join, AnyNode, |node, ()| node.check_join().boxed());
        tasks.spawn(Task::Removal, AnyNode, |node, ()| join::check_early_removal(node).boxed());
        tasks.spawn(Task::BucketTimes, AnyNode, |node, ()| node.check_bucket_times().boxed());
        if config.can_be_reached() {
            tasks.spawn(Task::Address, AnyNode, |node, told| address::announce(node, told).boxed());
        }
        tasks
            .spawn(Task::Handover, AnyNode, |node, failed| node.reconsider_leading(failed).boxed());
        // Not on Raft's thread, which may be the one that hangs.
        let _clients = self.0.host.clients.enter();
        tasks.spawn(Task::DiskStall, AnyNode, |node, was| node.log_stall(was).boxed());
    }

    /// Enters a cluster, then waits until this node has applied what the leader has.
    async fn enter(self) {
        if let Err(error) = join::enter_cluster(&self, &self.0.join).await {
            return self.0.host.fail(&error.to_string());
        }
        self.database().catch_up().await;
        self.0.caught_up.store(true, Ordering::Relaxed);
        self.reach_floor().await;
        tracing::info!(node = self.0.host.identity.node_id, url = self.0.url, "ready");
        if self.0.wants_vote {
            voting::become_voter(self).await;
        }
    }

    /// Waits until this node cannot go on, and returns the reason. The process should exit with an error.
    pub async fn failed(&self) -> String {
        let mut failure = self.0.host.failure.subscribe();
        match failure.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => String::new(),
        }
    }

    /// The host of [`Environment::default_host`].
    pub fn default_host(&self) -> Option<&HostName> {
        self.0.default_host.as_ref()
    }

    /// Waits until leadership is handed over after [`Node::begin_shutdown`], as far as that is possible.
    pub async fn handed_over(&self) {
        let handover = self.0.handover.lock().take();
        if let Some(handover) = handover {
            // An error means that it panicked; the node stops either way.
            let _ = handover.await;
        }
    }

    /// Turns readiness off and hands leadership to another voter in the background, so that clients hardly notice.
    /// Requests are still served. A second call does nothing more.
    pub fn begin_shutdown(&self) {
        if !self.0.host.shutting_down.send_replace(true) {
            let handover = tokio::spawn(self.clone().hand_over());
            *self.0.handover.lock() = Some(handover);
        }
    }

    /// Waits until leadership is handed over, then stops the database. To be called once no request is under way.
    pub fn shutdown(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.begin_shutdown();
            self.handed_over().await;
            self.database().shutdown().await
        })
    }
}
