//! The rules of the architecture, as tests: imports, foreign crates, lengths, comments.

#![expect(clippy::unwrap_used, reason = "a test that meets a surprise panics")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use tidy::Source;
use tidy::imports::{Root, cycles, graph, reexports};

const CRATES: &[Root<'_>] = &[
    ("kvdb_rows", "src/rows/lib.rs"),
    ("kvdb_engine", "src/engine/lib.rs"),
    ("kvdb_replica", "src/replica/lib.rs"),
    ("kvdb_backup", "src/backup/lib.rs"),
    ("kvdb_node", "src/node/lib.rs"),
    ("kvdb_server", "src/server/lib.rs"),
    ("kvdb", "src/lib.rs"),
    ("kvdb_client", "src/clients/rust/src/lib.rs"),
    ("kvdb_protocol", "src/clients/rust/protocol/lib.rs"),
    ("cluster_tests", "cluster-tests/src/lib.rs"),
    ("", "cluster-tests/bench/src/lib.rs"),
];

/// Libraries that only a part of their crate may name.
const CONFINED: &[(&str, &[&str])] = &[
    ("bincode", &["src/rows/encoding.rs"]),
    ("mlua", &["src/engine/script/", "src/engine/features/mod.rs", "src/engine/features/NAME/lua"]),
    ("rocksdb", &["src/replica/storage/"]),
    ("openraft", &["src/replica/raft/"]),
    ("rustls", &["src/replica/tls/"]),
];

const FEATURES: [&str; 7] =
    ["apps", "coordination", "indexes", "jobs", "live", "moves", "triggers"];
/// The folders in which a feature may have one of its own, each with the file that lists them.
const HOMES: [(&str, &str); 3] = [
    ("src/engine/features/", "src/engine/features/mod.rs"),
    ("src/server/features/", "src/server/features/mod.rs"),
    ("src/cli/", "src/cli/args.rs"),
];
/// The other files that may import a feature.
const IMPORTERS_MAX: usize = 20;

/// I/O, waiting, clocks, randomness and unordered maps have no place in the rules of the data.
const IMPURE: &[&str] = &[
    "async",
    "await",
    "tokio",
    "fs",
    "net",
    "Instant",
    "SystemTime",
    "HashMap",
    "HashSet",
    "rand",
    "getrandom",
    "thread",
];

/// Lines of a file, without its tests.
const FILE_LINES_MAX: usize = 600;
/// Marks of unfinished work. Each is written in two parts, or it would be found here.
const UNFINISHED: &[&str] = &[concat!("TO", "DO"), concat!("FIX", "ME")];
/// Paths that exist on one machine only.
const MACHINE_PATHS: &[&str] = &["/home", "/root", "/work", "/Users"];
/// The files and directories of the project's texts.
const TEXTS: &[&str] = &[
    "src",
    "cluster-tests",
    "deploy",
    "docs",
    ".cargo/mutants.toml",
    ".github",
    ".ci",
    ".config",
    "Makefile",
    "README.md",
    "Cargo.toml",
];
const TEXT_ENDS: &[&str] = &[
    ".rs",
    ".lua",
    ".sh",
    ".toml",
    ".md",
    ".mk",
    ".yaml",
    ".yml",
    ".session",
    "Makefile",
    "run",
    "Dockerfile",
];

fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The files of the server and the command line.
fn product() -> Vec<Source> {
    let mut sources = tidy::read(&checkout(), "src", &[".rs"]);
    sources.retain(|source| !source.path.starts_with("src/clients/"));
    sources
}

fn all_rust() -> Vec<Source> {
    let mut all = product();
    all.extend(tidy::read(&checkout(), "cluster-tests", &[".rs"]));
    all.extend(tidy::read(&checkout(), "src/clients/rust", &[".rs"]));
    all
}

fn assert_none(failures: &[String]) {
    assert!(failures.is_empty(), "\n{}\n", failures.join("\n"));
}

#[test]
fn nobody_climbs_past_its_own_module() {
    let mut failures = Vec::new();
    for source in product() {
        for (segment, line) in source.paths_from("super") {
            if segment == "super" {
                failures
                    .push(format!("{}:{line}: write `crate::` for `super::super`", source.path));
            }
        }
    }
    assert_none(&failures);
}

#[test]
fn files_import_each_other_in_no_circle() {
    let mut failures = Vec::new();
    let sources = all_rust();
    let graph = graph(CRATES, &sources);
    for cycle in cycles(&graph) {
        failures.push("These files import each other in a circle:".to_owned());
        for file in &cycle {
            for (import, names) in graph[file].iter().filter(|(import, _)| cycle.contains(*import))
            {
                failures.push(format!("  {file} uses {names:?} of {import}"));
            }
        }
    }
    assert_none(&failures);
}

#[test]
fn the_path_of_a_call_imports_no_feature() {
    // Each folder, and the beginnings of the paths that it must not import from.
    const RULES: &[(&str, &[&str])] = &[
        ("src/node/executor/", &["src/engine/features/"]),
        ("src/engine/transaction/", &["src/engine/features/"]),
        (
            "src/engine/script/luau/",
            &[
                "src/engine/features/",
                "src/engine/script/observed/",
                "src/engine/script/suspension/",
                "src/engine/script/tools/",
            ],
        ),
    ];
    let (sources, mut failures) = (product(), Vec::new());
    for (file, imports) in graph(CRATES, &sources) {
        let forbidden = RULES
            .iter()
            .filter(|(folder, _)| file.starts_with(folder))
            .flat_map(|(_, paths)| *paths);
        for path in forbidden {
            let found = imports.keys().filter(|import| {
                import.starts_with(path) && !import.ends_with("features/state.rs")
            });
            failures.extend(found.map(|import| format!("{file} imports {import}")));
        }
    }
    assert_none(&failures);
}

/// The feature in whose folder a file lies.
fn feature_of(path: &str) -> Option<&'static str> {
    let below = HOMES.iter().find_map(|(home, _)| path.strip_prefix(home))?;
    FEATURES.into_iter().find(|name| below.split('/').next() == Some(name))
}

#[test]
fn a_feature_lies_only_in_its_three_folders() {
    let mut failures = Vec::new();
    for Source { path, .. } in product().iter().filter(|source| feature_of(&source.path).is_none())
    {
        let is_list = path.ends_with("features/mod.rs") || path.ends_with("features/state.rs");
        let is_named = path.split(['/', '.']).any(|part| FEATURES.contains(&part));
        if is_named || path.contains("/features/") && !is_list {
            failures
                .push(format!("{path}: move it into a feature's folder, or list that in FEATURES"));
        }
    }
    assert_none(&failures);
}

#[test]
fn few_files_import_a_feature_past_its_list() {
    let (sources, mut importers) = (product(), Vec::new());
    for (file, imports) in graph(CRATES, &sources) {
        let features: BTreeSet<_> =
            imports.keys().filter_map(|import| feature_of(import)).collect();
        if !features.is_empty()
            && feature_of(file).is_none()
            && HOMES.iter().all(|(_, list)| file != *list)
        {
            importers.push(format!("{file} imports {features:?}"));
        }
    }
    assert!(
        (1..=IMPORTERS_MAX).contains(&importers.len()),
        "{} files:\n{}",
        importers.len(),
        importers.join("\n")
    );
}

/// The path of an item then tells its reader in which folder it is.
#[test]
fn no_reexport_hides_a_folder() {
    let (sources, mut failures) = (product(), Vec::new());
    let folder = |path: &str| Path::new(path).parent().unwrap().to_owned();
    for (file, origin) in reexports(CRATES, &sources) {
        let is_beside =
            [folder(file), file.trim_end_matches(".rs").into()].contains(&folder(origin));
        if !is_beside && !origin.starts_with("src/clients/") {
            failures.push(format!("{file} re-exports from {origin}"));
        }
    }
    assert_none(&failures);
}

#[test]
fn the_pages_on_internals_name_existing_paths() {
    let mut failures = Vec::new();
    for page in tidy::read(&checkout(), "docs/internals", &[".md"]) {
        for path in page.text.split('`').skip(1).step_by(2).filter(|path| !path.contains("NAME")) {
            let is_source = path.split_once('/').is_some_and(|(top, _)| {
                !top.is_empty() && checkout().join("src").join(top).is_dir()
            });
            if is_source && !checkout().join("src").join(path).exists() {
                failures.push(format!("{}: there is no src/{path}", page.path));
            }
        }
    }
    assert_none(&failures);
}

/// These crates declare their modules in groups, which a newcomer can read in that order. Features reach into every group.
#[test]
fn modules_import_only_from_groups_above() {
    let (sources, mut failures) = (all_rust(), Vec::new());
    let graph = graph(CRATES, &sources);
    for dir in ["src/rows/", "src/engine/", "src/replica/", "src/node/", "cluster-tests/src/"] {
        let lib = sources.iter().find(|source| source.path == format!("{dir}lib.rs")).unwrap();
        let groups: Vec<_> = lib.text.split("\n\n").map(|text| Source::new("", text)).collect();
        let group = |path: &str| {
            let name = path
                .strip_prefix(dir)?
                .split(['/', '.'])
                .next()
                .filter(|name| *name != "features")?;
            groups.iter().position(|group| group.declared_modules().contains(&name))
        };
        for (file, imports) in graph.iter().filter(|(file, _)| group(file).is_some()) {
            let below = imports.keys().filter(|import| group(import) > group(file));
            failures
                .extend(below.map(|import| format!("{file} imports {import}, of a group below")));
        }
    }
    assert_none(&failures);
}

#[test]
fn libraries_stay_in_their_modules() {
    let mut failures = Vec::new();
    for source in product() {
        let path = feature_of(&source.path)
            .map_or(source.path.clone(), |name| source.path.replacen(name, "NAME", 1));
        for (name, modules) in CONFINED
            .iter()
            .filter(|(_, modules)| !modules.iter().any(|module| path.starts_with(module)))
        {
            for line in source.lines_with(name) {
                failures
                    .push(format!("{}:{line}: only {modules:?} may name `{name}`", source.path));
            }
        }
    }
    assert_none(&failures);
}

#[test]
fn the_rules_of_the_data_are_pure() {
    let mut failures = Vec::new();
    let is_pure = |path: &str| {
        // These parts run scripts, which they must time.
        let runs_scripts =
            ["/script/", "/eval", "/lua", "/jwt/"].iter().any(|part| path.contains(part));
        path.starts_with("src/rows/kv/")
            || path.starts_with("src/engine/")
                && !runs_scripts
                && !path.contains("/clock/")
                && !path.contains("/api")
    };
    for source in product().iter().filter(|source| is_pure(&source.path)) {
        for word in IMPURE {
            let lines = source.lines_with(word).into_iter();
            failures
                .extend(lines.map(|line| format!("{}:{line}: `{word}` is not pure", source.path)));
        }
        for (segment, line) in source.paths_from("std") {
            if segment == "time" || segment == "env" || segment == "process" {
                failures.push(format!("{}:{line}: `std::{segment}` is not pure", source.path));
            }
        }
    }
    assert_none(&failures);
}

#[test]
fn files_are_short() {
    let mut failures = Vec::new();
    for source in all_rust() {
        let lines = source.shipped_lines();
        if lines > FILE_LINES_MAX {
            failures.push(format!("{}: {lines} lines, beyond {FILE_LINES_MAX}", source.path));
        }
    }
    assert_none(&failures);
}

#[test]
fn nothing_is_left_unfinished() {
    let mut failures = Vec::new();
    for source in all_rust() {
        for (index, line) in source.text.lines().enumerate() {
            for word in UNFINISHED {
                if line.contains(word) {
                    failures.push(format!("{}:{}: {word}", source.path, index + 1));
                }
            }
        }
    }
    assert_none(&failures);
}

/// These conversions reject text that is not ASCII, which users' keys, URLs and headers may have.
#[test]
fn headers_are_made_from_bytes() {
    let mut failures = Vec::new();
    for source in all_rust().into_iter().filter(|source| !source.path.ends_with("tidy.rs")) {
        for (index, line) in source.text.lines().enumerate() {
            if line.contains("HeaderValue::from_str") || line.contains("HeaderValue::try_from") {
                failures.push(format!("{}:{}: use `from_bytes`", source.path, index + 1));
            }
        }
    }
    assert_none(&failures);
}

#[test]
fn every_file_is_compiled() {
    let all: BTreeMap<String, Source> =
        all_rust().into_iter().map(|source| (source.path.clone(), source)).collect();
    let is_root = |path: &str| {
        CRATES.iter().any(|(_, root)| path == *root)
            || [
                "src/main.rs",
                "src/clients/rust/examples/driver/main.rs",
                "src/clients/rust/examples/bench_driver.rs",
            ]
            .contains(&path)
            || [
                "tests/cluster/main.rs",
                "tidy/src/lib.rs",
                "tidy/tests/tidy.rs",
                "tools/corrupt_row.rs",
            ]
            .iter()
            .any(|root| path == format!("cluster-tests/{root}"))
            || (path.starts_with("cluster-tests/src/bin/") && path.matches('/').count() == 3)
            || ["src/main.rs", "src/bin/instructions.rs", "tests/end.rs"]
                .iter()
                .any(|root| path == format!("cluster-tests/bench/{root}"))
    };
    let mut reached = BTreeSet::new();
    let mut next: Vec<&String> = all.keys().filter(|path| is_root(path)).collect();
    while let Some(path) = next.pop() {
        if !reached.insert(path) {
            continue;
        }
        let dir = all[path].module_dir(is_root(path));
        for name in all[path].declared_modules() {
            let files = [format!("{dir}/{name}.rs"), format!("{dir}/{name}/mod.rs")];
            next.extend(all.keys().filter(|path| files.contains(path)));
        }
    }
    let dead = all.keys().filter(|path| !reached.contains(path));
    let failures: Vec<_> = dead.map(|path| format!("{path}: no `mod` leads here")).collect();
    assert_none(&failures);
}

/// A crate with other features is another build of it, and of all that depends on it: the database itself.
#[test]
fn tests_and_product_use_the_same_builds_of_crates() {
    let (product, tests) = (
        features_by_crate("--workspace", "normal,build"),
        features_by_crate("--workspace", "normal,build,dev"),
    );
    assert!(product.len() > 100, "{product:?}");
    // Only the feature `testing` is meant to differ.
    let differ = product
        .difference(&tests)
        .filter(|name| !name.starts_with("kvdb-engine ") && !name.starts_with("kvdb-rows "));
    let failures = differ.map(|name| {
        format!("{name}: tests use it with more features; name those in cluster-tests/Cargo.toml")
    });
    assert_none(&failures.collect::<Vec<_>>());
}

/// Otherwise, each edit of a feature would compile Raft again.
#[test]
fn the_replica_depends_on_no_feature() {
    let crates = features_by_crate("--package=kvdb-replica", "normal");
    let has = |name: &str| crates.iter().any(|line| line.starts_with(name));
    assert!(has("kvdb-rows ") && !has("kvdb-engine "), "{crates:#?}");
}

#[test]
fn the_engine_needs_no_http_client() {
    let crates = features_by_crate("--package=kvdb-engine", "normal").into_iter();
    let found = crates
        .filter(|line| ["reqwest", "hyper", "rustls"].iter().any(|name| line.starts_with(name)));
    assert_none(&found.map(|line| format!("kvdb-engine depends on {line}")).collect::<Vec<_>>());
}

/// Each crate with its version and features, by `cargo tree` along these kinds of edges.
fn features_by_crate(packages: &str, edges: &str) -> BTreeSet<String> {
    let tree = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--offline", packages, "--prefix", "none"])
        .args(["--format", "{p} [{f}]", "--edges", edges])
        .current_dir(checkout())
        .output()
        .unwrap();
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let text = String::from_utf8(tree.stdout).unwrap();
    // The tree marks a crate that it has shown before.
    text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn links_of_documents_lead_somewhere() {
    let mut failures = Vec::new();
    for under in ["README.md", "docs"] {
        for document in tidy::read(&checkout(), under, &[".md"]) {
            let path = checkout().join(&document.path);
            let dir = path.parent().unwrap();
            let links = document.text.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
            for (link, _) in links {
                let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
                let target = if file.is_empty() { path.clone() } else { dir.join(file) };
                let is_there =
                    target.exists() && (anchor.is_empty() || has_heading(&target, anchor));
                if !link.contains("://") && !is_there {
                    failures.push(format!("{}: nothing is at `{link}`", document.path));
                }
            }
        }
    }
    assert_none(&failures);
}

/// Returns true if GitHub and mdBook give this anchor to a heading of the page.
fn has_heading(page: &Path, anchor: &str) -> bool {
    let text = std::fs::read_to_string(page).unwrap();
    text.lines().filter(|line| line.starts_with('#')).any(|line| {
        let words = line.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
        words.trim().to_lowercase().replace(' ', "-") == anchor
    })
}

#[test]
fn the_contents_list_every_page() {
    let contents = std::fs::read_to_string(checkout().join("docs/README.md")).unwrap();
    let pages = tidy::read(&checkout(), "docs", &[".md"]);
    let names = pages.iter().filter_map(|page| page.path.strip_prefix("docs/"));
    let missing =
        names.filter(|name| *name != "README.md" && !contents.contains(&format!("]({name})")));
    assert_none(&missing.map(|name| format!("add {name} to docs/README.md")).collect::<Vec<_>>());
}

#[test]
fn the_setup_names_its_packages_before_it_uses_sudo() {
    // The functions simulate an ordinary user on Debian, whose sudo needs no password. Without a terminal, nobody can agree.
    let script = "id() { echo 1000; }; apt-get() { false; }; sudo() { echo SUDO >&2; }
        export -f id apt-get sudo; CXX=missing .ci/setup/setup.sh 2>&1 </dev/null";
    let output =
        Command::new("bash").args(["-c", script]).current_dir(checkout()).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(printed.contains("sudo apt-get install g++"), "{printed}");
    assert!(!printed.contains("SUDO") && !output.status.success(), "{printed}");
}

#[test]
fn the_makefile_has_at_most_25_targets() {
    let text = std::fs::read_to_string(checkout().join("Makefile")).unwrap().replace("\\\n", "");
    assert!(!text.lines().any(|line| line.trim_start_matches('-').starts_with("include ")));
    let lines = text.lines().filter(|line| !line.starts_with(['\t', '#', '.']));
    let rules = lines.filter_map(|line| line.split_once(':'));
    let rules = rules.filter(|(names, rest)| !names.contains('=') && !rest.starts_with('='));
    let targets: BTreeSet<_> = rules.flat_map(|(names, _)| names.split_whitespace()).collect();
    assert!(targets.contains("cluster") && targets.len() <= 25, "{targets:?}");
}

#[test]
fn no_path_of_one_machine() {
    let mut failures = Vec::new();
    for under in TEXTS {
        for source in tidy::read(&checkout(), under, TEXT_ENDS) {
            for (index, line) in source.text.lines().enumerate() {
                if MACHINE_PATHS.iter().any(|path| names_path(line, path)) {
                    failures.push(format!("{}:{}: {}", source.path, index + 1, line.trim()));
                }
            }
        }
    }
    assert_none(&failures);
}

/// Returns true if a line holds the path with something below it, as a path of its own.
fn names_path(line: &str, path: &str) -> bool {
    line.match_indices(&format!("{path}/")).any(|(at, _)| {
        let before = line.get(..at).and_then(|before| before.chars().next_back());
        before.is_none_or(|c| !(c.is_alphanumeric() || "._-}/)".contains(c)))
    })
}

/// A setting that is dropped on the way lets a target pass without doing what it reports.
#[test]
fn the_settings_of_the_targets_reach_the_tests() {
    // `.ci/run` also sets three variables of a user, which must be dropped.
    let script = r"names=$(grep -ohE '\bKVDB_[A-Z_]+=' Makefile .ci/run .ci/env.sh .ci/fuzz.sh | sort -u)
        echo $names | tr ' ' '\n' | grep -vxE 'KVDB_(URL|KEY|ADMIN_KEY)=' | xargs
        env -i HOME=/none $names .ci/isolated.sh env | grep -o '^KVDB_[A-Z_]*=' | sort | xargs";
    let mut shell = Command::new("sh");
    let output = shell.args(["-c", script]).current_dir(checkout()).output().unwrap();
    let output = String::from_utf8(output.stdout).unwrap();
    let (set, kept) = output.trim().split_once('\n').unwrap();
    assert_eq!(kept, set);
}
