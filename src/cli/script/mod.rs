//! `kvdb script …`: uploads, tries, runs and describes scripts.

mod dry_run;

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum};
use kvdb_engine::api::ScriptInfo;
use kvdb_engine::values::response::REFUSED_WRITES;

use self::dry_run::{Try, check_names, parse};
use super::data::keys::IdempotencyArgs;
use super::jobs::note_orphans;
use super::terminal::error::CliError;
use super::terminal::io::{note, print_json, print_line, print_lines, print_value, read};
use super::terminal::table::{print_record, print_rows};
use crate::cli::client::{Client, ListFormat, Response, ScriptMode};

type Result<T> = std::result::Result<T, CliError>;

#[derive(Debug, Subcommand)]
pub(super) enum Script {
    /// Upload a script and print its version.
    #[command(after_help = "\
Examples:
  kvdb script put shop hello hello.lua
  kvdb script put shop checkout checkout.lua --run-as owner

Without --readonly and --run-as, a script keeps the mode that it has.")]
    Put(Put),
    /// Run a script and print its response.
    #[command(after_help = "\
Examples:
  kvdb script run shop hello name=world
  kvdb script run shop import --body items.json
  echo '{\"name\": \"world\"}' | kvdb script run shop hello --body -")]
    Run(Run),
    /// Run a source without uploading it, keep nothing, and tell what it would change.
    #[command(after_help = dry_run::EXAMPLES)]
    Try(Try),
    /// List scripts with version and size, and with their callers unless anyone may call them.
    #[command(after_help = "Examples:\n  kvdb script list shop")]
    List {
        /// Name of the bucket.
        bucket: String,
        /// Print a JSON object on each line.
        #[arg(long)]
        json: bool,
    },
    /// Print the source of a script.
    #[command(after_help = "Examples:\n  kvdb script show shop hello >hello.lua")]
    Show(Named),
    /// List the stored versions of a script, oldest first.
    #[command(after_help = "Examples:\n  kvdb script versions shop hello")]
    Versions {
        #[command(flatten)]
        script: Named,
        /// Print a JSON object on each line.
        #[arg(long)]
        json: bool,
    },
    /// Make an earlier version of a script the current one, and print it.
    #[command(after_help = "Examples:\n  kvdb script rollback shop hello")]
    Rollback {
        #[command(flatten)]
        script: Named,
        /// The version; without it, the one before the current one.
        version: Option<u64>,
    },
    /// Remove a script.
    #[command(alias = "delete", after_help = "Examples:\n  kvdb script remove shop hello")]
    Remove(Named),
    /// Show the last failures of a script on all nodes, oldest first.
    #[command(after_help = "Examples:\n  kvdb script failures shop hello")]
    Failures {
        #[command(flatten)]
        script: Named,
        /// Print a JSON object on each line.
        #[arg(long)]
        json: bool,
    },
    /// Show how often this node ran a script since its start, and what that cost.
    #[command(after_help = "Examples:\n  kvdb script metrics shop hello")]
    Metrics {
        #[command(flatten)]
        script: Named,
        /// Print one JSON object.
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, Args)]
pub(super) struct Named {
    /// Name of the bucket.
    bucket: String,
    /// Name of the script.
    name: String,
}

#[derive(Debug, Args)]
pub(super) struct Put {
    #[command(flatten)]
    script: Named,
    /// File with the source; `-` reads standard input.
    file: String,
    /// The script cannot write, and every node runs it; --readonly=false reverts that.
    #[arg(
        long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true"
    )]
    readonly: Option<bool>,
    /// Whose permissions the script has.
    #[arg(long, value_enum, value_name = "WHO")]
    run_as: Option<RunAs>,
}

/// Whose permissions a script has.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum RunAs {
    /// Those of its caller.
    Caller,
    /// Those of the bucket's owner: everything.
    Owner,
}

#[derive(Debug, Args)]
pub(super) struct Run {
    #[command(flatten)]
    script: Named,
    /// Parameters, which the script reads with `kvdb.input` or `kvdb.var`.
    #[arg(value_name = "NAME=VALUE")]
    args: Vec<String>,
    /// Send this file, such as a JSON object for `kvdb.input`; `-` reads standard input.
    #[arg(long, value_name = "FILE")]
    body: Option<String>,
    /// Media type of --body.
    #[arg(long, value_name = "TYPE", default_value = "application/json")]
    content_type: String,
    #[command(flatten)]
    once: IdempotencyArgs,
}

impl Script {
    pub(super) async fn run(self, client: &Client) -> Result<ExitCode> {
        match self {
            Script::Run(run) => return run.run(client).await,
            Script::Try(attempt) => return attempt.run(client).await,
            Script::Put(put) => put.run(client).await?,
            Script::List { bucket, json } => print_list(&client.scripts(&bucket).await?, json)?,
            Script::Show(Named { bucket, name }) => {
                print_value(&client.script_source(&bucket, &name).await?)?;
            }
            Script::Versions { script, json } => print_versions(client, &script, json).await?,
            Script::Rollback { script, version } => roll_back(client, &script, version).await?,
            Script::Remove(Named { bucket, name }) => {
                client.remove_script(&bucket, &name).await?;
                note_orphans(client, &bucket, &name).await;
            }
            Script::Failures { script: Named { bucket, name }, json } => {
                let format = if json { ListFormat::JsonLines } else { ListFormat::Text };
                let (failures, is_whole) = client.script_failures(&bucket, &name, format).await?;
                if !is_whole {
                    note("a node did not respond: its failures are missing");
                }
                print_lines(&failures)?;
            }
            Script::Metrics { script, json } => print_metrics(client, &script, json).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Put {
    /// Uploads the script. HTTP gives it the default mode unless told otherwise; here it keeps its own.
    async fn run(self, client: &Client) -> Result<()> {
        let Named { bucket, name } = &self.script;
        let source = read(&self.file)?;
        let present = current(client, &self.script).await?.map(mode);
        let kept = present.clone().unwrap_or_default();
        let run_as = self.run_as.map(|run_as| match run_as {
            RunAs::Caller => "caller".to_owned(),
            RunAs::Owner => "owner".to_owned(),
        });
        let mode = ScriptMode {
            readonly: self.readonly.unwrap_or(kept.readonly),
            run_as: run_as.unwrap_or(kept.run_as),
        };
        let (version, warnings) = client.put_script(bucket, name, source, &mode).await?;
        warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
        if let Some(before) = present.filter(|before| *before != mode) {
            note(&format!("{name} was {}, and is {}", describe(&before), describe(&mode)));
        }
        print_line(version.as_bytes())
    }
}

fn mode(info: ScriptInfo) -> ScriptMode {
    ScriptMode { readonly: info.readonly, run_as: info.run_as }
}

fn describe(ScriptMode { readonly, run_as }: &ScriptMode) -> String {
    format!("{}run as {run_as}", if *readonly { "read-only, " } else { "" })
}

/// Returns the version of a script that calls run; `None` if there is no such script.
async fn current(client: &Client, script: &Named) -> Result<Option<ScriptInfo>> {
    let scripts = client.scripts(&script.bucket).await?;
    Ok(scripts.into_iter().find(|info| info.name == script.name))
}

impl Run {
    async fn run(self, client: &Client) -> Result<ExitCode> {
        let Named { bucket, name } = &self.script;
        let client = self.once.client(client);
        let args = parse(&self.args)?;
        let response = match &self.body {
            None => client.run_script(bucket, name, &args).await?,
            Some(file) => {
                check_names(&args)?;
                let body = (self.content_type.as_str(), read(file)?);
                client.run_script_with_body(bucket, name, &args, body).await?
            }
        };
        if let Some(count) = response.headers.get(REFUSED_WRITES) {
            let count = count.to_str().unwrap_or_default();
            note(&format!(
                "writes that the script was refused: {count}; see `kvdb script failures {bucket} {name}`"
            ));
        }
        print_response(&response)
    }
}

fn print_response(response: &Response) -> Result<ExitCode> {
    print_value(&response.body)?;
    if response.status.as_u16() >= 400 {
        note(&format!("the script answered {}", response.status));
        if response
            .headers
            .get(kvdb_engine::api::paths::APPLIED)
            .is_some_and(|applied| applied == "unknown")
        {
            note("an earlier attempt got no response, and may still be applied");
            return Ok(ExitCode::from(4));
        }
        return Ok(ExitCode::from(1));
    }
    if response.headers.get(kvdb_engine::api::paths::APPLIED).is_some_and(|applied| applied == "no")
        && response.status.is_success()
    {
        note("the script asked for an error status after its output, so nothing was written");
        return Ok(ExitCode::from(1));
    }
    if let Some(location) = response.headers.get(http::header::LOCATION) {
        note(&format!("{}: {}", response.status, location.to_str().unwrap_or_default()));
    }
    Ok(ExitCode::SUCCESS)
}

fn print_list(scripts: &[ScriptInfo], json: bool) -> Result<()> {
    if json {
        return scripts.iter().try_for_each(print_json);
    }
    let rows = scripts.iter().map(|script| {
        let mut row = cells(script);
        row.insert(0, script.name.clone());
        // In a pipe, the line of an open script stays as releases print it.
        let anyone = script.callers.clone().filter(|_| std::io::stdout().is_terminal());
        row.push(script.restricted_to().or(anyone).unwrap_or_default());
        row
    });
    print_rows(
        &["name", "version", "bytes", "readonly", "run_as", "callers"],
        &rows.collect::<Vec<_>>(),
    )
}

/// The version, the size, and what is special about the mode.
fn cells(script: &ScriptInfo) -> Vec<String> {
    let readonly = if script.readonly { "yes" } else { "" };
    let run_as = if script.run_as == "owner" { "owner" } else { "" };
    let (version, bytes) = (script.version.to_string(), script.bytes.to_string());
    vec![version, bytes, readonly.to_owned(), run_as.to_owned()]
}

async fn print_versions(client: &Client, script: &Named, json: bool) -> Result<()> {
    let versions = client.script_versions(&script.bucket, &script.name).await?;
    if json {
        return versions.iter().try_for_each(print_json);
    }
    let current = current(client, script).await?.map(|info| info.version);
    let rows = versions.iter().map(|info| {
        let mut row = cells(info);
        row.push(if Some(info.version) == current { "yes" } else { "" }.to_owned());
        row
    });
    let columns = ["version", "bytes", "readonly", "run_as", "current"];
    print_rows(&columns, &rows.collect::<Vec<_>>())
}

async fn roll_back(client: &Client, script: &Named, version: Option<u64>) -> Result<()> {
    let Named { bucket, name } = script;
    let version = match version {
        Some(version) => version,
        None => {
            let current = current(client, script).await?.map(|info| info.version);
            let versions = client.script_versions(bucket, name).await?;
            let earlier = versions.iter().rfind(|info| Some(info.version) < current);
            let none = || CliError::Other(format!("{name} has no earlier version"));
            earlier.ok_or_else(none)?.version
        }
    };
    print_line(&client.roll_back_script(bucket, name, version).await?)
}

async fn print_metrics(client: &Client, script: &Named, json: bool) -> Result<()> {
    let metrics = client.script_metrics(&script.bucket, &script.name).await?;
    if json {
        return print_json(&metrics);
    }
    print_record(&[
        ("calls", metrics.calls.to_string()),
        ("errors", metrics.errors.to_string()),
        ("conflicts", metrics.conflicts.to_string()),
        ("steps", metrics.fuel.to_string()),
        ("seconds", format!("{:.3}", metrics.seconds_total)),
        ("longest", format!("{:.3}", metrics.seconds_max)),
    ])
}
