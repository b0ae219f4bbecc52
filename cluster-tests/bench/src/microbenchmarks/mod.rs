//! The microbenchmarks: the steps from a request to applied writes, each measured alone with constant input.
//!
//! Each calls public functions of the library, so it runs the code of a real call and not a copy.
//! `instructions/` counts their instructions, which are the same on a busy machine, and compares them with the
//! table in the repository.
//!
//! A microbenchmark that handles a batch counts as many calls, so all figures are per call. `start` creates
//! what it needs first (a filled state, a node), and `prepare` does what must happen between two runs (wait for
//! a disk); neither is measured. It runs on one thread, and only the instructions of that thread are counted.
//! Where it *waits*, other threads do a part of the call meanwhile, so its instructions are counted, and its
//! time is not measured.
//!
//! To add one: write a function that returns a [`Routine`], add a row to [`MICROBENCHMARKS`], and run `make
//! bench-check UPDATE=1`.

mod apply;
mod codec;
mod commit;
mod execute;
mod fixture;
mod http;
mod log;
mod microbenchmark;
mod script;

use kvdb_rows::error::Result;

pub use microbenchmark::{Microbenchmark, Routine, measured};

const fn bench(
    name: &'static str,
    what: &'static str,
    calls: usize,
    start: fn() -> Result<Routine>,
) -> Microbenchmark {
    Microbenchmark { name, what, calls: calls as u64, waits: false, start }
}

const fn waiting(
    name: &'static str,
    what: &'static str,
    calls: usize,
    start: fn() -> Result<Routine>,
) -> Microbenchmark {
    Microbenchmark { name, what, calls: calls as u64, waits: true, start }
}

/// All microbenchmarks, in the order in which a call goes through them.
pub const MICROBENCHMARKS: &[Microbenchmark] = &[
    bench("edge_livez", "a request that asks for nothing: taken apart, answered", 1, http::livez),
    bench(
        "edge_get_stale",
        "GET of a key from this node's state, the whole HTTP layer",
        1,
        http::stale,
    ),
    waiting("edge_get", "GET of a key after a read index: its HTTP thread", 1, http::get),
    waiting("edge_put", "PUT of 256 bytes: its HTTP thread", 1, http::put),
    waiting("edge_script", "POST of a transfer: its HTTP thread", 1, http::script),
    waiting("edge_lines", "a PUT of 256 bytes as one of 64 lines in a request", BATCH, http::lines),
    bench("read_key", "a view of the state, the bucket, the grant, a key", 1, execute::read_key),
    bench("execute_put", "PUT run ahead of the log and encoded", BATCH, execute::put),
    bench("overlay", "two keys read and set over what is in flight", BATCH, execute::overlay),
    bench("script_counter", "a counter's script", 1, script::counter),
    bench("script_transfer", "a transfer's script: two reads, two writes", 1, script::transfer),
    bench("script_json", "a script that reads and writes JSON values", 1, script::json),
    bench("script_input", "a script that declares three parameters", 1, script::input),
    bench("script_by_hand", "the same checks without `kvdb.input`", 1, script::by_hand),
    bench("encode_command", "a command of a PUT of 256 bytes, to bytes", 1, codec::encode_command),
    bench("decode_command", "the same from bytes", 1, codec::decode_command),
    bench("encode_entries", "entries for a follower, to bytes", BATCH, codec::encode_entries),
    bench("decode_entries", "the same from bytes", BATCH, codec::decode_entries),
    bench("log_append", "entries handed to the log, without the fsync", BATCH, log::append),
    waiting("commit", "a command committed alone: Raft and messages, three nodes", 1, commit::one),
    waiting("commit_batch", "the same for each of 64 commands together", BATCH, commit::batch),
    bench("apply_put", "PUTs applied to RocksDB, one batch", BATCH, apply::put_on_disk),
    bench("apply_put_memory", "PUTs applied to the store in memory", BATCH, apply::put_in_memory),
    bench(
        "apply_transfer",
        "transfers applied to RocksDB, one batch",
        BATCH,
        apply::transfer_on_disk,
    ),
    bench(
        "apply_transfer_memory",
        "transfers applied to the store in memory",
        BATCH,
        apply::transfer_in_memory,
    ),
];

/// Commands in a batch: the most that the leader runs for a bucket at a time.
const BATCH: usize = fixture::BATCH;

/// Finds a microbenchmark by its name.
pub fn find_microbenchmark(name: &str) -> Option<&'static Microbenchmark> {
    MICROBENCHMARKS.iter().find(|benchmark| benchmark.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_microbenchmark_runs() {
        for benchmark in MICROBENCHMARKS {
            let Routine { mut prepare, mut run } = benchmark.start().unwrap();
            for _ in 0..3 {
                prepare.iter_mut().for_each(|prepare| prepare());
                measured(&mut run);
            }
        }
    }

    #[test]
    fn microbenchmarks_are_found_by_name() {
        for benchmark in MICROBENCHMARKS {
            assert_eq!(find_microbenchmark(benchmark.name).unwrap().what, benchmark.what);
            assert!(!benchmark.name.contains(char::is_whitespace), "a word in the table");
        }
    }
}
