//! Shows a mistake with its file, its line and an excerpt of the source.

use std::io::{IsTerminal, Write};
use std::ops::Range;
use std::path::Path;

use annotate_snippets::{AnnotationKind, Level, Renderer, Snippet};
use kvdb_engine::api::logs::one_line;
use kvdb_engine::script::tools::location::Location;

use super::folder::{Local, shown};

/// A mistake, or the failure of a call.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Problem {
    pub(super) message: String,
    place: Option<Excerpt>,
    /// Lines below the excerpt.
    notes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
struct Excerpt {
    path: String,
    source: String,
    span: Range<usize>,
}

impl Problem {
    pub(super) fn new(message: &str) -> Self {
        Problem { message: one_line(message), place: None, notes: Vec::new() }
    }

    /// Keeps the line breaks of a message that has its own excerpt.
    pub(super) fn of_lines(message: &str) -> Self {
        Problem {
            message: message.lines().map(one_line).collect::<Vec<_>>().join("\n"),
            ..Problem::new("")
        }
    }

    pub(super) fn at(self, path: &Path, source: &str, span: Range<usize>) -> Self {
        // The renderer replaces only the ASCII controls. The replacement has as many bytes as the others.
        let source = source.replace(|c| ('\u{80}'..='\u{9f}').contains(&c), "¿");
        Problem { place: Some(Excerpt { path: shown(path), source, span }), ..self }
    }

    /// Points at a line, counted from 1. An error at the end of a file may name a line beyond it.
    pub(super) fn at_line(self, path: &Path, source: &str, line: usize) -> Self {
        let (mut span, mut start) = (0..0, 0);
        for text in source.split_inclusive('\n').take(line) {
            let indent = text.len() - text.trim_start().len();
            if indent < text.len() {
                span = start + indent..start + text.trim_end().len();
            }
            start += text.len();
        }
        self.at(path, source, span)
    }

    /// Locates a message with ``script `NAME` line N``. `find` returns the file of a script.
    pub(super) fn of_script<'l>(
        message: &str,
        traceback: &[String],
        find: impl Fn(&str) -> Option<&'l Local>,
    ) -> Self {
        let locate = || {
            let Location { script, line, text } = Location::of(message)?;
            let local = find(script)?;
            Some(Problem::new(text).at_line(&local.path, local.source(), line))
        };
        let frame = |line: &String| {
            let (name, rest) = line.split_once(':')?;
            Some(one_line(&format!(
                "called from {}:{}",
                shown(&find(name)?.path),
                rest.split(':').next()?
            )))
        };
        let notes = traceback.iter().filter_map(frame).skip(1).collect();
        Problem { notes, ..locate().unwrap_or_else(|| Problem::new(message)) }
    }

    pub(super) fn with_note(mut self, note: &str) -> Self {
        self.notes.push(one_line(note));
        self
    }

    pub(super) fn render(&self, level: Level<'_>, has_colors: bool) -> String {
        let snippet = self.place.as_ref().map(|Excerpt { path, source, span }| {
            Snippet::source(source)
                .path(path)
                .annotation(AnnotationKind::Primary.span(span.clone()))
        });
        let notes = self.notes.iter().map(|note| Level::NOTE.no_name().message(note));
        let group = level.primary_title(&self.message).elements(snippet).elements(notes);
        if has_colors { Renderer::styled() } else { Renderer::plain() }.render(&[group])
    }

    /// Writes it to standard error.
    pub(super) fn print(&self, level: Level<'_>) {
        let mut stderr = std::io::stderr();
        let _ = writeln!(stderr, "{}\n", self.render(level, has_colors(&std::io::stderr())));
    }
}

pub(super) fn has_colors(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}
