//! The setting of a test run: its size, the programs that it needs besides the binary, and skipping a test without them.

use std::env;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

/// Returns the size of a long test: `full` if `KVDB_TEST_FULL` is set, otherwise `small`. The nextest profile `full`
/// selects the tests in modules named `sized`.
pub fn sized<T>(small: T, full: T) -> T {
    if env::var_os("KVDB_TEST_FULL").is_some() { full } else { small }
}

/// Returns the variables that make nodes tolerate a busy machine in the cluster tests. Flags override them.
///
/// With the default options, a leader that gets no core for 1.2 seconds is replaced, which fails the requests of that
/// moment, and any script that waits 100 ms for a core adds an entry to its bucket's log. A killed leader is still
/// replaced at once. The campaigns test the defaults, and so do the tests in `DEFAULT_TIMING`.
/// `KVDB_TEST_DEFAULT_ELECTION` gives the other tests the default election timeout too.
pub(crate) fn tolerant_options() -> &'static [(&'static str, &'static str)] {
    const NO_SLOW_SCRIPTS: (&str, &str) = ("KVDB_SCRIPT_SLOW_MS", "600000");
    const DEFAULT_TIMING: [&str; 3] = ["::default_timing::", "::ci::alone::", "::nightly::"];
    let applies = env::var("NEXTEST_BINARY_ID").is_ok_and(|id| id.ends_with("::cluster"))
        && env::var("NEXTEST_TEST_NAME")
            .is_ok_and(|name| !DEFAULT_TIMING.iter().any(|module| name.contains(module)));
    if !applies {
        &[]
    } else if env::var_os("KVDB_TEST_DEFAULT_ELECTION").is_some() {
        &[NO_SLOW_SCRIPTS]
    } else {
        &[NO_SLOW_SCRIPTS, ("KVDB_ELECTION_MS", "3000")]
    }
}

/// Records in the file `KVDB_SKIPS` that the running test is skipped, so that `.ci/nextest.sh` does not count it as passed.
///
/// # Panics
/// If nobody counts skips, as in CI: a skip is a failure then.
pub fn skip(reason: &str) {
    let path =
        env::var_os("KVDB_SKIPS").unwrap_or_else(|| panic!("this test cannot run: {reason}"));
    let test = env::var("NEXTEST_TEST_NAME").expect("nextest names the test");
    let line = format!("{test} {}\n", reason.replace('\n', " "));
    let written = File::options()
        .append(true)
        .open(path)
        .and_then(|mut file| file.write_all(line.as_bytes()));
    written.expect("the skip can be recorded");
}

/// Returns true if a program is on the `PATH`; otherwise skips the test.
pub fn has(program: &str) -> bool {
    let found = Command::new(program).arg("--version").output().is_ok();
    if !found {
        skip(&format!("{program} is not installed (make setup ARGS=clients)"));
    }
    found
}

/// Returns a tool that `.ci/setup/tools.sh` installs; otherwise skips the test.
pub fn tool(path: &str) -> Option<PathBuf> {
    let found = env::var_os("KVDB_TOOLS").map(|dir| PathBuf::from(dir).join(path));
    let found = found.filter(|tool| tool.exists());
    if found.is_none() {
        skip(&format!("{path} is not installed (make setup ARGS=clients)"));
    }
    found
}

/// The binary of the released version: `KVDB_RELEASED`, if `.ci/build.sh previous` has built it.
pub fn released_binary() -> Option<PathBuf> {
    let path = PathBuf::from(env::var_os("KVDB_RELEASED")?);
    path.is_file().then_some(path)
}

/// Returns the binary of the latest release; otherwise skips the test.
pub fn release() -> Option<PathBuf> {
    let found = released_binary();
    if found.is_none() {
        skip("the latest release is not built (.ci/build.sh previous)");
    }
    found
}
