//! `kvdb test`: runs the Luau tests of a folder on a temporary node.

mod host;
mod outcome;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::rc::Rc;
use std::time::Instant;

use clap::Args;
use kvdb_engine::script::tools::test_file::{TestFiles, TestRun};
use kvdb_rows::error::Error;
use kvdb_rows::kv::ScriptName;
use tokio::runtime::Handle;
use walkdir::{DirEntry, WalkDir};

use self::host::{App, TestClock, TestNode};
use self::outcome::{Failed, Outcome, junit};
use super::check;
use super::embedded::{Embedded, Runtimes};
use super::folder::{Folder, Local, SCRIPTS, TESTS, about, shown};
use super::problem::{Problem, has_colors};
use super::watcher::Watcher;
use crate::cli::start::INTERRUPTED;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, report};
use crate::cli::terminal::signals::Stop;

type Result<T> = std::result::Result<T, CliError>;
type Modules = BTreeMap<String, Local>;

/// Ends the name of a test file, before its extension.
const SUFFIX: &str = "_test";
/// The stack of the thread that runs the tests: Luau may nest 200 calls into Rust.
const STACK_BYTES: usize = 16 << 20;

pub(super) const EXAMPLES: &str = "\
Examples:
  kvdb test
  kvdb test ./shop --filter login --watch
  kvdb test --junit report.xml

A file tests/NAME_test.luau declares tests. Each gets a new bucket with the app:
  test(\"posting needs a login\", function(t)
    t:eq(t:request(\"POST\", \"/api/notes\", {form = {text = \"hi\"}}).status, 401)
  end)

It exits with 1 if a test fails, or if there is none.";

#[derive(Clone, Debug, Args)]
pub(crate) struct Test {
    /// The folder of the app.
    #[arg(default_value = ".")]
    dir: PathBuf,
    /// Run only tests whose file or name contains this text.
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// Run them again after each save, until Ctrl-C.
    #[arg(long)]
    watch: bool,
    /// Also write the results to this file, as JUnit XML.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Random numbers and UUIDs follow from this and from the test's name.
    #[arg(long, value_name = "N", default_value_t = 0)]
    seed: u64,
}

impl Test {
    pub(super) fn run(self) -> Result<ExitCode> {
        if self.dir.is_file() {
            return Err(about(&self.dir, "name the app's folder, and select a file with --filter"));
        }
        if self.watch {
            return Runtimes::new()?.run(async |_| self.rerun_on_save().await);
        }
        // An earlier report must not pass for this run's.
        self.write_junit(&[Outcome::unfinished()])?;
        let mut folder = Folder::of_app(&self.dir)?;
        let modules = check::test_modules(&mut folder, &self.dir)?;
        check::fail_on(&check::all_problems(&folder)?)?;
        check::warn_of_mistakes(&folder);
        check_none_left_out(&self.dir, &folder)?;
        let files = test_files(&modules)?;
        let data = tempfile::Builder::new()
            .prefix("kvdb-test-")
            .tempdir()
            .map_err(|error| about(&std::env::temp_dir(), error))?;
        let begun = Instant::now();
        let outcomes = Runtimes::new()?
            .run(async |raft| self.run_on_node(data.path(), raft, folder, modules, files).await)?;
        let Some(outcomes) = outcomes else { return Ok(ExitCode::from(INTERRUPTED)) };
        if outcomes.is_empty() {
            return Err(CliError::Other(format!(
                "no test matches --filter {:?}",
                self.filter.unwrap_or_default()
            )));
        }
        self.write_junit(&outcomes)?;
        let failed = outcomes.iter().filter(|outcome| outcome.failed.is_some()).count();
        report(&format!(
            "\n{} passed, {failed} failed in {:.2} s",
            outcomes.len() - failed,
            begun.elapsed().as_secs_f64()
        ))?;
        Ok(ExitCode::from(u8::from(failed > 0)))
    }

    /// Returns `None` after a signal.
    async fn run_on_node(
        &self,
        data: &Path,
        raft: &Handle,
        folder: Folder,
        modules: Modules,
        files: Vec<String>,
    ) -> Result<Option<Vec<Outcome>>> {
        let (mut stop, clock) = (Stop::listen()?, TestClock::new());
        let mut environment = clock.environment();
        let fetches = host::Fetches::intercept(&mut environment);
        let node = Embedded::start(data, host::options(), environment, raft).await?;
        let (test, client, runtime) = (self.clone(), node.client.clone(), Handle::current());
        let (running_node, features) = (node.node.clone(), node.features.clone());
        let (sender, done) = tokio::sync::oneshot::channel();
        let run = move || {
            let node = Rc::new(TestNode::new(App {
                client,
                node: running_node,
                features,
                runtime,
                clock,
                fetches,
                folder,
            }));
            drop(sender.send(test.run_files(&node, &modules, &files)));
        };
        std::thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn(run)
            .map_err(|error| CliError::Other(error.to_string()))?;
        let outcomes = tokio::select! {
            () = stop.received() => return Ok(None),
            reason = node.node.failed() => return Err(CliError::Other(reason)),
            outcomes = done => outcomes.map_err(|error| CliError::Other(error.to_string()))??,
        };
        node.stop().await?;
        Ok(Some(outcomes))
    }

    fn run_files(
        &self,
        node: &Rc<TestNode>,
        modules: &Modules,
        files: &[String],
    ) -> Result<Vec<Outcome>> {
        let mut runner = TestFiles::new(
            modules.iter().map(|(name, local)| (name.as_str(), local.source())),
            node.clone(),
        )?;
        let (mut outcomes, has_colors) = (Vec::new(), has_colors(&std::io::stdout()));
        let mut add =
            |outcome: Outcome| report(&outcome.render(has_colors)).map(|()| outcomes.push(outcome));
        for (file, local) in files.iter().filter_map(|file| Some((file, modules.get(file)?))) {
            let (path, file) = (shown(&local.path), ScriptName::parse(file)?);
            // Every run of a file has the same seed, so that it declares the same tests.
            let seed = format!("{} {file}", self.seed);
            node.begin_listing();
            let listed = runner.run(&file, seed.as_bytes(), host::START_MS)?;
            let names = node.names();
            if listed.result.is_err() || names.is_empty() {
                let empty = || {
                    Failed::new(Problem::new(
                        "it declares no test: call test(name, function(t) … end)",
                    ))
                };
                let failed = Some(failure(listed, modules).unwrap_or_else(empty));
                add(Outcome {
                    file: path,
                    name: "(loading the file)".to_owned(),
                    seconds: 0.0,
                    failed,
                })?;
                continue;
            }
            for name in names.into_iter().filter(|name| self.is_selected(&path, name)) {
                let begun = Instant::now();
                node.begin_test(&name, &format!("{seed} {name}"))?;
                let run = runner.run(&file, seed.as_bytes(), host::START_MS)?;
                let vanished =
                    || Failed::new(Problem::new("the file declared other tests when it ran again"));
                let failed = failure(run, modules)
                    .or_else(|| (!node.names().contains(&name)).then(vanished));
                node.print_warnings()?;
                let failed = failed.map(|failed| node.explain(failed)).transpose()?;
                add(Outcome {
                    file: path.clone(),
                    name,
                    seconds: begun.elapsed().as_secs_f64(),
                    failed,
                })?;
            }
        }
        Ok(outcomes)
    }

    fn is_selected(&self, path: &str, name: &str) -> bool {
        self.filter.as_ref().is_none_or(|filter| {
            format!("{path}: {name}").to_lowercase().contains(&filter.to_lowercase())
        })
    }

    fn write_junit(&self, outcomes: &[Outcome]) -> Result<()> {
        let Some(path) = &self.junit else { return Ok(()) };
        let written = path
            .parent()
            .map_or(Ok(()), std::fs::create_dir_all)
            .and_then(|()| std::fs::write(path, junit(outcomes)));
        written.map_err(|error| about(path, error))
    }

    /// Each run is a process of its own, so none leaves threads or memory behind.
    async fn rerun_on_save(&self) -> Result<ExitCode> {
        let failed = |error| CliError::Other(format!("cannot run the tests: {error}"));
        let (mut stop, mut watcher) = (Stop::listen()?, Watcher::start(&self.dir)?);
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command
            .arg("test")
            .arg(format!("--seed={}", self.seed))
            .args(self.filter.iter().map(|text| format!("--filter={text}")));
        if let Some(path) = &self.junit {
            command.arg("--junit").arg(path);
        }
        command.arg("--").arg(&self.dir);
        loop {
            let status = command.status().map_err(failed)?;
            note("watching for changes; Ctrl-C stops");
            tokio::select! {
                biased;
                () = stop.received() => return Ok(ExitCode::from(u8::from(!status.success()))),
                () = watcher.changed() => watcher.settle().await?,
            }
            report("")?;
        }
    }
}

/// Fails if a link or a file in another place may hold tests that would not run.
fn check_none_left_out(dir: &Path, folder: &Folder) -> Result<()> {
    let is_link = |remark: &&String| {
        remark.starts_with(&format!("skipped {TESTS}/")) && remark.contains("symbolic link")
    };
    if let Some(remark) = folder.skipped.iter().find(is_link) {
        return Err(CliError::Other(format!(
            "{remark}, and may hold tests: replace it with a copy"
        )));
    }
    let is_nearby = |entry: &DirEntry| {
        entry.depth() != 1
            || !entry.file_type().is_dir()
            || ["test", "spec", SCRIPTS].iter().any(|name| entry.file_name() == *name)
    };
    let is_test = |entry: &DirEntry| {
        entry
            .file_name()
            .to_str()
            .is_some_and(|name| name.ends_with("_test.luau") && !name.starts_with('.'))
    };
    let declares = |entry: &DirEntry| {
        std::fs::read_to_string(entry.path()).is_ok_and(|source| declares_tests(&source))
    };
    match WalkDir::new(dir)
        .into_iter()
        .filter_entry(is_nearby)
        .flatten()
        .find(|entry| is_test(entry) && declares(entry))
    {
        Some(entry) => Err(about(entry.path(), format!("it declares tests: move it to {TESTS}/"))),
        None => Ok(()),
    }
}

fn declares_tests(source: &str) -> bool {
    source.lines().any(|line| line.starts_with("test("))
}

/// The names of the test files. Fails if there is none, or if tests would be left out.
fn test_files(modules: &Modules) -> Result<Vec<String>> {
    let (files, helpers): (Vec<_>, Vec<_>) = modules
        .iter()
        .filter(|(_, local)| local.path.starts_with(TESTS))
        .partition(|(name, _)| name.ends_with(SUFFIX));
    if let Some((_, local)) = helpers.iter().find(|(_, local)| declares_tests(local.source())) {
        return Err(about(
            &local.path,
            format!("it declares tests, so its name must end in {SUFFIX}.luau"),
        ));
    }
    if files.is_empty() {
        return Err(CliError::Other(format!(
            "there are no tests: write {TESTS}/NAME{SUFFIX}.luau, as in `kvdb help test`"
        )));
    }
    Ok(files.into_iter().map(|(name, _)| name.clone()).collect())
}

fn failure(TestRun { result, log }: TestRun, modules: &Modules) -> Option<Failed> {
    let error = result.err()?;
    let traceback = match &error {
        Error::Script { traceback: Some(text), .. } => text.lines().map(str::to_owned).collect(),
        _ => Vec::new(),
    };
    let problem = Problem::of_script(&error.to_string(), &traceback, |name| modules.get(name));
    Some(Failed {
        log: log.into_iter().map(|line| format!("test: {line}")).collect(),
        ..Failed::new(problem)
    })
}
