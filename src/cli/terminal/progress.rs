//! Shows the progress of long work: as a status line on a terminal, and otherwise as a note from time to time.

use std::cell::Cell;
use std::fmt::Display;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use super::io::{StatusLine, note};

const LINE_INTERVAL: Duration = Duration::from_millis(200);
const NOTE_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct ProgressLine {
    line: Option<StatusLine>,
    shown_at: Cell<Instant>,
    first_count: Cell<Option<(Instant, u64)>>,
}

impl ProgressLine {
    pub(crate) fn new() -> Self {
        let line = std::io::stderr().is_terminal().then(StatusLine::alone);
        ProgressLine { line, shown_at: Cell::new(Instant::now()), first_count: Cell::default() }
    }

    /// Shows a count and its rate, for work whose total is unknown.
    pub(crate) fn show_count(&self, task: &str, count: u64, unit: &str) {
        let (since, first) = self.first_count.get().unwrap_or((Instant::now(), count));
        self.first_count.set(Some((since, first)));
        let rate = count.saturating_sub(first) as f64 / since.elapsed().as_secs_f64().max(0.001);
        self.show(&format!("{task}: {count} {unit}, {rate:.0} per second"));
    }

    pub(crate) fn show(&self, progress: &impl Display) {
        let elapsed = self.shown_at.get().elapsed();
        match &self.line {
            Some(line) if elapsed >= LINE_INTERVAL => line.show(&progress.to_string()),
            None if elapsed >= NOTE_INTERVAL => note(&progress.to_string()),
            _ => return,
        }
        self.shown_at.set(Instant::now());
    }
}

/// The interval at which a command asks how far the cluster's work has come.
pub(crate) const POLL: Duration = Duration::from_millis(100);
