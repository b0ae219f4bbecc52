//! Shows the progress of long work: as a status line on a terminal, and otherwise as a note from time to time.

use std::cell::Cell;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use super::io::{StatusLine, note};
use crate::progress::Progress;

const LINE_INTERVAL: Duration = Duration::from_millis(200);
const NOTE_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct ProgressLine {
    line: Option<StatusLine>,
    shown_at: Cell<Instant>,
}

impl ProgressLine {
    pub(crate) fn new() -> Self {
        let line = std::io::stderr().is_terminal().then(StatusLine::alone);
        ProgressLine { line, shown_at: Cell::new(Instant::now()) }
    }

    pub(crate) fn show(&self, progress: &Progress) {
        let elapsed = self.shown_at.get().elapsed();
        match &self.line {
            Some(line) if elapsed >= LINE_INTERVAL => line.show(&progress.to_string()),
            None if elapsed >= NOTE_INTERVAL => note(&progress.to_string()),
            _ => return,
        }
        self.shown_at.set(Instant::now());
    }
}
