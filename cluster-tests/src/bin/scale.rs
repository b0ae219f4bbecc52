//! `scale`: an operator's long procedures on gigabytes of data.

use clap::Parser;
use cluster_tests::launch::Launch;
use cluster_tests::scale::{self, Plan};
use cluster_tests::scenario::Scenario;

/// Loads random values into three nodes. Then, under steady writes, it replaces a node, makes a backup, scrubs, compacts,
/// restores and restarts, and compares the data with its own record.
///
/// KVDB_BIN names the binary. The data goes to TMPDIR, which needs about nine times its size.
///
/// Examples:
///   scale --gib 6
///   scale --gib 1 --memory-mib 0
#[derive(Parser)]
#[command(verbatim_doc_comment)]
struct Cli {
    /// The size of the data.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..=1 << 20))]
    gib: u64,
    /// The memory limit of each node, which needs root; 0 for none.
    #[arg(long, default_value_t = 1024)]
    memory_mib: u32,
    /// End after loading the data.
    #[arg(long)]
    only_load: bool,
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let Cli { gib, memory_mib, only_load } = Cli::parse();
    let memory_bytes = (memory_mib > 0).then_some(u64::from(memory_mib) << 20);
    // No scheduled scrub may disturb the figures.
    let launch = Launch::of(3).flag("--check-hours", 0);
    let plan = Plan { bytes: gib << 30, memory_bytes, writes_per_second: None, launch, only_load };
    scale::run(&Scenario::begin_on_disk("scale"), &plan).await;
}
