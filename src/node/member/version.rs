//! The version that the cluster works by, and raising it. [`kvdb_rows::version`] explains the rules.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use kvdb_engine::api::{MemberVersion, Versions};
use kvdb_replica::peer::{MemberInfo, PeerIdentity};
use kvdb_replica::raft::BeforeVersion;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::version;
use kvdb_rows::version::{FLOOR, VERSION};

use super::Node;
use super::identity::StoredIdentity;
use super::peer_messages::RAISE;

/// Prepares a node for a version of the cluster: the data directory refuses older binaries from then on, and this node
/// refuses those that run them. The version is committed by then.
pub(super) fn before_version(
    stored: &Arc<StoredIdentity>,
    identity: &Arc<PeerIdentity>,
) -> BeforeVersion {
    let (stored, identity) = (Arc::clone(stored), Arc::clone(identity));
    Arc::new(move |cluster| {
        version::check_known(cluster)?;
        if cluster <= identity.cluster_version() {
            return Ok(());
        }
        stored.update(|identity| {
            identity.cluster_version = cluster;
            Ok(())
        })?;
        identity.set_cluster_version(cluster);
        tracing::info!(version = cluster, "the cluster works by a newer version");
        Ok(())
    })
}

impl Node {
    /// The version that the cluster works by.
    pub fn cluster_version(&self) -> u32 {
        self.0.host.identity.cluster_version()
    }

    /// The versions of the cluster and of its members. A member that does not answer has none.
    pub async fn versions(&self) -> Versions {
        let members = self.database().raft().members();
        let ask = async |member: &MemberInfo| {
            let version = match member.id == self.0.host.identity.node_id {
                true => Some(VERSION),
                false => self.0.host.peers.version_of_member(member).await.ok(),
            };
            MemberVersion { id: member.id, version }
        };
        let members: Vec<_> = join_all(members.iter().map(ask)).await;
        let common = members.iter().map(|member| member.version).min().flatten();
        Versions { version: self.cluster_version(), common, members }
    }

    /// Waits until the cluster's version is one at which this node may serve. A leader of this release sees to that.
    pub(super) async fn reach_floor(&self) {
        if self.cluster_version() >= FLOOR {
            return;
        }
        tracing::warn!(
            version = self.cluster_version(),
            "waiting for cluster version {FLOOR}: a leader of this release raises it, and an older one needs `kvdb cluster version --raise`"
        );
        // The node holds the sender, so this cannot fail.
        let mut applied = self.database().raft().applied_index();
        let _ = applied.wait_for(|_| self.cluster_version() >= FLOOR).await;
    }

    /// The reason why this node is not ready, with the remedy, if the cluster is too old for it.
    pub fn version_problem(&self) -> Option<String> {
        if self.cluster_version() >= FLOOR {
            return None;
        }
        match self.0.caught_up.load(Ordering::Relaxed) {
            true => Some(self.unfinalized()),
            false => self.0.host.identity.outdated_peer(),
        }
    }

    fn unfinalized(&self) -> String {
        format!(
            "the cluster has version {}, and this release needs {FLOOR}: run `kvdb cluster version --raise`",
            self.cluster_version()
        )
    }

    /// Raises the cluster's version to the newest that all members know. Any node can be asked.
    pub async fn raise_version(&self) -> Result<()> {
        let versions = self.versions().await;
        let to = newest(&versions)?;
        if to <= versions.version {
            return Ok(());
        }
        match self.database().leads() {
            true => self.raise_own_version(to).await?,
            false => self.database().request_leader(RAISE, &to).await?,
        }
        // This node's own answers must have the new version from now on.
        self.database().linearizable_view().await.map(drop).map_err(|error| {
            Error::Unknown(format!("it is raised, but this node does not know it yet: {error}"))
        })
    }

    /// The same, on the leader.
    pub(super) async fn raise_own_version(&self, to: u32) -> Result<()> {
        // By then it has raised the version to the floor.
        self.database().ready().await?;
        let _no_joins = self.0.admission.lock().await;
        let versions = self.versions().await;
        if to > newest(&versions)? {
            return Err(Error::Conflict(format!("not all members know version {to}")));
        }
        if to > versions.version {
            self.database().set_cluster_version(to).await?;
        }
        Ok(())
    }
}

/// The newest version that the cluster's can be raised to. Fails if a member does not answer, or knows no newer one
/// than the cluster's while this node does.
fn newest(versions: &Versions) -> Result<u32> {
    if versions.version >= VERSION {
        return Ok(versions.version);
    }
    let silent = versions.members.iter().find(|member| member.version.is_none());
    if let Some(silent) = silent {
        return Err(Error::Conflict(format!(
            "node {} does not answer: start it, or remove it from the cluster, then try again",
            silent.id
        )));
    }
    let oldest = versions.members.iter().min_by_key(|member| member.version);
    let Some(MemberVersion { id, version: Some(oldest) }) = oldest else { return Ok(VERSION) };
    if *oldest <= versions.version {
        return Err(Error::Conflict(format!(
            "the binary of node {id} knows versions up to {oldest}: install the new one there first"
        )));
    }
    Ok(VERSION.min(*oldest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions(cluster: u32, members: &[Option<u32>]) -> Versions {
        let members =
            members.iter().zip(1..).map(|(version, id)| MemberVersion { id, version: *version });
        Versions { version: cluster, common: None, members: members.collect() }
    }

    #[test]
    fn a_version_is_raised_only_if_every_member_knows_it() {
        assert_eq!(newest(&versions(1, &[Some(2), Some(2)])), Ok(2));
        assert_eq!(newest(&versions(1, &[Some(2), Some(3)])), Ok(2), "node 1 does not know 3");
        assert_eq!(
            newest(&versions(1, &[Some(VERSION + 1)])),
            Ok(VERSION),
            "this binary knows no later one"
        );
        assert_eq!(
            newest(&versions(VERSION, &[Some(VERSION), None])),
            Ok(VERSION),
            "there is nothing to raise"
        );
        let refused = |members: &[_]| newest(&versions(1, members)).unwrap_err().to_string();
        assert!(refused(&[Some(2), None, Some(1)]).starts_with("node 2 does not answer"));
        assert!(refused(&[Some(2), Some(2), Some(1)]).starts_with("the binary of node 3"));
    }
}
