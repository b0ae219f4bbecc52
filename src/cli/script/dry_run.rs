//! `kvdb script try`: runs a source without keeping anything.

use std::collections::BTreeMap;
use std::process::ExitCode;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use kvdb_engine::api::dry_run::DryRunRequest;
use kvdb_engine::api::paths::CREDENTIALS;
use kvdb_engine::api::time::show;
use kvdb_engine::api::{DryRun, paths};
use kvdb_engine::script;
use kvdb_rows::kv::ScriptName;

use crate::cli::client::{Client, Entry};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{name_and_value, note, print_line, print_value, read};

/// Maximum number of characters that a remark shows of a value.
const SHOWN_MAX: usize = 200;
/// The most expensive lines are shown for a run of this many steps or microseconds.
const SLOW_STEPS: u64 = 100;
const SLOW_MICROS: u64 = 50_000;
const LINES_SHOWN: usize = 5;

pub(crate) const EXAMPLES: &str = "\
Examples:
  kvdb script try shop hello.lua name=world
  kvdb script try shop scripts/api.luau --path '/items?page=2'
  kvdb script try shop scripts/api.luau --method PUT --path /items/7 --body item.json \\
      --header 'Cookie: __Host-sid=…'
  kvdb script try shop scripts/paid.luau --job '{\"args\":{\"order\":7},\"response\":{\"status\":402}}'

Modules come from the bucket. Passwords cannot be hashed in a dry run.";

type Result<T> = std::result::Result<T, CliError>;

#[derive(Debug, Args)]
pub(crate) struct Try {
    /// Name of the bucket.
    bucket: String,
    /// File with the source; `-` reads standard input.
    file: String,
    /// Parameters, which the script finds in `kvdb.var`.
    #[arg(value_name = "NAME=VALUE")]
    args: Vec<String>,
    /// Run it with the permissions of this key or token, or of a `stranger`; without it, of the owner.
    #[arg(long = "as", value_name = "CALLER")]
    caller: Option<String>,
    /// The method. Default: POST, or GET with --path and without --body.
    #[arg(long, short = 'X')]
    method: Option<String>,
    /// Run it as an app's `main` for this path and query.
    #[arg(long, conflicts_with = "caller")]
    path: Option<String>,
    /// A header; may be repeated.
    #[arg(long, short = 'H', value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// Send this file as the body; `-` reads standard input. Its type is JSON, unless --header sets another.
    #[arg(long, value_name = "FILE")]
    body: Option<String>,
    /// Run it as the script of a job: JSON with `args`, and for a reply, `response`.
    #[arg(long, value_name = "JSON", conflicts_with_all = ["args", "caller", "method", "path", "header", "body"])]
    job: Option<String>,
    /// Print the whole report as one JSON object.
    #[arg(long)]
    json: bool,
}

pub(crate) fn parse(args: &[String]) -> Result<Vec<(String, String)>> {
    args.iter().map(|arg| name_and_value(arg)).collect()
}

/// Refuses names that a query cannot pass to a script.
pub(crate) fn check_names(args: &[(String, String)]) -> Result<()> {
    match args.iter().find(|(name, _)| CREDENTIALS.contains(&name.as_str())) {
        None => Ok(()),
        Some((name, _)) => {
            let message =
                format!("here, a parameter cannot be named `{name}`: nodes take it for a key");
            Err(CliError::Usage(message))
        }
    }
}

impl Try {
    pub(crate) async fn run(self, client: &Client) -> Result<ExitCode> {
        let args = parse(&self.args)?;
        if self.path.is_none() {
            check_names(&args)?;
        }
        if self.file == "-" && self.body.as_deref() == Some("-") {
            return Err(CliError::Usage(
                "the source and --body cannot both be standard input".to_owned(),
            ));
        }
        let source = read(&self.file)?;
        let text = String::from_utf8_lossy(&source);
        let rejection = script::tools::hazards::check_source(&self.file, &text)
            .err()
            .map(|error| format!("an upload would fail: {error}"));
        for warning in
            rejection.into_iter().chain(script::tools::mistakes::describe_mistakes(&text))
        {
            note(&format!("warning: {warning}"));
        }
        let report = client.try_request(&self.bucket, &self.request(&source, &args)?).await?;
        let failed = |error: serde_json::Error| CliError::Other(format!("the report: {error}"));
        let mut ran: DryRun = serde_json::from_slice(&report).map_err(failed)?;
        if self.json {
            print_line(&report)?;
        } else {
            let binary =
                ran.output_base64.as_ref().and_then(|text| BASE64_STANDARD.decode(text).ok());
            print_value(
                binary.as_deref().unwrap_or(ran.output.as_deref().unwrap_or_default().as_bytes()),
            )?;
            let expiries: Vec<_> = ran.writes.iter().map(|write| write.expires_at).collect();
            let writes: serde_json::Result<Vec<_>> =
                ran.writes.drain(..).map(Entry::decode).collect();
            remarks(&ran, &writes.map_err(failed)?, &expiries)
                .iter()
                .for_each(|remark| note(remark));
        }
        Ok(ExitCode::from(u8::from(ran.status >= 400 || ran.error.is_some())))
    }

    fn request(&self, source: &[u8], args: &[(String, String)]) -> Result<DryRunRequest> {
        let source = String::from_utf8(source.to_vec()).map_err(|_| {
            CliError::Other(format!("{} is not UTF-8: save it with that encoding", self.file))
        })?;
        let mut headers: BTreeMap<String, String> = BTreeMap::new();
        for header in &self.header {
            let (name, value) = header
                .split_once(':')
                .ok_or_else(|| CliError::Usage("write --header 'NAME: VALUE'".to_owned()))?;
            let (name, value) = (name.trim().to_ascii_lowercase(), value.trim());
            let separator = if name == "cookie" { "; " } else { ", " };
            headers
                .entry(name)
                .and_modify(|all| all.extend([separator, value]))
                .or_insert_with(|| value.to_owned());
        }
        if self.body.is_some() {
            headers
                .entry("content-type".to_owned())
                .or_insert_with(|| "application/json".to_owned());
        }
        let (path, query) =
            self.path.as_deref().map(|path| path.split_once('?').unwrap_or((path, ""))).unzip();
        if path.is_some_and(|path| !path.starts_with('/'))
            || self.path.iter().any(|path| path.contains([' ', '#']))
        {
            return Err(CliError::Usage("--path must begin with a slash, and have no space or `#`: write them as %20 and %23".to_owned()));
        }
        if self.body.as_deref().is_some_and(|body| body.starts_with(['{', '['])) {
            return Err(CliError::Usage(
                "--body takes a file, or `-` for standard input".to_owned(),
            ));
        }
        let query = query.filter(|query| !query.is_empty()).map(str::to_owned);
        let query: Vec<_> = query
            .into_iter()
            .chain(args.iter().map(|(name, value)| paths::pair(name, value)))
            .collect();
        let is_get = path.is_some() && self.body.is_none();
        // Relative `require`s start from the script's place in the app.
        let name = self
            .file
            .rsplit_once("scripts/")
            .and_then(|(_, name)| ScriptName::parse(name.rsplit_once('.')?.0).ok());
        Ok(DryRunRequest {
            source,
            name: name.map(|name| name.to_string()),
            method: self.method.as_deref().or(is_get.then_some("GET")).map(str::to_ascii_uppercase),
            path: path.map(str::to_owned),
            query: query.join("&"),
            headers,
            body_base64: BASE64_STANDARD
                .encode(self.body.as_deref().map(read).transpose()?.unwrap_or_default()),
            caller: self.caller.clone(),
            job: self
                .job
                .as_deref()
                .map(serde_json::from_str)
                .transpose()
                .map_err(|error| CliError::Usage(format!("--job: {error}")))?,
        })
    }
}

/// Describes what a script would do.
fn remarks(ran: &DryRun, writes: &[Entry], expiries: &[Option<u64>]) -> Vec<String> {
    let shown = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        let cut: String = text.chars().take(SHOWN_MAX).collect();
        if cut.len() < text.len() { cut + "…" } else { cut }
    };
    let shown_writes = writes.len();
    let error = ran.error.iter().map(|error| format!("it would fail: {error}"));
    let logs = ran.logs.iter().map(|line| format!("it would log: {line}"));
    let writes = writes.iter().map(|entry| match &entry.value {
        Some(value) => format!("it would set {} to {}", shown(&entry.key), shown(value)),
        None => format!("it would delete {}", shown(&entry.key)),
    });
    let writes = writes
        .zip(expiries)
        .flat_map(|(write, expiry)| {
            [Some(write), expiry.map(|at| format!("that key would expire at {}", show(at)))]
        })
        .flatten();
    let is_new = |write: &&String| ran.error.as_ref().is_none_or(|error| !error.contains(*write));
    let refused = ran
        .refused_writes
        .iter()
        .filter(is_new)
        .map(|write| format!("it would be refused: {write}"));
    let jobs = ran.jobs.iter().map(|write| match &write.job {
        Some(job) => format!(
            "it would schedule {} for {} as job {}",
            job.target(),
            show(job.at.unwrap_or_default()),
            write.id
        ),
        None => format!("it would cancel job {}", write.id),
    });
    let mut remarks: Vec<_> = error.chain(logs).chain(writes).chain(jobs).chain(refused).collect();
    remarks.extend(omissions(ran, shown_writes));
    remarks.extend(
        ran.unkept_modules.iter().map(|module| format!("every call evaluates the module {module}")),
    );
    // The run's total time includes starting a VM and compiling, which no line explains.
    let micros = ran.lines.iter().map(|cost| cost.micros).fold(0, u64::saturating_add);
    let is_slow = ran.cost.fuel >= SLOW_STEPS || micros >= SLOW_MICROS;
    remarks.extend(ran.lines.iter().take(if is_slow { LINES_SHOWN } else { 0 }).map(|cost| {
        format!(
            "{}:{} took {} µs: {} steps, {} reads, {} writes",
            cost.script, cost.line, cost.micros, cost.fuel, cost.reads, cost.writes
        )
    }));
    if micros >= SLOW_MICROS {
        remarks.push(
            "a line without a call, such as `s = s .. x`, is charged to a nearby call or loop"
                .to_owned(),
        );
    }
    let cost = ran.cost;
    remarks.push(format!(
        "status {}, {} keys read, {} steps, {} µs, {} KiB of memory; nothing was kept",
        ran.status,
        ran.totals.map_or(ran.reads.len() as u64, |totals| totals.reads),
        cost.fuel,
        cost.micros,
        cost.memory.div_ceil(1024)
    ));
    remarks
}

/// Names each part that the command shows only in part.
fn omissions(ran: &DryRun, shown_writes: usize) -> Vec<String> {
    let Some(totals) = ran.totals else {
        let notice = "there is more than a node reports, so the output, the log, the writes or the count of keys read is incomplete";
        return Vec::from_iter(ran.truncated.then(|| notice.to_owned()));
    };
    let output_bytes = match &ran.output_base64 {
        Some(text) => text.trim_end_matches('=').len() * 3 / 4,
        None => ran.output.as_deref().map_or(0, str::len),
    };
    let notice = |what: &str, shown: usize, total: u64| {
        ((shown as u64) < total).then(|| format!("{shown} of {total} {what} are shown"))
    };
    let notices = [
        notice("bytes of output", output_bytes, totals.output_bytes),
        notice("log lines", ran.logs.len(), totals.logs),
        notice("writes", shown_writes, totals.writes),
        notice("jobs", ran.jobs.len(), totals.jobs),
        notice("refused writes", ran.refused_writes.len(), totals.refused_writes),
    ];
    notices.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_shown_only_if_the_script_itself_is_slow() {
        for (fuel, total_micros, line_micros, is_shown) in [
            (5, 900, 300, false),
            (5, 80_000, 300, false),
            (5, 80_000, 30_000, true),
            (100, 900, 300, true),
        ] {
            let line = kvdb_engine::values::line_cost::LineCost {
                micros: line_micros,
                ..Default::default()
            };
            let json = serde_json::json!({
                "status": 200, "reads": [], "writes": [], "logs": [], "lines": [line, line],
                "cost": {"fuel": fuel, "micros": total_micros, "memory": 0},
            });
            let text = json.to_string();
            let remarks = remarks(&serde_json::from_str(&text).unwrap(), &[], &[]);
            let shown = remarks.iter().filter(|remark| remark.contains(" took ")).count();
            assert_eq!(shown, if is_shown { 2 } else { 0 }, "{text}");
        }
    }
}
