//! The result of a test, as text and as JUnit XML.

use std::fmt::Write as _;

use annotate_snippets::Level;
use kvdb_engine::api::logs::one_line;
use similar::TextDiff;

use crate::cli::apps::changes::DIFF_TIME;
use crate::cli::apps::problem::Problem;

/// Maximum lines that are shown of a diff and of a log, and maximum characters of each.
const LINES_MAX: usize = 100;
const LINE_CHARS_MAX: usize = 2000;

pub(super) struct Outcome {
    pub(super) file: String,
    pub(super) name: String,
    pub(super) seconds: f64,
    pub(super) failed: Option<Failed>,
}

/// The reason why a test failed, and its circumstances.
pub(super) struct Failed {
    pub(super) problem: Problem,
    /// The expected and the actual value.
    pub(super) mismatch: Option<(String, String)>,
    /// The errors of the app's scripts.
    pub(super) causes: Vec<Problem>,
    pub(super) log: Vec<String>,
}

impl Failed {
    pub(super) fn new(problem: Problem) -> Self {
        Failed { problem, mismatch: None, causes: Vec::new(), log: Vec::new() }
    }

    fn render(&self, has_colors: bool) -> String {
        let mut parts = vec![self.problem.render(Level::ERROR, has_colors)];
        if let Some((expected, actual)) = &self.mismatch {
            let diff = TextDiff::configure().timeout(DIFF_TIME).diff_lines(expected, actual);
            let diff = diff
                .unified_diff()
                .missing_newline_hint(false)
                .header("expected", "actual")
                .to_string();
            parts.push(shorten(diff.lines()));
        }
        parts.extend(
            self.causes
                .iter()
                .map(|cause| cause.render(Level::ERROR.with_name("error in the app"), has_colors)),
        );
        parts.extend((!self.log.is_empty()).then(|| shorten(self.log.iter().map(String::as_str))));
        parts.join("\n")
    }
}

fn shorten<'l>(mut lines: impl Iterator<Item = &'l str>) -> String {
    let cut = |line: &str| match line.char_indices().nth(LINE_CHARS_MAX) {
        Some((end, _)) => one_line(line.split_at(end).0) + "…",
        None => one_line(line),
    };
    let mut shown: Vec<_> = lines.by_ref().take(LINES_MAX).map(cut).collect();
    shown.extend(
        Some(lines.count()).filter(|more| *more > 0).map(|more| format!("… and {more} more lines")),
    );
    shown.join("\n")
}

impl Outcome {
    /// Stands in a report until the run has finished.
    pub(super) fn unfinished() -> Self {
        let failed = Some(Failed::new(Problem::new(
            "the tests did not run to their end: see the output of `kvdb test`",
        )));
        Outcome {
            file: "kvdb test".to_owned(),
            name: "(running the tests)".to_owned(),
            seconds: 0.0,
            failed,
        }
    }

    pub(super) fn render(&self, has_colors: bool) -> String {
        let title = format!("{}: {}", self.file, one_line(&self.name));
        match &self.failed {
            None => format!("ok    {title}"),
            Some(failed) => format!("FAIL  {title}\n{}\n", failed.render(has_colors)),
        }
    }
}

pub(super) fn junit(outcomes: &[Outcome]) -> String {
    let counts = |outcomes: &[Outcome]| {
        let failures = outcomes.iter().filter(|outcome| outcome.failed.is_some()).count();
        let seconds: f64 = outcomes.iter().map(|outcome| outcome.seconds).sum();
        format!(r#"tests="{}" failures="{failures}" time="{seconds:.3}""#, outcomes.len())
    };
    let mut xml =
        format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites {}>\n", counts(outcomes));
    for suite in outcomes.chunk_by(|a, b| a.file == b.file) {
        let file = escape(suite.first().map_or("", |outcome| &outcome.file));
        let _ = writeln!(xml, r#"  <testsuite name="{file}" {}>"#, counts(suite));
        for Outcome { name, seconds, failed, .. } in suite {
            let failure = failed.as_ref().map(|failed| {
                format!(
                    r#"<failure message="{}">{}</failure>"#,
                    escape(&failed.problem.message),
                    escape(&failed.render(false))
                )
            });
            let (name, failure) = (escape(&one_line(name)), failure.unwrap_or_default());
            let _ = writeln!(
                xml,
                r#"    <testcase classname="{file}" name="{name}" time="{seconds:.3}">{failure}</testcase>"#
            );
        }
        xml += "  </testsuite>\n";
    }
    xml + "</testsuites>\n"
}

/// Escapes a text without control characters. XML also forbids two non-characters.
fn escape(text: &str) -> String {
    let text =
        text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;");
    text.replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}")
}
