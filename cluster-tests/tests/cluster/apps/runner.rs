//! `kvdb test`.

use super::*;
use crate::project::{Project, Running};

const API: &str = r#"
kvdb.serve({
  ["POST /visit"] = function()
    local _, visits = kvdb.incr("visits")
    kvdb.set("recent", "yes", {ttl = 60})
    kvdb.cookie("seen", "a b", {ttl = 90})
    return {visits = visits, now = kvdb.now(), seen = kvdb.req.cookies.seen, sent = kvdb.var.a or kvdb.req.json,
      from = kvdb.var.remote_addr, base = kvdb.req.base}
  end,
  ["POST /leave"] = function() kvdb.cookie("seen", nil) kvdb.redirect("/") end,
  ["POST /random"] = function() kvdb.print(kvdb.uuid(), " ", math.random(1e9), " ", kvdb.password.hash("p")) end,
  ["GET /write"] = function() kvdb.set("a", 1) end,
  ["POST /fail"] = function() print("before") local _ = kvdb.var.a.b end,
  ["GET /live"] = function() kvdb.watch("recent") end,
  ["POST /memory"] = function() string.rep("x", 2^26) end,
})
"#;

fn project(name: &'static str, tests: &str) -> Project {
    let project = Project::new(name);
    project.write("app.toml", "main = 'api'\n[callable]\nput = {}");
    project.write("scripts/api.luau", API);
    project.write("scripts/put.luau", "kvdb.print(kvdb.set(kvdb.var.key, 1) or 'set')");
    project.write("scripts/lib/double.luau", "return function(n) return 2 * n end");
    project.write("public/docs/index.html", "docs");
    project.write("tests/a_test.luau", tests);
    project
}

#[test]
fn tests_have_a_bucket_a_jar_credentials_and_a_clock() {
    let tests = r#"
        local START, runs = 1893456000000, 0
        for _, name in {"first", "second"} do
          test(`the {name} test starts afresh`, function(t)
            runs += 1
            t:eq({runs, t:list(), t:now()}, {1, {}, START})
            t:eq(t:request("POST", "/visit", {json = {1}}).json,
              {visits = 1, now = START, sent = {1}, from = "127.0.0.1", base = "https://app.test"})
            t:advance(59.999)
            t:eq(t:get("recent"), "yes")
            t:advance("1ms")
            t:eq({#t:request("GET", "/live").events, t:get("recent")}, {2})
            t:advance("400d")
            t:eq(t:request("POST", "/visit").json.now, START + 60000 + 400 * 86400000)
          end)
        end
        test("cookies", function(t)
          local function seen(t) return t:request("POST", "/visit").json.seen or false end
          t:eq({seen(t), seen(t), seen(t:session()), t.cookies.seen}, {false, "a b", false, "a b"})
          t:advance(90)
          t:eq(seen(t), false)
          t:eq(t:request("POST", "/leave").status, 302)
          t:eq(t.cookies, {})
        end)
        test("requests", function(t)
          t:eq(t:request("POST", "/visit", {form = {a = "x&y é"}}).json.sent, "x&y é")
          t:eq(t:request("POST", "/visit", {query = {a = 1}, headers = {["X-Forwarded-For"] = "192.0.2.1"}}).json.from, "192.0.2.1")
          t:eq(t:request("GET", "/docs/").body, "docs")
          t:eq({t:request("GET", "/write").status, t:request("POST", "/memory").status}, {403, 500})
          t:set("a/../\255", {1})
          t:set("bytes", "\0\255")
          t:eq(t:get("bytes"), "\0\255")
          t:eq(require("../scripts/lib/double")(2), 4)
        end)
        test("credentials", function(t)
          local token = t:token({permissions = {"write", "execute"}, prefix = "own:"})
          local function put(key, as) return t:call("put", {key = key}, {as = as}).body == "set" end
          t:eq({put("a"), put("b", "write"), put("c", "read"), put("d", "anonymous"), put("e", token), put("own:f", token)},
            {true, true, false, false, false, true})
          t:eq(t:list(), {"a", "b", "own:f"})
          t:eq(t:call("api", {}, {as = "write"}).status, 404)
        end)
    "#;
    let project = project("test-api", tests);
    project.expect("test", true, &["5 passed, 0 failed"]);
    project.expect(
        "test --filter COOKIES",
        true,
        &["ok    tests/a_test.luau: cookies\n\n1 passed"],
    );
    assert_eq!(fs::read_dir(project.path("../tmp")).unwrap().count(), 0, "the node's data is gone");
}

#[test]
fn randomness_follows_from_the_seed_and_the_name() {
    let tests = "for _, name in {'a', 'b'} do test(name, function(t) t:request('POST', '/visit') \
        error(`<{t:request('POST', '/random').body}|{t:request('POST', '/random').body}>`) end) end";
    let project = project("test-seed", tests);
    let drawn = |line: &str| -> Vec<String> {
        let text = project.expect(line, false, &[]);
        let errors = text.lines().filter_map(|line| line.strip_prefix("error: <"));
        errors.flat_map(|line| line.split('|')).map(str::to_owned).collect()
    };
    let first = drawn("test");
    assert_eq!(first.iter().collect::<std::collections::BTreeSet<_>>().len(), 4, "{first:?}");
    assert_eq!(drawn("test"), first);
    project.write("tests/a_test.luau", tests.replace("'a', 'b'", "'b'"));
    assert_eq!(drawn("test"), first[2..]);
    assert_ne!(drawn("test --seed 1"), first[2..]);
}

#[test]
fn failures_show_the_line_a_diff_and_the_cause() {
    let tests = "test('short', function(t)\n  print('mine')\n  t:eq(t:request('POST', '/fail').status, 200, 'status')\nend)\n\
        test('long <&\"\\27>', function(t)\n  require('./helper')(t)\nend)\n\
        test('passes', function(t) t:eq(kvdb.json.decode('[]'), {}) end)\n\
        test('option', function(t) t:request('POST', '/', {jsn = 1}) end)\n\
        test('dot', function(t) t.eq(1, 1) end)\n\
        test('bucket', function(t) kvdb.exit() end)\n\
        test('extra', function(t) t:eq({1}, {1, 2}) end)\n";
    let project = project("test-failures", tests);
    project.write(
        "tests/helper.luau",
        "return function(t)\n  t:eq({a = 1, b = {'x'}}, {a = 1, b = {'y'}})\nend",
    );
    project.write("tests/b_test.luau", "test('never runs', function() end)\nlocal = 1");
    project.write("tests/empty_test.luau", "");
    let text = project.expect("test --junit out/report.xml", false, &[
        "FAIL  tests/a_test.luau: short\nerror: status: expected 200, got 500\n --> tests/a_test.luau:3:3",
        "last request: POST /fail → 500",
        "error in the app: attempt to index nil with 'b'",
        "--> scripts/api.luau:13:3",
        "test: mine\napi: before",
        "--> tests/helper.luau:2:3",
        "called from tests/a_test.luau:6",
        "-    \"y\",\n+    \"x\",",
        "t:request has no option \"jsn\"",
        "write t:eq with a colon",
        "kvdb.exit is for scripts",
        "tests/b_test.luau:2:1",
        "tests/empty_test.luau: (loading the file)\nerror: it declares no test",
        "1 passed, 8 failed",
    ]);
    assert!(!text.contains('\u{1b}'));
    let report = fs::read_to_string(project.path("out/report.xml")).unwrap();
    assert!(
        report.contains(r#"<testsuites tests="9" failures="8""#)
            && report.contains(r#"name="long &lt;&amp;&quot;\u{1b}&gt;""#),
        "{report}"
    );
    let mut unread = project.command("test").stdout(std::process::Stdio::piped()).spawn().unwrap();
    drop(unread.stdout.take());
    assert_eq!(unread.wait().unwrap().code(), Some(1), "as behind `| head`");
}

#[test]
fn running_no_test_is_a_failure() {
    let project = project("test-none", "test('a', function() end)");
    project.expect("test --junit report.xml", true, &[]);
    project.expect("test --filter nothing --junit report.xml", false, &["no test matches"]);
    assert!(
        fs::read_to_string(project.path("report.xml")).unwrap().contains(r#"failures="1""#),
        "the earlier report is replaced"
    );
    project.write("tests/test_b.luau", "test('b', function() end)");
    project.expect("test", false, &["tests/test_b.luau: it declares tests"]);
    fs::remove_dir_all(project.path("tests")).unwrap();
    project.expect("test", false, &["there are no tests"]);
}

#[tokio::test]
async fn watch_reruns_and_an_interrupt_cleans_up() {
    let project =
        project("test-watch", "test('a', function(t) t:eq(require('lib/double')(2), 6) end)");
    let mut watch = Running::start(&mut project.command("test --watch"), &project.path("../log"));
    watch.prints("0 passed, 1 failed").await;
    project.write("scripts/lib/double.luau", "return function(n) return 3 * n end");
    watch.prints("1 passed, 0 failed").await;
    assert!(watch.interrupt().await.success());

    project.write(
        "tests/a_test.luau",
        "test('a', function() end) test('b', function(t) while true do t:get('k') end end)",
    );
    let mut run = Running::start(&mut project.command("test"), &project.path("../log"));
    run.prints("ok ").await;
    assert_eq!(run.interrupt().await.code(), Some(130));
    assert_eq!(fs::read_dir(project.path("../tmp")).unwrap().count(), 0);
}

#[test]
fn tests_see_what_a_client_would() {
    let tests = r#"
        test("clock and keys", function(t)
          t:advance("2d")
          t:eq(os.time() * 1000, t:now())
          t:set("a", 1)
          t:eq({t:get(".")}, {})
        end)
        test("an object for an array", function(t) t:eq(t:request("GET", "/").json.items, kvdb.json.empty_array) end)
        test("a cut list", function(t)
          for n = 0, 10 do t:request("POST", `/?n={n}`) end
          t:eq(t:request("GET", "/").status, 200)
        end)"#;
    let project = project("test-views", tests);
    project.write(
        "scripts/api.luau",
        "if kvdb.var.n then for i = 1, 1000 do kvdb.set(`k{kvdb.var.n}:{i}`, 1) end return end
        kvdb.respond(200, {items = {}, all = #kvdb.list('k')})",
    );
    project.expect(
        "test",
        false,
        &["1 passed, 2 failed", "kvdb.json.empty_array", "default limit of 10000 keys"],
    );
}

mod ci {
    use super::*;

    #[test]
    fn the_example_apps_pass_their_tests() {
        let project = Project::new("test-examples");
        for name in ["board", "conduit", "rooms", "seats/db", "tracker", "wholesale"] {
            let example = Scenario::checkout().join("deploy/examples").join(name);
            for command in ["check", "test"] {
                let output = CliOutput::of(project.command(command).arg(&example));
                let printed = output.stdout + &output.stderr;
                assert!(output.success && !printed.contains("warning:"), "{name}: {printed}");
            }
        }
    }
}
