//! `kvdb init`, `check` and `types`.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use super::*;
use crate::project::Project;

#[test]
fn init_creates_a_working_app_and_overwrites_nothing() {
    let project = Project::new("init");
    project.write("public/index.html", "mine");
    project.expect("init", false, &["public/index.html: it exists already"]);
    assert_eq!(fs::read_dir(project.path("")).unwrap().count(), 1, "nothing was written");
    fs::remove_file(project.path("public/index.html")).unwrap();
    project.write(".gitignore", "mine");
    project.expect(
        "init",
        true,
        &["create  scripts/api.luau", "kept .gitignore: add this to it\n.kvdb/\n.env"],
    );
    assert_eq!(fs::read_to_string(project.path(".gitignore")).unwrap(), "mine");
    fs::remove_file(project.path("app.toml")).unwrap();
    assert_eq!(
        project.expect("init", true, &["create  app.toml"]).matches("create").count(),
        1,
        "it completes an interrupted run"
    );

    project.expect("check", true, &["no problems", "luau-lsp is not installed"]);
    project.expect("test", true, &["passed, 0 failed"]);
    let settings: Value =
        fs::read_to_string(project.path(".vscode/settings.json")).unwrap().parse().unwrap();
    let definitions =
        project.path(settings["luau-lsp.types.definitionFiles"]["@kvdb"].as_str().unwrap());
    fs::write(&definitions, "older").unwrap();
    project.expect("types", true, &[]);
    assert_eq!(
        fs::read_to_string(definitions).unwrap(),
        project.expect("types -", true, &["declare kvdb"])
    );
    let example = Scenario::checkout().join("deploy/examples/board");
    assert!(
        Command::new("diff")
            .args(["-r", "-x", ".*", "-x", "*.d.luau"])
            .arg(example)
            .arg(project.path(""))
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn check_reports_every_mistake_with_its_line() {
    let project = Project::new("check");
    project.expect("check", false, &["this is no app"]);
    project.write("app.toml", "# ap\r\nmain = 'ap'\r\n");
    project.write(
        "scripts/api.luau",
        "\u{feff}local db = require('./lib/dbb')\r\nkvdb.sett('a', '\u{1b}[2J\u{9b}')\r\n",
    );
    project.write("scripts/lib/db.luau", "return {\n");
    project.write("tests/a_test.luau", "require('../scripts/lib/db')\nrequire('./helper')\n");
    let places = [
        "app.toml:2:1",
        "scripts/api.luau:1:",
        "scripts/api.luau:2:1",
        "scripts/lib/db.luau:1:",
        "tests/a_test.luau:2:10",
    ];
    let text = project.expect(
        "check",
        false,
        &[&places[..], &["did you mean `lib/db`?", "2 | kvdb.sett(", "5 errors"]].concat(),
    );
    assert!(!text.contains(['\u{1b}', '\u{9b}']), "{text:?}");
}

#[test]
fn check_reports_settings_that_cannot_work() {
    let project = Project::new("check-settings");
    project.write("scripts/api.luau", "kvdb.serve({['GET /u/{id}'] = print})");
    project.write("scripts/tick.luau", "return");
    project.write(
        "app.toml",
        "main = 'api'\nget_writes = ['/u/:id/confirm']\n[jobs.tick]\nscript = 'tick'\ncron = '*/90 * * * *'\n\
         [endpoints.pay]\nurl = 'http://127.0.0.1:99999/'\n",
    );
    project.expect(
        "check",
        false,
        &["app.toml:2:", "`jobs.tick`", "`endpoints.pay`", "`GET /u/{id}`", "4 errors"],
    );
}

#[test]
fn check_fails_if_luau_lsp_does() {
    let project = Project::new("check-types");
    project.write("scripts/api.luau", "return");
    let analyzer =
        "#!/bin/sh\nread -r first <\"${4#@kvdb=}\"\necho \"$1 $5: $first\" >&2\nexit 1\n";
    project.write("../bin/luau-lsp", analyzer);
    fs::set_permissions(project.path("../bin/luau-lsp"), fs::Permissions::from_mode(0o755))
        .unwrap();
    project.expect("check", false, &["analyze scripts/api.luau: -- Definitions of KVdb"]);
    project.expect("check --no-types", true, &["no problems"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn push_needs_consent_for_what_check_finds() {
    let shop = Shop::start("push-check", Launch::of(1)).await;
    shop.write("app/scripts/api.luau", "require('single')\n");
    shop.fails("push shop app", "there is no module `single`");
    shop.request("GET /-/buckets/shop/app").bearer("s").expect(404).await;
    shop.request("PUT /shop/scripts/single").bearer("s").body("return 1").expect(200).await;
    shop.ok("push shop app");
    shop.write("app/scripts/api.luau", "kvdb.sett()\n");
    shop.fails("push shop app", "scripts/api.luau:1:1");
    shop.ok("push shop app --yes");
}
