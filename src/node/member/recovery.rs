//! `--force-new-cluster`: a survivor becomes a cluster of its own after the majority is lost for good.
//!
//! First the data directory gets a new cluster id: nodes of the old cluster that come back are strangers then, and cannot
//! undo anything. Then the whole log is applied, and continues at a new index with this node as the only member.
//! Both steps can be repeated, if a crash comes between them.
//!
//! The last step leaves a mark. While it is there, the option does nothing: left in a service file, it would split off a
//! cluster at each start. A start without the option removes the mark.

use std::path::Path;

use kvdb_backup::store::Store;
use kvdb_backup::{Keys, Timeline, timelines};
use kvdb_engine::clock::{ClockAndRandom, random_name, wall_ms};
use kvdb_replica::peer::{NodeId, Peer};
use kvdb_replica::raft;
use kvdb_replica::raft::log::LogStore;
use kvdb_replica::storage::{DataDir, Identity, State, Tuning, Workspace};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::forget_nodes;
use kvdb_rows::kv::store::{cluster_version, nodes};
use kvdb_rows::mutant::Mutant;
use kvdb_rows::{mutant, version};

use super::own_id;
use super::peer_messages::Hello;
use crate::config::Config;
use crate::database::reject_lost_log;

/// The port for clients, if nothing else is said; that for nodes is the next.
const DEFAULT_PORT: u16 = 7400;
/// More entries than an old cluster can have written after the last one that is known.
const SKIPPED: u64 = 1 << 40;

/// The index and the time at which a recovered cluster begins. The index is the time in microseconds, which grows faster
/// than any log, so no two recoveries share a revision, and which stays below 2^53. If the clock is wrong, it is random.
fn beginning(end: u64) -> (u64, u64) {
    let now = wall_ms();
    let index = match now * 1000 {
        _ if mutant::is(Mutant::RevisionsReused) => end + SKIPPED,
        micros if micros > end.max(SKIPPED) => micros,
        _ => end + SKIPPED + ClockAndRandom::default().seed() % SKIPPED,
    };
    (index, now)
}

/// The options of `--force-new-cluster`.
#[derive(Clone, Copy, Debug)]
pub struct Force {
    /// True to continue even if the backup has entries that this node lacks.
    pub ignores_backup: bool,
}

/// Prepares the data directory of a node that is not running: with `force`, it becomes a new cluster.
pub async fn prepare_data(config: &Config, force: Option<Force>) -> Result<()> {
    Workspace::reject_unfinished(config.data())?;
    let data = DataDir::open(config.data())?;
    match force {
        Some(force) => force_new_cluster(config, &data, force).await,
        None => data.set_forced(false),
    }
}

/// Fails if the cluster still has a leader: then nothing is lost, and two clusters would take writes.
async fn reject_majority(config: &Config, identity: &Identity) -> Result<()> {
    let tls = config.load_peer_tls(identity.node_id)?;
    let Some(peers) = own_id::stranger(config, identity.node_id, tls)? else { return Ok(()) };
    for address in config.join().iter().filter(|address| *address != config.peer_advertise()) {
        if let Some(why) = peers.rejection(address).await {
            let remedy = "check --cluster-secret and the certificates, or stop that node";
            return Err(Error::Conflict(format!(
                "the majority may not be lost, because {address} responds with {why}: {remedy}"
            )));
        }
    }
    let others = own_id::introductions(&peers, config).await;
    let led = others.into_iter().find(|other| {
        let leader = other.leader_addr.as_deref();
        other.cluster_id == identity.cluster_id
            && leader.is_some_and(|leader| leader != config.peer_advertise())
    });
    match led {
        None => Ok(()),
        Some(Hello { node_id, peer_addr, .. }) => Err(Error::Conflict(format!(
            "node {node_id} at {peer_addr} is of the same cluster and knows its leader: the majority is there. Start this \
             node without --force-new-cluster, or retry in a few seconds if the others have just stopped"
        ))),
    }
}

/// Fails if the backup has entries after this node's last, or cannot be read.
async fn reject_newer_backup(config: &Config, cluster: &str, last: u64) -> Result<()> {
    let Some(place) = &config.backup_to else { return Ok(()) };
    let keys = Keys::load(config.backup_key_file.as_deref())?;
    let end = async {
        let store = Store::open(place, false, keys.into(), |_| ())?;
        Ok::<_, Error>(timelines(&store, cluster).await?.last().and_then(Timeline::end))
    };
    match end.await {
        Ok(Some(end)) if end.index > last => Err(Error::Conflict(format!(
            "the backup is newer than this node: it ends at {end}, and this node's log at entry {last}. To keep the writes in \
             between, run `kvdb restore --from {place} --cluster {cluster} --data NEW_DIRECTORY` instead. To discard them, add \
             --ignore-backup"
        ))),
        Ok(_) => Ok(()),
        Err(error) => Err(Error::Conflict(format!(
            "the backup cannot be read, and may have later writes than this node: {error}. Make it readable, or continue without \
             it by --ignore-backup"
        ))),
    }
}

/// Founds a cluster of one node on a restored state. `end` is the last entry that any backup of the old cluster has.
pub async fn found_restored(data: &Path, node_id: NodeId, end: u64) -> Result<()> {
    let data = DataDir::open(data)?;
    let instance = random_name();
    // The node tells its true addresses once it has others.
    let peer = Peer {
        peer_addr: format!("127.0.0.1:{}", DEFAULT_PORT + 1),
        url: format!("http://127.0.0.1:{DEFAULT_PORT}"),
        instance: instance.clone(),
    };
    let state = State::open(&data, Tuning::default())?;
    let log = LogStore::open(&data.log())?;
    state.stop_waiting();
    log.stop_waiting();
    let mut batch = state.batch();
    forget_nodes(&mut batch, &nodes(&*state.view())?)?;
    batch.commit()?;
    raft::found_alone(&state, &log, beginning(end), node_id, peer).await?;
    log.close()?;
    let cluster_version = cluster_version(&*state.view())?;
    state.close()?;
    // Last: without it, no node starts on a half-made directory.
    data.set_identity(&Identity {
        node_id,
        instance,
        cluster_id: Some(random_name()),
        founding: false,
        cluster_version,
    })
}

async fn force_new_cluster(config: &Config, data: &DataDir, force: Force) -> Result<()> {
    if data.is_forced() {
        tracing::warn!(
            "this node has made a new cluster already: start it without --force-new-cluster"
        );
        return Ok(());
    }
    let Some(identity) = data.identity()?.filter(|identity| identity.cluster_id.is_some()) else {
        return Err(Error::Conflict(
            "--force-new-cluster needs the data of a member, and this directory has none: start without it"
                .to_owned(),
        ));
    };
    let node_id = own_id::choose(data, config).await?;
    if node_id != identity.node_id {
        return Err(Error::Conflict(format!(
            "the data directory belongs to node {}, and --node-id says {node_id}",
            identity.node_id
        )));
    }
    reject_majority(config, &identity).await?;
    let peer = Peer {
        peer_addr: config.peer_advertise().to_owned(),
        url: config.advertise(),
        instance: identity.instance.clone(),
    };
    let (old, new) = (identity.cluster_id.clone().unwrap_or_default(), random_name());
    let (state, log) = (State::open(data, Tuning::default())?, LogStore::open(&data.log())?);
    reject_lost_log(&state, &log)?;
    if !force.ignores_backup {
        let last = raft::applied_index(&*state.view())?.max(*log.appended().borrow());
        reject_newer_backup(config, &old, last).await?;
    }
    let identity = Identity { cluster_id: Some(new.clone()), founding: false, ..identity };
    data.set_identity(&identity)?;
    // The new cluster has no backup yet.
    let _ = std::fs::remove_file(data.backup_record());
    let last_index = raft::apply_log(&state, &log)?;
    let cluster_version = cluster_version(&*state.view())?.max(identity.cluster_version);
    version::check_known(cluster_version)?;
    data.set_identity(&Identity { cluster_version, ..identity })?;
    raft::found_alone(&state, &log, beginning(last_index), node_id, peer).await?;
    state.close()?;
    log.close()?;
    data.set_divergence(None)?;
    data.set_forced(true)?;
    if let Some(why) = data.corruption()? {
        tracing::warn!(why, "the data of this node is damaged, and now the only copy");
        data.set_corruption(None)?;
    }
    tracing::warn!(
        old,
        new,
        last_index,
        "this node is a new cluster of its own. Acknowledged writes that it had not received are lost, and writes that \
         were never acknowledged may appear. Start the other nodes on empty data directories, with new ids"
    );
    Ok(())
}
