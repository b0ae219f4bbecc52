//! Syncs that are slow or fail: a tracer attaches to a running node and changes them.
//!
//! A tracer stops the node at every system call, so all its work is slower while the fault is present, as
//! with a bad disk.
//!
//! Invariants:
//! - The tracer's record of a changed call confirms the fault. If the node syncs nothing meanwhile, the fault
//!   does not count.

use std::fmt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use tempfile::NamedTempFile;

use crate::lab::shell;
use crate::nemesis::{Evidence, Fault, Task, Testbed, node};
use crate::wait::{holds, poll};

/// Maximum time to attach.
const ATTACHED: Duration = Duration::from_secs(5);
/// Maximum time until the node syncs.
const MET: Duration = Duration::from_secs(10);
/// Maximum time for the tracer to detach from all threads.
const DETACHED: Duration = Duration::from_secs(5);
/// Maximum time for a node to exit because of a failed sync, if the report shall say so.
const EXITS: Duration = Duration::from_secs(1);

/// The change to `fdatasync` and `fsync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Injection {
    /// It begins this much later.
    Slow(Duration),
    /// It blocks until the tracer leaves.
    Hang,
    /// The first of each thread fails with EIO and syncs nothing; then the tracer leaves.
    FailOnce,
    /// Every one fails with EIO and syncs nothing.
    Fail,
}

impl Injection {
    /// The option for the tracer.
    fn option(self) -> String {
        match self {
            Injection::Slow(delay) => format!("delay_enter={}", delay.as_micros()),
            Injection::Hang => "delay_enter=600s".to_owned(),
            Injection::FailOnce => "error=EIO:when=1".to_owned(),
            Injection::Fail => "error=EIO".to_owned(),
        }
    }

    /// The word in the tracer's record that marks a changed call.
    fn mark(self) -> &'static str {
        match self {
            Injection::Slow(_) => "(DELAYED)",
            // The call never returns, so the record has only its beginning.
            Injection::Hang => "sync(",
            Injection::FailOnce | Injection::Fail => "(INJECTED)",
        }
    }
}

impl fmt::Display for Injection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Injection::Slow(delay) => write!(f, "syncs take {} ms longer", delay.as_millis()),
            Injection::Hang => f.write_str("syncs hang"),
            Injection::FailOnce => f.write_str("a sync fails with EIO"),
            Injection::Fail => f.write_str("syncs fail with EIO"),
        }
    }
}

/// The fault: one node's syncs are changed.
pub(super) struct Traced {
    id: u64,
    injection: Injection,
    tracer: Option<Tracer>,
}

impl Traced {
    pub(super) fn new(id: u64, injection: Injection) -> Self {
        Traced { id, injection, tracer: None }
    }
}

impl fmt::Display for Traced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.injection, self.id)
    }
}

impl Fault for Traced {
    fn impaired(&self) -> Vec<u64> {
        vec![self.id]
    }

    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            let pid = node::pid(testbed, self.id)?;
            let tracer = self.tracer.insert(Tracer::attach(pid, self.injection)?);
            poll!(ATTACHED, tracer.has(pid))?;
            let met = poll!(MET, tracer.met(self.injection.mark()))?;
            if self.injection == Injection::FailOnce {
                tracer.detach().await?;
            }
            let running = match self.injection {
                Injection::Slow(_) | Injection::Hang => String::new(),
                _ => match node::ended(testbed, self.id, EXITS).await {
                    Ok(status) => format!("; the node exited: {status}"),
                    Err(_) => "; the node runs on".to_owned(),
                },
            };
            Ok(format!("{met}{running}"))
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            let Some(mut tracer) = self.tracer.take() else { return Ok(()) };
            tracer.detach().await?;
            // A node notices a failed sync at its next write, which may come after this fault is over.
            if tracer.met(Injection::Fail.mark()).is_ok() && !works(testbed, self.id).await {
                node::kill(testbed, &[self.id]).await?;
            }
            node::start(testbed, &[self.id]).await
        })
    }
}

/// Returns true if a node shows that its log and its state still work.
///
/// The first advance may be a snapshot, which a node installs before it notices that its log has failed.
async fn works(testbed: &mut Testbed, id: u64) -> bool {
    applies(testbed, id).await && applies(testbed, id).await
}

/// Returns true if a node applies entries that it did not have yet.
async fn applies(testbed: &mut Testbed, id: u64) -> bool {
    let mut last = None;
    let applied = poll!(EXITS, {
        if !node::runs(testbed, id) {
            return Ok(false);
        }
        let status = testbed.cluster.try_status(id).await?;
        let known = *last.get_or_insert(status.last_log_index.max(status.applied_index));
        holds(status.applied_index > known, String::new).map(|()| true)
    });
    applied.unwrap_or(false)
}

/// `strace`, attached to all threads of a process.
struct Tracer {
    child: Child,
    record: NamedTempFile,
}

impl Tracer {
    fn attach(pid: u32, injection: Injection) -> Result<Self, String> {
        let record = NamedTempFile::new().map_err(|e| e.to_string())?;
        let calls = "fdatasync,fsync";
        let option = injection.option();
        let line = format!("strace -f -p {pid} -e trace={calls} -e inject={calls}:{option} -o");
        let mut command = shell(&line);
        command.arg(record.path()).stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.stderr(Stdio::null()).spawn().map_err(|e| format!("strace: {e}"))?;
        Ok(Tracer { child, record })
    }

    fn path(&self) -> &Path {
        self.record.path()
    }

    /// Returns `Ok` if it traces the process.
    fn has(&mut self, pid: u32) -> Result<(), String> {
        if let Ok(Some(status)) = self.child.try_wait() {
            return Err(format!("strace ended: {status}"));
        }
        let tracer = node::tracer(pid);
        holds(tracer == Some(self.child.id()), || format!("the tracer of {pid} is {tracer:?}"))
    }

    /// A line of the record that contains the mark.
    fn met(&self, mark: &str) -> Result<String, String> {
        let record = std::fs::read_to_string(self.path()).map_err(|e| e.to_string())?;
        let line = record.lines().find(|line| line.contains(mark));
        line.map(str::to_owned).ok_or_else(|| format!("no sync was met within {MET:?}"))
    }

    /// Detaches from all threads, and ends.
    async fn detach(&mut self) -> Result<(), String> {
        // It may have ended with the process that it traced: then it has an exit status.
        if let Ok(Some(_)) = self.child.try_wait() {
            return Ok(());
        }
        // The kernel detaches a tracer that is killed. After SIGINT, strace can wait for ever for a thread that is exiting.
        self.child.kill().map_err(|e| format!("strace: {e}"))?;
        poll!(
            DETACHED,
            match self.child.try_wait() {
                Ok(Some(_)) => Ok(()),
                _ => Err(format!("strace does not detach within {DETACHED:?}")),
            }
        )
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // The kernel detaches it if it has not done so itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
