//! A base whose upload was interrupted, and the node that can continue it.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvdb_rows::error::Result;
use serde::{Deserialize, Serialize};

use super::catalog::Base;
use super::parts::{Manifest, is_sealed, seal};
use super::store::Store;
use super::timeline::Timeline;

/// The progress of a base. It contains a key, so it stays on the node and out of the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Unfinished {
    /// The name of its folder.
    pub(super) name: String,
    /// Its description, with the parts that are in the store.
    pub manifest: Manifest,
    /// The last key of these parts.
    pub last_key: Bytes,
    /// True if the store had no backup of this cluster.
    pub(super) is_first: bool,
}

impl Unfinished {
    /// Encodes it with a checksum: a damaged key would omit rows from the base.
    pub fn encode(&self) -> Result<Bytes> {
        seal(self)
    }

    /// Decodes it; `None` if it is damaged.
    pub fn decode(text: &[u8]) -> Option<Self> {
        serde_json::from_slice(text).ok().filter(|_| is_sealed(text))
    }

    /// Its timeline, with the log after the base. `None` if the base is no longer needed, or can no longer be completed.
    pub(super) async fn timeline(&self, store: &Store, cluster: &str) -> Result<Option<Timeline>> {
        let parts = store.list(&self.name, "").await?.into_iter();
        let sizes: BTreeMap<_, _> = parts.map(|part| (part.name, part.bytes)).collect();
        let has_parts = (1..).zip(&self.manifest.parts).all(|(number, part)| {
            sizes.get(&Base::part_name(&self.name, number)) == Some(&part.bytes)
        });
        if !has_parts || self.manifest.recipient != store.keys.recipient() {
            return Ok(None);
        }
        let mut timelines = Timeline::list(store, cluster).await?;
        while let Some(mut timeline) = timelines.pop() {
            timeline.read_bases(store, Some(u64::MAX)).await?;
            if self.name.split('/').next() != Some(&timeline.name) {
                if timeline.is_established() {
                    break;
                }
                continue;
            }
            let index = self.manifest.index;
            if timeline.bases.last().is_some_and(|base| base.manifest.index >= index) {
                break;
            }
            timeline.last = timeline.last.max(self.manifest.position());
            timeline.recipient.clone_from(&self.manifest.recipient);
            timeline.read_ranges(store, index).await?;
            return Ok(Some(timeline));
        }
        Ok(None)
    }
}
