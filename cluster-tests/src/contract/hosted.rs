//! Runs code that was written for the hosted service against every node of a cluster: a transcript of curl
//! and a JavaScript client.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::cluster::Cluster;
use crate::scenario::Scenario;
use crate::transcript::Transcript;

/// The base URL that such code has.
const HOSTED: &str = "https://kvdb.io";

/// Runs `curl.md` of the folder, and returns what differs from it.
///
/// # Panics
/// When a file cannot be read.
pub fn curl(scenario: &Scenario, cluster: &Cluster, dir: &Path) -> Vec<String> {
    let transcript = fs::read_to_string(dir.join("curl.md")).expect("the transcript is there");
    let transcript = Transcript::of_document(&transcript);
    let mut failures = Vec::new();
    for id in cluster.ids() {
        scenario.phase(&format!("curl against node {id}: {} commands", transcript.steps.len()));
        let files = scenario.dir().join(format!("curl-{id}"));
        fs::create_dir(&files).expect("a directory can be made");
        let found = transcript.run(&files, &[(HOSTED, cluster.url(id).to_owned())]);
        failures.extend(found.into_iter().map(|failure| format!("node {id}, curl.md {failure}")));
    }
    failures
}

/// Runs the client, and returns its error output if it failed.
pub fn javascript(client: &Path, base: &str) -> Option<String> {
    let output = Command::new("timeout").args(["60", "node"]).arg(client).arg(base).output();
    let output = output.expect("node was found");
    let (out, err) = (&output.stdout, &output.stderr);
    let printed = format!("{}{}", String::from_utf8_lossy(out), String::from_utf8_lossy(err));
    let passed = output.status.success() && printed.trim_end().ends_with("all as expected");
    (!passed).then(|| format!("client.mjs against {base}: {}\n{printed}", output.status))
}
