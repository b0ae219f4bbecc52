//! Every name that the released version offered is still there: routes, commands, options, script functions.

use std::collections::BTreeMap;

use cluster_tests::launch::Launch;
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use serde_json::Value;

use super::help::Help;
use super::read;

/// Options of the configuration whose defaults depend on the machine. They change speed and memory use, but no result.
const OF_THE_MACHINE: [&str; 3] = ["write-buffer-bytes", "executor-threads", "state-memory-bytes"];

/// Options whose defaults the release notes change.
const NEW_DEFAULTS: [&str; 1] = ["create-buckets"];

/// The record has more commands than this.
const COMMANDS_MIN: usize = 80;

/// Runs the binary, and returns what it printed.
fn run(args: &[&str]) -> String {
    // `TMPDIR` is the default of `--scratch`.
    let output =
        process::command().env_remove("TMPDIR").args(args).output().expect("the binary can be run");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "kvdb {args:?}: {errors}");
    String::from_utf8(output.stdout).expect("the binary prints text")
}

fn assert_none(missing: &[String]) {
    assert!(missing.is_empty(), "gone, or different from the release:\n{}", missing.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routes_and_script_functions_are_still_there() {
    let scenario = Scenario::begin("released-interface");
    let cluster = Launch::of(1).start(&scenario).await;
    scenario.phase("the OpenAPI document");
    let today = cluster.http.get(cluster.at(1, "/-/openapi.json")).expect(200).await.json();
    let mut missing = Vec::new();
    let then = serde_json::from_str(&read("interface/openapi.json")).expect("it is JSON");
    for part in ["/paths", "/components"] {
        let (then, today) = (Value::pointer(&then, part), Value::pointer(&today, part));
        compare(part, then.unwrap_or(&Value::Null), today.unwrap_or(&Value::Null), &mut missing);
    }
    assert_none(&missing);

    scenario.phase("what scripts can name");
    let expected = read("interface/script.txt");
    let types = expected.lines().filter_map(|line| line.rsplit_once(' '));
    let script: String = types.map(|(expression, _)| show_type(expression)).collect();
    cluster.create_bucket(1, "names", "secret_key=owner&signing_key=signer").await;
    cluster.put_script_as(1, "names", "types", &script, Some("owner")).await;
    let call = cluster.http.get(cluster.at(1, "/names/scripts/types")).bearer("owner");
    let today = call.expect(200).await.text();
    let pairs = expected.lines().zip(today.lines()).filter(|(then, today)| then != today);
    let missing: Vec<_> = pairs.map(|(then, now)| format!("then: {then}\n now: {now}")).collect();
    assert_none(&missing);
    assert_eq!(expected.lines().count(), today.lines().count(), "{today}");
}

/// Lua that prints an expression and the type of its value.
fn show_type(expression: &str) -> String {
    let value = format!("pcall(function() return type(({expression})) end)");
    format!("kvdb.say([=[{expression}]=], \" \", (select(2, {value})))\n")
}

/// Finds the parts of an OpenAPI document that today's lacks. Texts for people may change.
fn compare(path: &str, then: &Value, today: &Value, missing: &mut Vec<String>) {
    match (then, today) {
        (Value::Object(then), Value::Object(today)) => {
            for (name, then) in
                then.iter().filter(|(name, _)| !["description", "summary"].contains(&name.as_str()))
            {
                let path = format!("{path}/{name}");
                compare(&path, then, today.get(name).unwrap_or(&Value::Null), missing);
            }
        }
        (Value::Array(then), Value::Array(today)) => {
            let is_there = |then: &&Value| today.iter().any(|today| is_within(then, today));
            let gone = then.iter().filter(|then| !is_there(then));
            missing.extend(gone.map(|gone| format!("{path}: {gone}")));
        }
        (then, today) if then == today => {}
        (then, today) => missing.push(format!("{path}: then {then}, now {today}")),
    }
}

fn is_within(then: &Value, today: &Value) -> bool {
    let mut missing = Vec::new();
    compare("", then, today, &mut missing);
    missing.is_empty()
}

#[test]
fn commands_and_their_options_are_still_there() {
    let mut missing = Vec::new();
    let text = read("interface/cli.txt");
    let mut commands = 0;
    for section in text.split("== kvdb ").skip(1) {
        let (args, then) = section.split_once('\n').expect("a command has its help below it");
        let today = run(&args.split_whitespace().collect::<Vec<_>>());
        // The release notes forbid an empty prefix of a token, which was the default.
        let then = &if args.starts_with("token create") {
            then.replace("[default: ]", "").replace("[default: \"\"]", "")
        } else {
            then.to_owned()
        };
        let found = Help::parse(then).missing_in(&Help::parse(&today));
        missing.extend(found.into_iter().map(|found| format!("kvdb {args}: {found}")));
        commands += 1;
    }
    assert_none(&missing);
    assert!(commands >= COMMANDS_MIN, "{commands} commands");
}

/// A definition may gain parameters, fields and alternatives, but keeps each of its words in order.
#[test]
fn lua_definitions_are_still_there() {
    let today = run(&["types", "-"]);
    let (then, today) = (definitions(&read("interface/kvdb.d.luau")), definitions(&today));
    let is_there = |(name, words): &(String, Vec<String>)| {
        today.iter().filter(|(other, _)| other == name).any(|(_, today)| {
            let mut today = today.iter();
            words.iter().all(|word| today.any(|other| other == word))
        })
    };
    let missing = then.iter().filter(|definition| !is_there(definition));
    assert_none(&missing.map(|(name, words)| format!("{name}: {words:?}")).collect::<Vec<_>>());
    assert!(then.iter().any(|(name, _)| name == "declare kvdb.req.json"), "{then:?}");
}

/// Returns the qualified name and the words of each line of a definitions file.
fn definitions(text: &str) -> Vec<(String, Vec<String>)> {
    let mut scopes: Vec<&str> = Vec::new();
    let lines = text.lines().filter(|line| !line.trim().starts_with("--"));
    let named = lines.filter_map(|line| Some((line, line.trim().split_once([':', '='])?)));
    named
        .map(|(line, (name, rest))| {
            scopes.truncate(line.len() - line.trim_start_matches('\t').len());
            scopes.push(name.trim());
            let words = rest.split(|c: char| !c.is_alphanumeric() && c != '_');
            (scopes.join("."), words.filter(|word| !word.is_empty()).map(str::to_owned).collect())
        })
        .collect()
}

#[test]
fn configuration_is_still_read_and_means_the_same() {
    // The upgrade step: remove `tls = "require"` and its like from a file that has no certificates.
    let text = read("interface/config.txt").replace("\ntls = \"require\"", "\n# tls is not set");
    let text = text.replace("\npeer-tls = \"require\"", "\n# peer-tls is not set");
    let (then, file) = (entries(&text), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, &text).unwrap();
    let file = file.path().display().to_string();
    let from_file = entries(&run(&["start", "--config", &file, "--print-config"]));
    let defaults = entries(&run(&["start", "--data", "/var/lib/kvdb", "--print-config"]));
    assert!(then.contains_key("data"), "{then:?}");
    assert_eq!(then.len(), text.matches("\n# Environment: ").count());
    for (name, then) in &then {
        assert_eq!(from_file.get(name), Some(then), "`{name}` in the released file");
        if !OF_THE_MACHINE.contains(&name.as_str()) && !NEW_DEFAULTS.contains(&name.as_str()) {
            assert_eq!(defaults.get(name), Some(then), "the default of `{name}`");
        }
    }
}

/// The environment variable and the value of each option in a configuration file; none where it is not set.
fn entries(text: &str) -> BTreeMap<String, (String, Option<String>)> {
    let mut entries = BTreeMap::new();
    let mut variable = "";
    for line in text.lines() {
        let not_set = || line.strip_prefix("# ")?.strip_suffix(" is not set");
        if let Some(found) = line.strip_prefix("# Environment: ") {
            variable = found;
        } else if let Some(name) = not_set() {
            entries.insert(name.to_owned(), (variable.to_owned(), None));
        } else if let Some((name, value)) =
            line.split_once(" = ").filter(|_| !line.starts_with('#'))
        {
            entries.insert(name.to_owned(), (variable.to_owned(), Some(value.to_owned())));
        }
    }
    entries
}
