//! Writes a node's log on a thread of its own, so that a stalled log collector or disk cannot block requests or Raft.
//!
//! A caller normally waits until its line is written, so the lines before a crash are not lost, as they would be with
//! `tracing-appender`. It does not wait while the output is stalled, or during a flood of lines.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_server::http::metrics;
use parking_lot::{Condvar, Mutex, MutexGuard};

/// Maximum size of the queued lines. Further lines are dropped and counted.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Time that callers may spend waiting in each second. It is well below an election timeout.
const WAIT_BUDGET: Duration = Duration::from_millis(250);
/// Each wait uses at least this much of the budget, which limits the context switches of a busy access log.
const WAIT_COST_MIN: Duration = Duration::from_millis(1);

/// The lines that are not written yet.
pub(super) struct LogQueue {
    state: Mutex<State>,
    has_lines: Condvar,
    has_written: Condvar,
}

struct State {
    lines: VecDeque<Box<[u8]>>,
    bytes: usize,
    /// The numbers of lines that were queued and written since the start.
    queued: u64,
    written: u64,
    /// Dropped lines that the log has not reported yet.
    dropped: u64,
    /// True from a timeout or an overflow until the queue is empty.
    is_stalled: bool,
    budget: Duration,
    budget_since: Instant,
}

impl LogQueue {
    /// Starts the thread, which runs until the process ends.
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let state = Mutex::new(State {
            lines: VecDeque::new(),
            bytes: 0,
            queued: 0,
            written: 0,
            dropped: 0,
            is_stalled: false,
            budget: WAIT_BUDGET,
            budget_since: Instant::now(),
        });
        let queue =
            Arc::new(LogQueue { state, has_lines: Condvar::new(), has_written: Condvar::new() });
        let writer = Arc::clone(&queue);
        std::thread::Builder::new().name("log".to_owned()).spawn(move || writer.run(output))?;
        Ok(queue)
    }

    /// Waits until the lines that are queued now are written, or the timeout has passed.
    pub(super) fn drain(&self, timeout: Duration) {
        self.wait(&mut self.state.lock(), timeout);
    }

    fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        if state.bytes >= QUEUE_BYTES_MAX {
            state.dropped += 1;
            state.is_stalled = true;
            return metrics::count_dropped_log_line();
        }
        state.lines.push_back(line.into());
        state.bytes += line.len();
        state.queued += 1;
        self.has_lines.notify_one();
        let now = Instant::now();
        if now - state.budget_since >= Duration::from_secs(1) {
            (state.budget, state.budget_since) = (WAIT_BUDGET, now);
        }
        let budget = state.budget;
        if !state.is_stalled && !budget.is_zero() {
            self.wait(&mut state, budget);
            state.budget = state.budget.saturating_sub(now.elapsed().max(WAIT_COST_MIN));
        }
    }

    fn wait(&self, state: &mut MutexGuard<'_, State>, timeout: Duration) {
        let last = state.queued;
        self.has_written.wait_while_for(state, |state| state.written < last, timeout);
        state.is_stalled |= state.written < last;
    }

    fn run(&self, mut output: impl Write) {
        let mut state = self.state.lock();
        loop {
            if let Some(line) = state.lines.pop_front() {
                if MutexGuard::unlocked(&mut state, || output.write_all(&line)).is_err() {
                    metrics::count_dropped_log_line();
                }
                state.bytes -= line.len();
                state.written += 1;
                self.has_written.notify_all();
            } else if let lines @ 1.. = std::mem::take(&mut state.dropped) {
                // `is_stalled` is still set, so this thread does not wait for itself.
                MutexGuard::unlocked(&mut state, || {
                    tracing::warn!(lines, "log lines were dropped")
                });
            } else {
                state.is_stalled = false;
                self.has_lines.wait(&mut state);
            }
        }
    }
}

/// The logger passes each line in one call.
impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::prelude::*;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    /// Records the first byte of each line, and fails for `!`.
    #[derive(Clone, Default)]
    struct Output(Arc<Mutex<Vec<u8>>>);

    impl Write for Output {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            if line == b"!" {
                return Err(io::ErrorKind::StorageFull.into());
            }
            std::thread::sleep(Duration::from_millis(2));
            self.0.lock().push(line[0]);
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn start() -> (Arc<LogQueue>, Output) {
        let output = Output::default();
        (LogQueue::start(output.clone()).unwrap(), output)
    }

    #[test]
    fn a_line_is_written_before_its_caller_continues_also_after_an_error() {
        let (queue, output) = start();
        queue.state.lock().budget = PATIENCE;
        [b"a", b"!", b"b"].into_iter().for_each(|line| queue.push(line));
        assert_eq!(*output.0.lock(), b"ab");
    }

    #[test]
    fn a_stall_blocks_no_caller_and_drops_and_reports_only_the_lines_beyond_the_limit() {
        // The socket stalls until it is read.
        let (reader, writer) = std::os::unix::net::UnixStream::pair().unwrap();
        reader.set_read_timeout(Some(PATIENCE)).unwrap();
        let queue = LogQueue::start(writer).unwrap();
        // With `cargo test`, all tests share this subscriber. Only this one logs from this module.
        let lines =
            tracing_subscriber::fmt::layer().with_ansi(false).with_writer(Arc::clone(&queue));
        let filter = kvdb_node::config::log_filter("kvdb::cli::log_queue=warn").unwrap();
        tracing_subscriber::registry().with(filter).with(lines).init();
        let long = ["a", "b", "c", "d", "e", "f"].map(|letter| letter.repeat(QUEUE_BYTES_MAX / 4));
        for line in &long {
            queue.push(format!("{line}\n").as_bytes());
            assert!(queue.state.lock().is_stalled);
        }
        let mut lines = io::BufRead::lines(io::BufReader::new(reader)).map(Result::unwrap);
        assert!(lines.by_ref().take(4).eq(long.into_iter().take(4)));
        let report = lines.next().unwrap();
        assert!(report.ends_with("log lines were dropped lines=2"), "{report:.200}");
        queue.push(b"g\n");
        assert_eq!(lines.next().unwrap(), "g");
    }
}
