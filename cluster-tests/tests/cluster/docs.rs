//! The transcripts in documents: run by a real shell and curl against a cluster, and compared.
//! `cluster_tests::transcript` describes their form.

use std::fs;
use std::os::unix::fs::symlink;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::transcript::{Step, Transcript};

/// The variables that a guide can leave in the reader's shell.
const GUIDE_EXPORT: &str = "export KVDB_URL=localhost:7411 KVDB_KEY=S KVDB_ADMIN_KEY=admin";

fn pages_with_commands(under: &str) -> Vec<tidy::Source> {
    let pages = tidy::read(&Scenario::checkout(), under, &[".md"]);
    pages.into_iter().filter(|page| page.text.contains("\n$ ")).collect()
}

/// Runs the pages on a new cluster, each in its own shell that first runs `setup`.
async fn run_pages(scenario: Scenario, pages: &[tidy::Source], setup: Option<&str>) {
    scenario.phase("start three nodes");
    // On a busy machine, an endless loop must reach this limit before the node reports an overload.
    let mut cluster = Launch::of(3).flag("--script-time-ms", 500).start(&scenario).await;
    cluster.leader().await;
    let here = replacements(&cluster);
    let mut failures = Vec::new();
    for tidy::Source { path, text, .. } in pages {
        let mut transcript = Transcript::of_document(text);
        let commands = transcript.steps.len();
        assert_eq!(
            commands,
            text.matches("\n$ ").count(),
            "{path} has commands outside a transcript"
        );
        if let Some(command) = setup {
            transcript.steps.insert(0, Step { command: command.to_owned(), ..Step::default() });
        }
        transcript.steps.extend(libraries(text));
        scenario.phase(&format!("{path}: {commands} commands"));
        let dir = scenario.dir().join(path.replace('/', "-"));
        fs::create_dir(&dir).expect("a directory can be made");
        symlink(process::binary(), dir.join("kvdb")).expect("a link can be made");
        let found = transcript.run(&dir, &here);
        failures.extend(found.into_iter().map(|failure| format!("{path} {failure}")));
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
        ("$EXAMPLES", Scenario::checkout().join("deploy/examples").display().to_string()),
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
fn the_tables_of_routes_metrics_and_errors_are_up_to_date() {
    let script = Scenario::checkout().join("deploy/package/tables.py");
    let mut check = std::process::Command::new(script);
    let output = check.arg("--check").arg(process::binary()).output().expect("Python is there");
    assert!(output.status.success(), "\n{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn the_lua_reference_has_a_heading_for_every_function() {
    let read = |path: &str| fs::read_to_string(Scenario::checkout().join(path)).unwrap();
    let (page, types) = (read("docs/reference/lua-api.md"), read("src/engine/script/kvdb.d.luau"));
    let (_, table) = types.split_once("declare kvdb: {\n").unwrap();
    let lines = table.lines().take_while(|line| *line != "}");
    let fields = lines.filter(|line| !line.trim().starts_with("--"));
    let (mut parent, mut headings) = ("", Vec::new());
    for (field, kind) in fields.filter_map(|line| line.strip_prefix('\t')?.split_once(": ")) {
        match field.strip_prefix('\t') {
            Some(name) if kind.contains("->") => {
                headings.push(format!("### kvdb.{parent}.{name}\n"))
            }
            Some(_) => {}
            None => {
                parent = field;
                // A table such as `kvdb.json` needs only the headings of its functions.
                headings.push(format!("### kvdb.{field}{}", if kind == "{" { "" } else { "\n" }));
            }
        }
    }
    assert!(headings.len() > 60, "{headings:?}");
    headings.retain(|heading| !page.contains(heading));
    assert!(headings.is_empty(), "not in docs/reference/lua-api.md: {headings:?}");
}

#[test]
fn the_page_of_options_is_up_to_date() {
    let generated = std::process::Command::new(Scenario::checkout().join(".ci/reference.sh"))
        .arg("page")
        .output()
        .unwrap();
    let page = fs::read_to_string(Scenario::checkout().join("docs/reference/options.md")).unwrap();
    assert!(page.as_bytes() == generated.stdout, "run `make reference`");
    let template = fs::read_to_string(Scenario::checkout().join("deploy/kvdb.toml")).unwrap();
    assert_eq!(page.matches("\n| `").count(), template.matches("\n# Environment: ").count());
}

mod alone {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn transcripts_are_true() {
        let pages: Vec<_> =
            ["README.md", "docs"].into_iter().flat_map(pages_with_commands).collect();
        assert!(pages.len() > 15, "only {} pages have commands", pages.len());
        run_pages(Scenario::begin("docs"), &pages, None).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn transcripts_are_true_after_another_guide() {
        let guide = fs::read_to_string(Scenario::checkout().join("docs/guides/backup.md")).unwrap();
        assert!(guide.contains(GUIDE_EXPORT), "the guide exports other variables");
        // Only `kvdb` reads the variables. The test above covers the pages that set the same key.
        let mut pages = pages_with_commands("docs");
        pages.retain(|page| page.text.contains("\n$ kvdb ") && !page.text.contains(" KVDB_KEY=S"));
        // This page uses no bucket, and shows the health of a cluster that has run for a while.
        pages.retain(|page| page.path != "docs/guides/monitoring.md");
        assert!(!pages.is_empty(), "no page is left to check");
        run_pages(Scenario::begin("docs-after-guide"), &pages, Some(GUIDE_EXPORT)).await;
    }
}
