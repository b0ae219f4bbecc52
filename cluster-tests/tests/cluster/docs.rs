//! The transcripts in documents: run by a real shell and curl against a cluster, and compared.
//! `cluster_tests::transcript` describes their form.

use std::fs;
use std::os::unix::fs::symlink;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::transcript::{Step, Transcript};

/// Each document, and the minimum number of its commands: so a block that is no longer found is noticed.
const DOCUMENTS: &[(&str, usize)] = &[
    ("README.md", 8),
    ("docs/getting-started.md", 12),
    ("docs/guides/access-control.md", 9),
    ("docs/guides/apps.md", 28),
    ("docs/guides/connect.md", 3),
    ("docs/guides/export.md", 5),
    ("docs/guides/install.md", 1),
    ("docs/guides/jobs.md", 18),
    ("docs/guides/load.md", 5),
    ("docs/guides/load-testing.md", 1),
    ("docs/guides/monitoring.md", 2),
    ("docs/guides/restore.md", 10),
    ("docs/guides/retries.md", 7),
    ("docs/guides/script-recipes.md", 14),
    ("docs/guides/scripts.md", 20),
    ("docs/guides/tls.md", 3),
    ("docs/guides/tutorial.md", 20),
    ("docs/guides/upgrade.md", 2),
    ("docs/reference/admin-api.md", 4),
    ("docs/reference/apps.md", 4),
    ("docs/reference/cli.md", 32),
    ("docs/reference/consistency.md", 7),
    ("docs/reference/data-api.md", 47),
    ("docs/reference/http.md", 5),
    ("docs/reference/lua-api.md", 24),
    ("docs/reference/script-api.md", 23),
    ("docs/reference/tools.md", 7),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documents_show_what_is_answered() {
    let scenario = Scenario::begin("docs");
    scenario.phase("start three nodes");
    let mut cluster = Launch::of(3).start(&scenario).await;
    cluster.leader().await;
    let here = replacements(&cluster);
    let mut failures = Vec::new();
    for (document, fewest) in DOCUMENTS {
        let text = fs::read_to_string(Scenario::checkout().join(document));
        let text = text.expect("the document is there");
        let mut transcript = Transcript::of_document(&text);
        let commands = transcript.steps.len();
        transcript.steps.extend(libraries(&text));
        scenario.phase(&format!("{document}: {commands} commands"));
        assert!(commands >= *fewest, "{document} has {commands} commands, expected {fewest}");
        let dir = scenario.dir().join(document.replace('/', "-"));
        fs::create_dir(&dir).expect("a directory can be made");
        symlink(process::binary(), dir.join("kvdb")).expect("a link can be made");
        let found = transcript.run(&dir, &here);
        failures.extend(found.into_iter().map(|failure| format!("{document} {failure}")));
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n\n"));
    cluster.agree().await;
}

/// Checks the table of Lua's libraries in docs/reference/lua-api.md: a script must find exactly these functions.
fn libraries(text: &str) -> Vec<Step> {
    let Some((_, section)) = text.split_once("\n## Library\n") else { return Vec::new() };
    let table = section.lines().skip_while(|line| !line.starts_with('|'));
    let rows = table.take_while(|line| line.starts_with('|')).filter(|row| row.starts_with("| `"));
    rows.map(|row| {
        let mut names: Vec<_> = row.split('`').skip(1).step_by(2).collect();
        let library = names.remove(0);
        names.sort_unstable();
        let source = format!(
            "local found = {{}} for name in pairs({library}) do table.insert(found, name) end \
             table.sort(found) kvdb.print(table.concat(found, ' '))"
        );
        let url = "localhost:7411/lua/scripts/?dry_run";
        Step {
            line: 0,
            command: format!("curl --data-binary \"{source}\" '{url}'"),
            expected: vec![format!("…\"output\":\"{}\"…", names.join(" "))],
        }
    })
    .collect()
}

/// Documents name the nodes and the admin key of `make cluster`, or the node of `make run`.
fn replacements(cluster: &Cluster) -> Vec<(&'static str, String)> {
    let address = |id: u64| cluster.url(id).trim_start_matches("http://").to_owned();
    vec![
        (".localhost:7411", address(1).replace("127.0.0.1", ".localhost")),
        ("localhost:7400", address(1)),
        ("localhost:7411", address(1)),
        ("localhost:7412", address(2)),
        ("localhost:7413", address(3)),
        ("Bearer admin", format!("Bearer {ADMIN_KEY}")),
        ("KVDB_ADMIN_KEY=admin", format!("KVDB_ADMIN_KEY={ADMIN_KEY}")),
    ]
}

#[test]
fn the_manual_lists_every_metric() {
    let page = fs::read_to_string(Scenario::checkout().join("docs/reference/metrics.md"));
    let page = page.expect("the document is there");
    let sources = tidy::read(&Scenario::checkout(), "src", &[".rs"]);
    // The name is the first text behind `describe_counter!(` and its like.
    let described = sources.iter().flat_map(|source| source.text.split("describe_").skip(1));
    let names = described.filter_map(|call| {
        let (kind, described) = call.split_once("!(")?;
        // The exporter adds the unit that the name of a counter ends with.
        let end = match kind {
            "counter" => "_total",
            "gauge" | "histogram" => "",
            _ => return None,
        };
        Some(format!("{}{end}", described.split('"').nth(1)?))
    });
    let metrics: Vec<_> = names.filter(|name| name.starts_with("kvdb_")).collect();
    assert!(metrics.len() > 15, "metrics are described in another way: {metrics:?}");
    let missing: Vec<_> =
        metrics.iter().filter(|name| !page.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "not in docs/reference/metrics.md: {missing:?}");
}
