//! `kvdb check`, and the same checks before `push`, `dev` and `test`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use annotate_snippets::Level;
use clap::Args;
use kvdb_engine::features::apps::app_config::AppConfig;
use kvdb_engine::features::apps::file::FilePath;
use kvdb_engine::features::apps::web;
use kvdb_engine::outbound::endpoint::OutboundEndpoint;
use kvdb_engine::script;
use kvdb_engine::script::tools::finding::Finding;
use kvdb_engine::script::tools::lint::{DEFINITIONS, Linter};
use kvdb_rows::kv::ScriptName;

use super::folder::{CONFIG, Folder, Local, SCRIPTS, TESTS};
use super::problem::Problem;
use crate::cli::terminal::connection::Connection;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{count, note, report};

type Result<T> = std::result::Result<T, CliError>;

pub(super) const EXAMPLES: &str = "\
Examples:
  kvdb check
  kvdb check ./shop --no-types
  kvdb check --bucket shop --key S     the scripts that a bucket stores

It compiles scripts and tests, and checks app.toml, the names below `kvdb`, routes, and each literal index and `require`. \
Code that an upload rejects is an error. A line that can fail when it runs, such as with a misspelled global, gets a warning. \
Third-party code under scripts/vendor/ is only compiled. If luau-lsp is installed, that checks the types.";

#[derive(Debug, Args)]
pub(crate) struct Check {
    /// The folder of the app.
    #[arg(default_value = ".")]
    dir: PathBuf,
    /// Do not run luau-lsp.
    #[arg(long)]
    no_types: bool,
    /// Check the scripts of a running bucket instead, and exit with 1 for any finding. Needs its secret key.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["dir", "no_types"])]
    bucket: Option<String>,
}

impl Check {
    pub(super) fn run(self, connection: &Connection) -> Result<()> {
        if let Some(bucket) = &self.bucket {
            return super::stored_check::run(connection, bucket);
        }
        let mut folder = Folder::of_app(&self.dir)?;
        folder.skipped.iter().for_each(|remark| note(remark));
        let modules = test_modules(&mut folder, &self.dir)?;
        let tests: BTreeMap<_, _> = modules
            .iter()
            .filter(|(_, local)| local.path.starts_with(TESTS))
            .map(|(name, local)| (name.clone(), local.clone()))
            .collect();
        let mut problems = all_problems(&folder)?;
        problems.extend(lint_schedules(&folder));
        problems.extend(compile(&tests)?);
        problems.extend(lint(&tests, &modules.into_keys().collect())?);
        let warnings = [warnings(&folder), likely_mistakes(&tests, &["test"])].concat();
        warnings.iter().for_each(|problem| problem.print(Level::WARNING));
        let verdict = if warnings.is_empty() { "problems" } else { "errors" };
        fail_on(&problems)?;
        let paths: Vec<_> =
            own_scripts(&folder.scripts).chain(&tests).map(|(_, local)| &*local.path).collect();
        if !self.no_types && !paths.is_empty() {
            check_types(&self.dir, &paths)?;
        }
        report(&format!("no {verdict} in {CONFIG} and {}", count(paths.len() as u64, "Luau file")))
    }
}

/// The files under `tests/` and `scripts/`, by the names under which a test requires them.
pub(super) fn test_modules(folder: &mut Folder, dir: &Path) -> Result<BTreeMap<String, Local>> {
    let tests = folder.read_scripts(dir, TESTS)?;
    // Without a prefix too: scripts require each other by those names.
    let parts = [
        (String::new(), &folder.scripts),
        (format!("{SCRIPTS}/"), &folder.scripts),
        (format!("{TESTS}/"), &tests),
    ];
    let named = parts.iter().flat_map(|(prefix, files)| {
        files.iter().map(move |(name, local)| (format!("{prefix}{name}"), local.clone()))
    });
    Ok(named.collect())
}

/// The mistakes for which a node rejects a push.
pub(super) fn errors(folder: &Folder) -> Result<Vec<Problem>> {
    let has_file = |path: &str| {
        FilePath::parse(path).is_ok_and(|path| folder.files.contains_key(path.as_str()))
    };
    let config = folder.config.check(|name| folder.scripts.contains_key(name), has_file).err();
    let config = config.map(|error| in_config(folder, &error.to_string()));
    let in_sources =
        findings(&folder.scripts, |_, source| script::tools::hazards::source_errors(source));
    let in_sources = in_sources
        .into_iter()
        .map(|finding| finding.with_note("if the code is right, add a line `--!nolint`"));
    Ok(config
        .into_iter()
        .chain(check_endpoints(folder))
        .chain(compile(&folder.scripts)?)
        .chain(in_sources)
        .collect())
}

/// A problem at the line of `app.toml` that its message quotes.
fn in_config(folder: &Folder, message: &str) -> Problem {
    let quoted = [message.split('"').nth(1), message.split('`').nth(1)];
    let is_setting = |line: &str, text| !line.trim_start().starts_with('#') && line.contains(text);
    let line = quoted
        .into_iter()
        .flatten()
        .find_map(|text| folder.config_text.lines().position(|line| is_setting(line, text)));
    let problem = Problem::new(message.trim_start_matches("app.toml: "));
    problem.at_line(Path::new(CONFIG), &folder.config_text, line.unwrap_or(0) + 1)
}

/// Finds the endpoints that are well-formed, but that a node rejects.
fn check_endpoints(folder: &Folder) -> Vec<Problem> {
    let AppConfig { endpoints, .. } = &folder.config;
    let endpoints = endpoints.iter().filter_map(|(name, config)| {
        let endpoint = OutboundEndpoint::from(config.clone());
        endpoint.check(name).ok()?;
        let expanded = endpoint.expand(|secret| Ok(endpoint.placeholder(secret))).ok()?;
        Some(format!("`endpoints.{name}`: {}", expanded.check_expanded().err()?))
    });
    endpoints.map(|message| in_config(folder, &message)).collect()
}

/// Finds settings that a node accepts, but that cannot do what they seem to.
pub(super) fn lint_config(folder: &Folder) -> Vec<Problem> {
    let AppConfig { get_writes, immutable, cross_site_posts, headers, .. } = &folder.config;
    let patterns = get_writes
        .iter()
        .chain(immutable)
        .chain(cross_site_posts)
        .chain(folder.config.cache.keys())
        .filter(|prefix| prefix.contains("/:") || prefix.contains("/{"));
    let patterns = patterns.map(|prefix| {
        format!(
            "{prefix:?} is a pattern, but only prefixes are compared: end it before the parameter"
        )
    });
    let unused = headers
        .keys()
        .filter(|pattern| !folder.files.keys().any(|file| web::matches(pattern, file)))
        .map(|pattern| format!("the headers for {pattern:?} match no file under public/"));
    patterns.chain(unused).map(|message| in_config(folder, &message)).collect()
}

/// Finds schedules that run, but not as they seem to.
pub(super) fn lint_schedules(folder: &Folder) -> Vec<Problem> {
    let jobs =
        folder.config.jobs.iter().filter_map(|(name, job)| {
            Some(format!("`jobs.{name}`: {}", job.check_meaning().err()?))
        });
    jobs.map(|message| in_config(folder, &message)).collect()
}

/// Those, and the mistakes that would fail at run time.
pub(super) fn all_problems(folder: &Folder) -> Result<Vec<Problem>> {
    let names = folder.scripts.keys().cloned().collect();
    let indexes = lint_indexes(folder, Vec::new());
    Ok([errors(folder)?, lint_config(folder), lint(&folder.scripts, &names)?, indexes].concat())
}

/// Finds the indexes that scripts name, and that are neither declared nor among `others`.
pub(super) fn lint_indexes(folder: &Folder, others: Vec<String>) -> Vec<Problem> {
    let known = folder.config.indexes.keys().cloned().chain(others).collect();
    findings(&folder.scripts, |_, source| script::tools::lint::unknown_indexes(source, &known))
}

fn compile(scripts: &BTreeMap<String, Local>) -> Result<Vec<Problem>> {
    let mut problems = Vec::new();
    for (name, local) in scripts {
        if let Err(error) = script::luau::compile::check(&ScriptName::parse(name)?, local.source())
        {
            problems.push(Problem::of_script(&error.to_string(), &[], |_| Some(local)));
        }
    }
    Ok(problems)
}

/// Finds unknown names, and modules that are not among `modules`.
pub(super) fn lint(
    scripts: &BTreeMap<String, Local>,
    modules: &BTreeSet<String>,
) -> Result<Vec<Problem>> {
    let linter = Linter::new()?;
    Ok(findings(scripts, |name, source| linter.lint(name, source, modules)))
}

/// Finds what may be meant, and so stops nothing.
fn warnings(folder: &Folder) -> Vec<Problem> {
    let patterns =
        folder.config.triggers.iter().filter(|(_, trigger)| trigger.prefix.contains(['*', '{']));
    let patterns = patterns.map(|(name, trigger)| {
        in_config(folder, &format!("trigger `{name}` may cover nothing: the prefix {:?} is literal text, and no pattern", trigger.prefix))
    });
    likely_mistakes(&folder.scripts, &[]).into_iter().chain(patterns).collect()
}

fn likely_mistakes(scripts: &BTreeMap<String, Local>, provided: &[&str]) -> Vec<Problem> {
    findings(scripts, |_, source| script::tools::mistakes::likely_mistakes(source, provided))
}

/// The scripts that are not third-party code.
fn own_scripts(scripts: &BTreeMap<String, Local>) -> impl Iterator<Item = (&String, &Local)> {
    scripts.iter().filter(|(name, _)| !script::is_vendored(name))
}

/// Runs a check on the name and the source of each of those.
fn findings(
    scripts: &BTreeMap<String, Local>,
    check: impl Fn(&str, &str) -> Vec<Finding>,
) -> Vec<Problem> {
    let of_script = |(name, local): (&String, &Local)| {
        let place = |found: Finding| {
            Problem::new(&found.message).at(&local.path, local.source(), found.span)
        };
        check(name, local.source()).into_iter().map(place).collect::<Vec<_>>()
    };
    own_scripts(scripts).flat_map(of_script).collect()
}

/// Prints the likely mistakes in an app's scripts. They stop nothing, because such a script may work.
pub(super) fn warn_of_mistakes(folder: &Folder) {
    warnings(folder).iter().for_each(|problem| problem.print(Level::WARNING));
}

/// Prints problems, and fails if there are any.
pub(super) fn fail_on(problems: &[Problem]) -> Result<()> {
    problems.iter().for_each(|problem| problem.print(Level::ERROR));
    if problems.is_empty() {
        Ok(())
    } else {
        Err(CliError::Other(format!("the app has {}", count(problems.len() as u64, "error"))))
    }
}

/// Runs luau-lsp with this version's definitions, since those in the folder may be older.
fn check_types(dir: &Path, paths: &[&Path]) -> Result<()> {
    let failed = |error| CliError::Other(format!("cannot run luau-lsp: {error}"));
    let definitions = tempfile::Builder::new().suffix(".d.luau").tempfile().map_err(failed)?;
    std::fs::write(&definitions, DEFINITIONS).map_err(failed)?;
    let mut command = Command::new("luau-lsp");
    command
        .args(["analyze", "--platform=standard", "--definitions"])
        .arg(format!("@kvdb={}", definitions.path().display()));
    match command.args(paths).current_dir(dir).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            note("types were not checked: luau-lsp is not installed")
        }
        Err(error) => return Err(failed(error)),
        Ok(output) if output.status.success() => {}
        Ok(output) => {
            let text =
                String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            // It repeats a module's problems for each script that requires it.
            let mut seen = BTreeSet::new();
            let lines: Vec<_> = text
                .lines()
                .filter(|line| !line.starts_with("[INFO]") && seen.insert(*line))
                .collect();
            // It also checks the third-party modules that those scripts require.
            let is_vendored = |line: &&str| {
                line.split('(').next().is_some_and(|path| path.contains("scripts/vendor/"))
            };
            let (vendored, lines): (Vec<_>, Vec<_>) = lines.into_iter().partition(is_vendored);
            if !vendored.is_empty()
                && lines.iter().all(|line| line.starts_with([' ', '\t']) || line.is_empty())
            {
                return Ok(());
            }
            return Err(CliError::Other(format!("luau-lsp found problems:\n{}", lines.join("\n"))));
        }
    }
    Ok(())
}
