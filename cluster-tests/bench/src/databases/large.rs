//! A full and a nearly empty KVdb cluster, whose reads from disk can be delayed.

use std::path::Path;

use cluster_tests::lab::Delays;
use cluster_tests::launch::Launch;
use cluster_tests::process::binary;
use cluster_tests::tools::released_binary;

use super::kvdb::KvdbCluster;
use super::{DatabaseCluster as _, Dataset};
use crate::clients::kvdb_http::VALUES;

/// The name of the script that swaps the values of the keys `a` and `b`.
pub const SCRIPT: &str = "swap";
const SOURCE: &str = "local a, b = assert((kvdb.get(kvdb.var.a))), assert((kvdb.get(kvdb.var.b)))
kvdb.set(kvdb.var.a, b) kvdb.set(kvdb.var.b, a)";
/// After a restart, the state's memory has this many bytes for each key: about a fifth of the data.
const MEMORY_PER_KEY: u64 = 54;

/// The two clusters.
pub struct LargeClusters {
    pub(crate) full: KvdbCluster,
    pub(crate) small: KvdbCluster,
    pub(crate) many: u64,
    pub(crate) few: u64,
    pub(crate) delays: Delays,
}

impl LargeClusters {
    pub(crate) fn start(
        dir: &Path,
        (many, few): (u64, u64),
        start: impl Fn(&str, &Launch) -> Result<KvdbCluster, String>,
    ) -> Result<Self, String> {
        let delays = Delays::build(dir)?;
        // The release founds the clusters, so that it can run on their files later.
        let launch = Launch::of(3)
            .env(delays.add_to(Vec::new()))
            .binary(&released_binary().unwrap_or_else(binary));
        let fill = |name, keys| {
            let mut own = start(name, &launch)?;
            own.restart_with(&binary())?;
            own.put_script(VALUES, SCRIPT, SOURCE)?;
            own.insert(&Dataset::values(VALUES, 0..keys))?;
            own.settle().map(|()| own)
        };
        Ok(LargeClusters { small: fill("few", few)?, full: fill("many", many)?, many, few, delays })
    }

    /// Restarts the full cluster with a cache that is much smaller than its data.
    pub(crate) fn restart(&mut self, binary: &Path) -> Result<(), String> {
        let memory = (self.many * MEMORY_PER_KEY).max(16 << 20).to_string();
        for id in self.full.cluster.ids() {
            self.full.cluster.process(id).set_flag("--state-memory-bytes", &memory);
        }
        self.full.restart_with(binary)
    }
}
