//! Writes the results of a run for readers: `docs/performance.md`, this package's `results.md`, and the plots.

mod document;
mod plots;

use std::path::Path;

pub use document::{all_results, document};
pub use plots::plots;

use crate::results::Results;

/// Writes the summary and the plots into the `docs` directory, and the whole table into this package.
pub fn write(results: &Results, docs: &Path) -> Result<(), String> {
    let images = docs.join("plots");
    std::fs::create_dir_all(&images).map_err(|e| format!("{}: {e}", images.display()))?;
    let drawn = plots(&results.series)?;
    for plot in &drawn {
        put(&images.join(plot.file), &plot.svg)?;
    }
    put(&docs.join("../cluster-tests/bench/results.md"), &all_results(results, &drawn))?;
    put(&docs.join("performance.md"), &document(results))
}

fn put(path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(|e| format!("{}: {e}", path.display()))
}
