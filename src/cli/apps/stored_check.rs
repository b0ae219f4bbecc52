//! `kvdb check --bucket`: checks the scripts that a running bucket stores. No upload has checked those that an earlier release
//! stored, or that were imported.

use std::path::Path;

use annotate_snippets::Level;
use kvdb_engine::script;

use super::problem::Problem;
use crate::cli::client::{Client, retry};
use crate::cli::terminal::connection::Connection;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{count, report};

pub(super) fn run(connection: &Connection, bucket: &str) -> Result<(), CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CliError::Other(format!("the runtime: {error}")))?;
    runtime.block_on(check(&connection.client()?, bucket))
}

async fn check(client: &Client, bucket: &str) -> Result<(), CliError> {
    let mut scripts = retry(async || client.scripts(bucket).await).await?;
    scripts.retain(|info| !script::is_vendored(&info.name));
    let mut found = 0;
    for info in &scripts {
        let source = retry(async || client.script_source(bucket, &info.name).await).await?;
        let source = String::from_utf8_lossy(&source);
        let warnings = [
            script::tools::mistakes::likely_mistakes(&source, &[]),
            script::tools::mistakes::late_error_statuses(&source),
        ]
        .concat();
        for (level, findings) in [
            (Level::ERROR, script::tools::hazards::source_errors(&source)),
            (Level::WARNING, warnings),
        ] {
            for finding in findings {
                Problem::new(&finding.message)
                    .at(Path::new(&info.name), &source, finding.span)
                    .print(level.clone());
                found += 1;
            }
        }
    }
    let checked = format!("{} of `{bucket}`", count(scripts.len() as u64, "script"));
    match found {
        0 => report(&format!("no problems in {checked}")),
        _ => Err(CliError::Other(format!("{} in {checked}", count(found, "problem")))),
    }
}
