//! The program `kvdb`. What it does is in [`kvdb::cli`].

use std::process::ExitCode;

/// Also replaces `malloc`, for RocksDB's memory and Luau's. With the system's, a loaded leader spends a fifth of its time in
/// it.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options. By default, it trims a thread's cache after each 64 KiB of allocations, which is less than one batch of
/// requests takes. Refilling the cache then costs a fifth of the allocator's time. For the same reason, the cache holds a
/// whole batch of larger objects, such as the futures of requests. Without its background threads, an idle node never returns
/// memory. Each arena holds some memory, and by default there are four for each core.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "jemalloc finds its options by this name")]
#[unsafe(export_name = "malloc_conf")]
static ALLOCATOR_OPTIONS: &[u8; 90] =
    b"narenas:8,background_thread:true,tcache_gc_incr_bytes:8388608,tcache_nslots_small_min:128\0";

// Cargo turns the feature on for the program too if it builds a test or an example in the same run.
const _: () = assert!(
    cfg!(debug_assertions) || !kvdb_rows::IN_UNIT_TESTS,
    "a release must not have the feature `testing`: build it with `--bin kvdb` alone"
);

fn main() -> ExitCode {
    disable_huge_pages();
    abort_on_panic();
    kvdb::cli::main()
}

/// Makes the kernel give memory in pages of 4 KiB. With pages of 2 MiB, one touched byte takes 2 MiB: a new
/// node takes 27 MiB more, one with a million keys 45 MiB.
fn disable_huge_pages() {
    // An error means that this kernel has no huge pages.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Makes a panic end the process. A panic is a bug that may leave the state half changed; after a restart,
/// the state is made from the log again. This is a hook and not `panic = "abort"`, because Luau's exceptions
/// must be able to pass through Rust frames.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}
