//! Rows about the tools of an app's author: `kvdb dev`, `kvdb test` and `kvdb load`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster_tests::cluster::CliOutput;
use cluster_tests::http::Http;
use cluster_tests::launch::Launch;
use cluster_tests::process;
use cluster_tests::wait::holds;

use super::row::Measured;
use crate::databases::wait_for;
use crate::machine::peak_resident_bytes;
use crate::processes::Process;
use crate::stats::format_figure;
use crate::testbed::Testbed;

const SAVE_MS_MAX: f64 = 200.0;
const TESTS_SECONDS_MAX: f64 = 3.0;
const PATIENCE: Duration = Duration::from_secs(300);

const TESTS: &str = r#"for n = 1, 100 do
	test(`note {n}`, function(t)
		t:eq(t:request("POST", "/api/register", { form = { name = "kim", password = "correct horse" } }).status, 200)
		t:eq(t:request("POST", "/api/notes", { form = { text = n } }).json.text, tostring(n))
		t:eq(#t:list("note:"), 1)
	end)
end"#;

fn write(path: &Path, content: &str) -> Result<(), String> {
    fs::write(path, content).map_err(|error| format!("{}: {error}", path.display()))
}

fn run(command: &str, dir: &Path) -> Result<String, String> {
    let output = CliOutput::of(process::command().arg(command).arg(dir).env("TMPDIR", dir));
    holds(output.success, || format!("{output:?}")).map(|()| output.stdout)
}

fn init(testbed: &mut Testbed, name: &str) -> Result<PathBuf, String> {
    testbed.clear();
    let dir = testbed.run_dir.create(name)?;
    run("init", &dir).map(|_| dir)
}

fn start(dir: &Path, args: &[&str]) -> Result<Process, String> {
    Process::start(
        &process::binary(),
        args.iter().map(|arg| (*arg).to_owned()).collect(),
        dir.join("log"),
    )
}

pub(super) fn save(testbed: &mut Testbed) -> Result<Measured, String> {
    let dir = init(testbed, "dev")?;
    let _dev = start(&dir, &["dev", &dir.to_string_lossy(), "--listen", "127.0.0.1:0"])?;
    let address = wait_for("kvdb dev", PATIENCE, || {
        let log = fs::read_to_string(dir.join("log")).unwrap_or_default();
        log.split_once("KVDB_URL=")
            .and_then(|(_, rest)| Some(rest.split_once(' ')?.0.to_owned()))
            .ok_or(log.clone())
    })?;
    let (script, http) = (dir.join("scripts/api.luau"), Http::default());
    let source = fs::read_to_string(&script).map_err(|error| error.to_string())?;
    let milliseconds = |testbed: &mut Testbed| {
        let (mark, begun) = (testbed.seed().to_string(), Instant::now());
        write(&script, &format!("kvdb.header['x-mark'] = '{mark}'\n{source}"))?;
        wait_for("the new version", PATIENCE, || {
            let reply =
                testbed.runtime.block_on(http.get(format!("http://{address}/~app/api/me")).send());
            holds(reply.is_ok_and(|reply| reply.header("x-mark") == Some(&mark)), || {
                "the old one".to_owned()
            })
        })?;
        Ok(begun.elapsed().as_secs_f64() * 1000.0)
    };
    Ok(testbed.measure_rounds(testbed.settings.rounds, milliseconds, |_| Ok(SAVE_MS_MAX))?.into())
}

pub(super) fn tests(testbed: &mut Testbed) -> Result<Measured, String> {
    let dir = init(testbed, "tests")?;
    write(&dir.join("tests/board_test.luau"), TESTS)?;
    let seconds = |_: &mut Testbed| {
        let begun = Instant::now();
        let output = run("test", &dir)?;
        holds(output.contains("100 passed"), || output.clone())
            .map(|()| begun.elapsed().as_secs_f64())
    };
    Ok(testbed.measure_rounds(testbed.settings.rounds, seconds, |_| Ok(TESTS_SECONDS_MAX))?.into())
}

pub(super) fn load_memory(testbed: &mut Testbed) -> Result<Measured, String> {
    testbed.clear();
    let (rows, dir) =
        (testbed.settings.scaled(1_000_000, 200_000), testbed.run_dir.create("load")?);
    let mut ours = testbed.start_kvdb("load", &Launch::of(3))?;
    let (leader, seconds) = (ours.leader_id()?, std::cell::Cell::new(0.0));
    let mebibytes = |testbed: &mut Testbed, count: u64| {
        let (bucket, file) = (format!("load{}", testbed.seed()), dir.join("rows.csv"));
        write(
            &file,
            &(0..count)
                .fold("key,value\n".to_owned(), |text, n| text + &format!("row{n},{n:0100}\n")),
        )?;
        testbed.runtime.block_on(ours.cluster.create_bucket(leader, &bucket, ""));
        let mut load = start(
            &dir,
            &["load", &bucket, &file.to_string_lossy(), "--url", ours.cluster.url(leader)],
        )?;
        let (mut peak, begun) = (0.0, Instant::now());
        wait_for("kvdb load", PATIENCE, || {
            peak = peak_resident_bytes(load.pid()).max(peak);
            holds(!load.is_running(), || "it runs".to_owned())
        })?;
        seconds.set(begun.elapsed().as_secs_f64().max(seconds.get()));
        let stored =
            testbed.runtime.block_on(ours.cluster.try_digest(leader))?.bucket(&bucket).keys;
        holds(stored == count, || load.last_log_line()).map(|()| peak / f64::from(1 << 20))
    };
    let rounds = testbed.measure_rounds(
        1,
        |testbed| mebibytes(testbed, rows),
        |testbed| mebibytes(testbed, rows / 10),
    )?;
    Ok(Measured {
        rounds,
        note: format!("{} rows in {} s", format_figure(rows as f64), format_figure(seconds.get())),
    })
}
