//! Runs the suite in `outside/differential`, which sends the same generated calls and requests to two binaries.

use std::path::Path;
use std::process::Command;

use cluster_tests::process::binary;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::{release, tool};

use crate::released::latest;

/// Maximum seconds that the suite may run, for `timeout`.
const SUITE_SECONDS: &str = "540";

#[test]
fn what_worked_in_the_latest_release_is_unchanged_ci() {
    let Some(released) = release(&latest().name) else { return };
    compare(&released, &binary(), "not from_0_3");
}

#[test]
fn the_changes_from_0_3_to_0_4_are_found_releases() {
    let Some(old) = release("0.3") else { return };
    let Some(new) = release("0.4") else { return };
    compare(&old, &new, "from_0_3");
}

/// Runs the tests that a `-k` expression selects.
fn compare(old: &Path, new: &Path, selection: &str) {
    let Some(pytest) = tool("outside/bin/pytest") else { return };
    let status = Command::new("timeout")
        .arg(SUITE_SECONDS)
        .arg(pytest)
        .args(["-q", "-p", "no:cacheprovider", "-k", selection])
        .arg(Scenario::checkout().join("cluster-tests/tests/outside/differential"))
        .env("KVDB_RELEASED", old)
        .env("KVDB_BIN", new)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .status()
        .unwrap();
    assert!(status.success(), "pytest: {status}");
}
