//! Runs the suite in `outside/differential`, which sends the same generated calls and requests to two binaries.

use std::process::Command;

use cluster_tests::process::binary;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::{release, tool};

/// Maximum seconds that the suite may run, for `timeout`.
const SUITE_SECONDS: &str = "540";

mod ci {
    use super::*;

    mod default_timing {
        use super::*;

        #[test]
        fn what_worked_in_the_latest_release_is_unchanged() {
            let Some(released) = release() else { return };
            let Some(pytest) = tool("outside/bin/pytest") else { return };
            let status = Command::new("timeout")
                .arg(SUITE_SECONDS)
                .arg(pytest)
                .args(["-q", "-p", "no:cacheprovider"])
                .arg(Scenario::checkout().join("cluster-tests/tests/outside/differential"))
                .env("KVDB_RELEASED", released)
                .env("KVDB_BIN", binary())
                .env("PYTHONDONTWRITEBYTECODE", "1")
                .status()
                .unwrap();
            assert!(status.success(), "pytest: {status}");
        }
    }
}
