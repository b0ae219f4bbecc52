//! A node's identity on disk: its number, its data directory, its cluster, and the version that the cluster works by.

use std::sync::Arc;

use kvdb_engine::clock::random_name;
use kvdb_replica::peer::PeerIdentity;
use kvdb_replica::storage::{DataDir, Identity};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::version::FIRST;
use parking_lot::Mutex;

use super::Node;
use crate::config::Config;

/// The data directory with its identity, which changes only here.
pub(super) struct StoredIdentity {
    pub(super) data: DataDir,
    identity: Mutex<Identity>,
}

impl StoredIdentity {
    /// Reads the identity of a data directory, and makes one for a new directory.
    pub(super) fn open(data: DataDir, node_id: u64) -> Result<Self> {
        let identity = match data.identity()? {
            Some(identity) if identity.node_id == node_id => identity,
            // It never got into a cluster: nothing depends on its id.
            Some(identity) if identity.cluster_id.is_none() => {
                let identity = Identity { node_id, ..identity };
                data.set_identity(&identity)?;
                identity
            }
            Some(identity) => {
                return Err(Error::Conflict(format!(
                    "the data directory belongs to node {}, and --node-id says {node_id}",
                    identity.node_id
                )));
            }
            None => {
                let (instance, cluster_id) = (random_name(), None);
                let (founding, cluster_version) = (false, FIRST);
                let identity =
                    Identity { node_id, instance, cluster_id, founding, cluster_version };
                data.set_identity(&identity)?;
                identity
            }
        };
        Ok(StoredIdentity { data, identity: Mutex::new(identity) })
    }

    /// The identity as it is on disk.
    pub(super) fn get(&self) -> Identity {
        self.identity.lock().clone()
    }

    /// Writes the identity again, in case its file is damaged.
    pub(super) fn rewrite(&self) -> Result<()> {
        self.data.set_identity(&self.identity.lock())
    }

    /// Reads and changes the identity on disk, as one step.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Identity) -> Result<T>) -> Result<T> {
        let mut identity = self.identity.lock();
        let mut changed = identity.clone();
        let result = change(&mut changed)?;
        if changed != *identity {
            self.data.set_identity(&changed)?;
            *identity = changed;
        }
        Ok(result)
    }
}

/// Makes the identity with which a node signs its requests to peers.
pub(super) fn peer_identity(stored: &Identity, config: &Config) -> Arc<PeerIdentity> {
    // A node without a configured secret has no peers: a random secret keeps everybody out.
    let secret = config
        .cluster_secret
        .as_ref()
        .map_or_else(random_name, |secret| secret.expose().to_owned());
    let Identity { node_id, instance, cluster_id, .. } = stored.clone();
    let mut identity = PeerIdentity::new(node_id, instance, cluster_id, &secret);
    if let Some(other) = &config.other_cluster_secret {
        identity = identity.with_other_secret(other.expose());
    }
    identity.set_cluster_version(stored.cluster_version);
    Arc::new(identity)
}

impl Node {
    /// The identity as it is on disk.
    pub(super) fn stored_identity(&self) -> Identity {
        self.0.stored_identity.get()
    }

    /// Reads and changes the identity on disk, as one step.
    pub(super) fn update_identity<T>(
        &self,
        change: impl FnOnce(&mut Identity) -> Result<T>,
    ) -> Result<T> {
        self.0.stored_identity.update(change)
    }
}
