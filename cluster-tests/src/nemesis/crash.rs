//! Crashes at chosen moments: at the Nth system call of a kind, or soon after a start.
//!
//! A node is started under `strace`, which kills it as it enters the call. All that it had written stays, as
//! after any `kill -9`; the point is the moment, between two steps that belong together. `strace` counts for
//! each thread on its own. Its `--seccomp-bpf`, which would cost less, cannot inject a signal.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{Evidence, Fault, Kind, Task, Testbed, node, pick};
use crate::lab::Needs;
use crate::launch::ADMIN_KEY;

/// Maximum time until a node makes the call.
const MEET: Duration = Duration::from_secs(15);
/// Time between two snapshots that are requested meanwhile.
const SNAPSHOT_EVERY: Duration = Duration::from_secs(1);
/// Kills of a loop.
const KILLS: u32 = 20;
/// Milliseconds between a start and the kill, in a loop.
const ALIVE_MS: std::ops::RangeInclusive<u64> = 50..=500;

/// Crashes at chosen moments.
pub(super) const KINDS: &[Kind] = &[
    Kind {
        name: "crash-at-fsync",
        about: "a node dies as it enters its Nth sync",
        needs: Needs::Tracing,
        alone: false,
        draw: |testbed| Crash::draw(testbed, "fsync,fdatasync,sync_file_range", 120, false),
    },
    Kind {
        name: "crash-at-rename",
        about: "a node dies as it enters its Nth change of a name or of a file's size",
        needs: Needs::Tracing,
        alone: false,
        draw: |testbed| Crash::draw(testbed, NAMES, 25, false),
    },
    Kind {
        name: "crash-at-write",
        about: "a node dies as it enters its Nth write to any file or connection, or to its log",
        needs: Needs::Tracing,
        alone: false,
        draw: |testbed| {
            let to_log = testbed.rng.bool();
            Crash::draw(
                testbed,
                "write,writev,pwrite64,pwritev",
                if to_log { 80 } else { 800 },
                to_log,
            )
        },
    },
    Kind {
        name: "crash-loop",
        about: "a node is killed again and again, soon after each start",
        needs: Needs::Processes,
        alone: false,
        draw: |testbed| pick::one(testbed).map(|node| Box::new(Loop { node }) as Box<dyn Fault>),
    },
];

/// Calls that change a directory, or cut a file.
const NAMES: &str = "rename,renameat,renameat2,link,linkat,unlink,unlinkat,ftruncate,fallocate";

struct Crash {
    node: u64,
    calls: &'static str,
    /// The number of the call at which it dies.
    nth: u32,
    /// True if only calls on files of the log count.
    to_log: bool,
}

impl Crash {
    /// Draws the number of the call: half of the time one of the first few, most of which belong to the
    /// start.
    fn draw(
        testbed: &mut Testbed,
        calls: &'static str,
        most: u32,
        to_log: bool,
    ) -> Option<Box<dyn Fault>> {
        let node = pick::one(testbed)?;
        let most = if testbed.rng.bool() { 8 } else { most };
        let nth = testbed.rng.u32(1..=most);
        Some(Box::new(Crash { node, calls, nth, to_log }))
    }

    fn wrapper(&self, data: &Path, trace: &Path) -> Vec<String> {
        let Crash { calls, nth, .. } = self;
        let mut words: Vec<String> = ["strace", "-D", "-f", "-qq", "-o"]
            .map(str::to_owned)
            .into_iter()
            .chain([trace.display().to_string()])
            .chain(["-e".to_owned(), format!("trace={calls}")])
            .chain(["-e".to_owned(), format!("inject={calls}:signal=KILL:when={nth}")])
            .collect();
        if self.to_log {
            for file in super::corruption::files::log_files(data) {
                words.extend(["-P".to_owned(), file.display().to_string()]);
            }
        }
        words
    }

    async fn crash(&self, testbed: &mut Testbed) -> Result<Evidence, String> {
        let id = self.node;
        let trace = trace_file(testbed, id);
        // An earlier crash may have left it.
        let _ = std::fs::remove_file(&trace);
        node::kill(testbed, &[id]).await?;
        let words = self.wrapper(testbed.cluster.data(id), &trace);
        testbed.cluster.process(id).wrap(words);
        node::launch(testbed, id);
        let began = Instant::now();
        let mut ended = node::ended(testbed, id, SNAPSHOT_EVERY).await;
        while ended.is_err() && began.elapsed() < MEET {
            if self.calls == NAMES {
                request_snapshot(testbed, id).await;
            }
            ended = node::ended(testbed, id, SNAPSHOT_EVERY).await;
        }
        let after = began.elapsed();
        node::kill(testbed, &[id]).await?;
        testbed.cluster.process(id).wrap(Vec::new());
        let started = node::start(testbed, &[id]).await;
        ended.map_err(|_| format!("it made no {} calls of a thread in {MEET:?}", self.nth))?;
        let call = injected(&trace)?;
        started.map_err(|why| format!("after {call}: {why}"))?;
        Ok(format!("died {after:.1?} after its start, entering {call}; listens again"))
    }
}

impl fmt::Display for Crash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.calls.split(',').next().unwrap_or_default();
        let to_log = if self.to_log { " to its log" } else { "" };
        write!(f, "kill node {} at its {}. {first} or like{to_log}", self.node, self.nth)
    }
}

impl Fault for Crash {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(self.crash(testbed))
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        let id = self.node;
        Box::pin(async move {
            if testbed.cluster.ids().contains(&id) {
                testbed.cluster.process(id).wrap(Vec::new());
            }
            node::start(testbed, &[id]).await
        })
    }
}

/// After its start, a node changes names mostly for snapshots. A slow load alone would cause too few of them.
async fn request_snapshot(testbed: &mut Testbed, id: u64) {
    let call = testbed.cluster.http.call("POST", testbed.cluster.at(id, "/-/cluster/snapshot"));
    // The node may die before it responds, or not be ready yet.
    let _ = call.bearer(ADMIN_KEY).timeout(SNAPSHOT_EVERY).send().await;
}

/// The output file of `strace`.
fn trace_file(testbed: &mut Testbed, id: u64) -> PathBuf {
    testbed.cluster.process(id).log().with_extension("strace")
}

/// The call at which the kill was injected. The process may be gone before `strace` has written all.
fn injected(trace: &Path) -> Result<String, String> {
    let text = std::fs::read(trace).map_err(|e| format!("{}: {e}", trace.display()))?;
    let text = String::from_utf8_lossy(&text);
    // `?` is the result of a call that did not return.
    let call = text.lines().rev().find(|line| line.contains("(INJECTED)") || line.contains(" = ?"));
    let call = call.ok_or_else(|| "it died, and not of a call that was traced".to_owned())?;
    // `PID <... fsync resumed>) = ?` where another thread's line came between.
    let words = call.split_whitespace().skip(1).filter(|word| *word != "<...");
    let call = words.collect::<Vec<_>>().join(" ");
    Ok(call.trim_end_matches(" = ?").replace(" resumed>)", "").chars().take(60).collect())
}

struct Loop {
    node: u64,
}

impl Loop {
    async fn run(&self, testbed: &mut Testbed) -> Result<Evidence, String> {
        let id = self.node;
        let before = super::corruption::files::bytes(testbed.cluster.data(id));
        for _ in 0..KILLS {
            node::kill(testbed, &[id]).await?;
            node::launch(testbed, id);
            let alive = Duration::from_millis(testbed.rng.u64(ALIVE_MS));
            // A node that exits earlier has another problem.
            if let Ok(exit) = node::ended(testbed, id, alive).await {
                node::launch(testbed, id);
                return Err(format!("node {id} ended by itself: {exit}"));
            }
        }
        node::kill(testbed, &[id]).await?;
        let began = Instant::now();
        node::start(testbed, &[id]).await?;
        let (took, after) =
            (began.elapsed(), super::corruption::files::bytes(testbed.cluster.data(id)));
        Ok(format!(
            "{KILLS} kills; listens {took:.1?} after the last start; {before} bytes, now {after}"
        ))
    }
}

impl fmt::Display for Loop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "kill node {} {KILLS} times soon after its start", self.node)
    }
}

impl Fault for Loop {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(self.run(testbed))
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move { node::start(testbed, &[self.node]).await })
    }
}
