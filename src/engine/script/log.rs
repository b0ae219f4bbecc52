//! The lines that a script writes with `kvdb.log`.
//!
//! They are not part of the call's transaction: they are kept if the call fails, and a call that runs again
//! logs again.

/// Maximum number of lines of a call that are kept.
const LINES_MAX: usize = 32;
/// Maximum size of a line, in bytes.
pub(super) const LINE_BYTES_MAX: usize = 1024;
/// Begins each line that has the level `warn`.
pub const WARNING_PREFIX: &str = "warning: ";
/// Begins the line about the parameters that `kvdb.input` has rejected. Wrong input is ordinary, so few such lines are kept.
pub(crate) const REJECTED_INPUT: &str = "`kvdb.input` has rejected a call: ";
/// Marks the end of a line that was cut.
const CUT: char = '…';

/// The lines of a call.
#[derive(Default)]
pub(super) struct Log {
    lines: Vec<String>,
    dropped: usize,
    /// The number of lines that [`Log::push_advice`] has added.
    advice: usize,
}

impl Log {
    /// Adds a line, or only counts it if there are too many.
    pub(super) fn push(&mut self, text: &[u8]) {
        if self.lines.len() - self.advice < LINES_MAX {
            self.lines.push(line(text));
        } else {
            self.dropped += 1;
        }
    }

    /// Adds a line of the node's own, which is kept however many the script has written. A loop adds it only once.
    pub(super) fn push_warning(&mut self, text: &str) {
        let line = line(text.as_bytes());
        if self.lines.len() - self.advice < 2 * LINES_MAX && !self.lines.contains(&line) {
            self.lines.push(line);
        }
    }

    /// Adds a warning that has no other effect: it displaces no line, and the response may still be cached.
    pub(super) fn push_advice(&mut self, text: &str) {
        let before = self.lines.len();
        if self.advice < LINES_MAX {
            self.push_warning(text);
        }
        self.advice += self.lines.len() - before;
    }

    /// Returns true if there are other lines than those.
    pub(super) fn has_own_lines(&self) -> bool {
        self.lines.len() > self.advice
    }

    /// Returns the lines. If some were dropped, a last line says how many.
    pub(super) fn finish(mut self) -> Vec<String> {
        if self.dropped > 0 {
            self.lines.push(format!("{CUT} and {} more lines", self.dropped));
        }
        self.lines
    }
}

/// Makes a single line of a text. Control characters are escaped, so that no script can write what looks like
/// a line of the node itself.
fn line(text: &[u8]) -> String {
    let mut line = String::new();
    for c in String::from_utf8_lossy(text).chars() {
        let before = line.len();
        if c.is_control() {
            line.extend(c.escape_default());
        } else {
            line.push(c);
        }
        if line.len() > LINE_BYTES_MAX {
            line.truncate(before);
            while line.len() + CUT.len_utf8() > LINE_BYTES_MAX {
                line.pop();
            }
            line.push(CUT);
            break;
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_no_line_breaks_and_a_maximum_size() {
        assert_eq!(line(b"a\nb\x1b[1m\tc\xff"), "a\\nb\\u{1b}[1m\\tc\u{fffd}");
        assert_eq!(line(&[b'x'; LINE_BYTES_MAX]).len(), LINE_BYTES_MAX);
        for long in [vec![b'x'; 5000], "ä".repeat(5000).into_bytes(), vec![b'\n'; 5000]] {
            let line = line(&long);
            assert!(line.len() <= LINE_BYTES_MAX && line.len() > LINE_BYTES_MAX - 8, "{line}");
            assert!(line.ends_with(CUT));
        }
    }

    #[test]
    fn dropped_lines_are_counted() {
        let mut log = Log::default();
        for number in 0..LINES_MAX + 5 {
            log.push(number.to_string().as_bytes());
        }
        let lines = log.finish();
        assert_eq!(lines.len(), LINES_MAX + 1);
        assert_eq!(lines.last().unwrap(), "… and 5 more lines");
    }
}
