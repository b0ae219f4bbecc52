//! Figures and digests of the database on this node.

use std::sync::atomic::Ordering;

use kvdb_engine::api::{BucketDigest, Digest};
use kvdb_replica::raft::applied_index;
use kvdb_rows::error::Result;
use kvdb_rows::kv::store;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use kvdb_rows::progress::Progress;

use super::Database;

impl Database {
    /// Returns true if the leader said that this node is not a member.
    pub fn is_removed(&self) -> bool {
        self.0.removed.load(Ordering::Relaxed)
    }

    /// The progress of the scrub, if one is running.
    pub fn scrub_progress(&self) -> Option<Progress> {
        self.0.scrub_meter.read()
    }

    /// Entries appended to the log since the start, and the syncs that it took.
    pub fn log_activity(&self) -> (u64, u64) {
        (self.0.log.appended_entries(), self.0.log.fsyncs())
    }

    /// Messages of Raft sent to peers since the start, and their bytes.
    pub fn peer_traffic(&self) -> (u64, u64) {
        self.0.raft.traffic()
    }

    /// Digests of the local state, all of one moment. If two nodes differ at the same applied index, one of them is
    /// damaged.
    pub fn digest(&self) -> Result<Digest> {
        let (view, rescued_index) = self.own_view();
        let mut metas = store::buckets(&*view)?;
        if mutant::is(Mutant::LyingDigest) {
            metas.iter_mut().for_each(|(_, meta)| meta.digest = 0);
        }
        let applied_index = rescued_index.unwrap_or(applied_index(&*view)?);
        let digest = store::digest(&metas)?;
        let buckets = metas
            .into_iter()
            .map(|(id, meta)| BucketDigest {
                name: meta.name.into(),
                id: id.0,
                revision: meta.revision,
                keys: meta.counts.keys,
                bytes: meta.counts.bytes,
                digest: format!("{:032x}", meta.digest),
            })
            .collect();
        Ok(Digest { applied_index, digest, buckets })
    }
}
