//! Reports: a page for each run, and an index of them.
//!
//! A run has three files in a directory of its name: the page `index.html`, and `run.json` and
//! `history.jsonl`, from which [`read_run`] restores the same [`Run`](crate::history::Run). So a history can
//! be judged again without its cluster. A campaign keeps only a [`Summary`] of each run and writes the index
//! from them: hours of histories do not fit into memory.
//!
//! A page is one file without scripts or external resources, so that it can be mailed, printed and opened in
//! ten years. Its drawings are SVG; their size does not depend on the number of operations.
//!
//! Modules, each using only those above it:
//! - `figures`: numbers and times as text; `words`: calls as text; `layout`: sections and tables.
//! - `stats`: counts of calls; `groups`: groups of faults.
//! - `summary`: the summary of a run, and the totals.
//! - `axis`, `lanes`, `plot`, `fragment`: the drawings.
//! - `page`, `sections`, `index`: the pages; `files`: the files on disk.
//!
//! Invariants:
//! - Text reaches a page only through maud's `html!`, which escapes it. Only the style bypasses that.
//! - The size of a page is bounded: data that grows with a run is binned, merged or cut, and a cut says so.
//!   Only violations are always shown in full.
//! - A run passes only if every rule holds: `Everything held` never stands above a run with an unknown
//!   finding, or one that nobody judged.

mod axis;
mod figures;
mod files;
mod fragment;
mod groups;
mod index;
mod lanes;
mod layout;
mod page;
mod plot;
mod sections;
mod stats;
mod summary;
#[cfg(test)]
mod tests;
mod words;

pub use files::{read_run, write_index, write_run};
pub use summary::{FaultCount, Summary, Totals, Violation};
