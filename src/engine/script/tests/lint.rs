//! The linter, and the definitions for editors.

use std::collections::BTreeSet;

use super::*;
use crate::script::AppRequest;
use crate::script::luau::compile::check;
use crate::script::tools::lint::{COMPUTED, DEFINITIONS, Linter};

/// The text and the message of each finding.
fn findings(source: &str) -> Vec<(&str, String)> {
    check(&ScriptName::parse("lib/a").unwrap(), source).unwrap();
    let scripts = ["api", "lib/a", "lib/store"].map(str::to_owned).into();
    let found = Linter::new().unwrap().lint("lib/a", source, &scripts);
    found.into_iter().map(|found| (&source[found.span], found.message)).collect()
}

#[test]
fn mistakes_are_found_with_their_place_and_a_remedy() {
    for (source, place, remedy) in [
        ("kvdb.sett('a', 1)", "kvdb.sett", "did you mean `kvdb.set`?"),
        ("local _ = 'é' .. kvdb.json\n  .decod('1')", "kvdb.json\n  .decod", "`kvdb.json.decode`"),
        ("print(`a{ #{1} }b{kvdb.Now()}`)", "kvdb.Now", "`kvdb.now`"),
        ("print('\\'', `\\u{41}`, kvdb.req.cookie)", "kvdb.req.cookie", "`kvdb.req.cookies`"),
        ("--[==[ ]] ]==] kvdb:get('a')", "kvdb:get", "write `kvdb.get` with a dot"),
        ("kvdb.url.zzz()", "kvdb.url.zzz", "`kvdb.url` has decode, encode"),
        ("require('./stor')", "./stor", "did you mean `lib/store`?"),
        ("require 'lib/store.luau'", "lib/store.luau", "leave out the extension"),
        ("require(\"../../api\")", "../../api", "outside"),
    ] {
        let found = findings(source);
        assert!(
            matches!(&found[..], [(text, message)] if *text == place && message.contains(remedy)),
            "{source}: {found:?}"
        );
    }
}

#[test]
fn routes_that_cannot_work_are_found() {
    let unusable = "GET /u/{id}|get /a|/a|GET  /a|GET /f/:id.json|GET /u/:id?|GET /d/:from-:to|GET /u/:id([0-9]+)|GET /@:name|\
        GET /as*|GET /caf%C3%A9|GET /s?q=:q|GET /u/[id]|GET /a |ALL /a|ANY /a|GET /u/:id/x/:id";
    let usable = "GET /|GET /café|POST /v1/jobs:cancel|GET /u/:id/*rest|GET /@me|GET /100%|PUT /a/:user-id/|GET /a.json";
    for (routes, count) in [(unusable, 1), (usable, 0)] {
        for route in routes.split('|') {
            let source = format!("kvdb.serve({{['GET /ok'] = print, ['{route}'] = print}})");
            let found = findings(&source);
            assert!(
                found.len() == count && found.iter().all(|(text, _)| *text == route),
                "{route}: {found:?}"
            );
        }
    }
    assert_eq!(findings("kvdb.serve({['GET /'] = function() return {a = 1, ['/a'] = 1} end})"), []);
}

#[test]
fn routes_that_differ_only_in_names_are_found() {
    for source in [
        "kvdb.serve({['GET /u/:a/*b'] = print, ['GET /u/:c/*d'] = print})",
        "kvdb.serve({['GET /u/:a/*b'] = print; ['GET /u/:c/*d'] = print})",
    ] {
        let found = findings(source);
        assert!(
            matches!(&found[..], [(text, _)] if *text == "GET /u/:c/*d"),
            "{source}: {found:?}"
        );
    }
    for source in [
        "kvdb.serve({['GET /:a'] = print, ['PUT /:b'] = print, ['GET /*c'] = print, ['GET /a'] = print})",
        "if kvdb.var.a then kvdb.serve({['GET /:a'] = print}) else kvdb.serve({['GET /:b'] = print}) end",
    ] {
        assert_eq!(findings(source), [], "{source}");
    }
}

#[test]
fn correct_code_has_no_findings() {
    for source in [
        "-- kvdb.sett\nprint('kvdb.sett', [[kvdb.sett]], `kvdb.sett \\{kvdb.sett}`)",
        "local t = {} print(t.kvdb.sett, t:require('x'), kvdb['future'], pcall(require, 'x'))",
        "print(kvdb.var.anything, kvdb.req.json.a.b, kvdb.req.path:sub(2), kvdb.header.etag, kvdb.scope.prefix:len())",
        "require('./store') require('../api') require('lib.store') require('lib/' .. kvdb.var.name)",
        "local kvdb = {} kvdb.own = 1",
    ] {
        assert_eq!(findings(source), [], "{source}");
    }
}

/// The fields of a table type in the definitions, with `true` for a function.
fn declared(opening: &str, root: &str) -> BTreeMap<String, bool> {
    let body = DEFINITIONS.split_once(opening).unwrap().1.split_once("\n}").unwrap().0;
    let (mut path, mut fields) = (vec![root], BTreeMap::new());
    for line in body.lines().filter(|line| !line.trim().starts_with("--")) {
        if let Some((name, kind)) = line.trim().split_once(": ") {
            path.truncate(line.len() - line.trim_start().len());
            path.push(name);
            fields.insert(path.join("."), kind.contains("->"));
        }
    }
    fields
}

#[test]
fn the_definitions_have_the_names_and_functions_of_the_live_api() {
    let declared = declared("declare kvdb: {", "kvdb");
    assert_eq!(declared.keys().cloned().collect::<BTreeSet<_>>(), Linter::new().unwrap().names);
    assert!(COMPUTED.iter().all(|name| declared.contains_key(*name)));
    let mut world = world();
    world.request = HttpRequest {
        body: "1".into(),
        app: Some(AppRequest::default()),
        ..HttpRequest::default()
    };
    let response = Some(crate::outbound::exchange::Response::default());
    world.kind = CallKind::Job(Arc::new(crate::script::JobContext {
        args: Some("1".to_owned()),
        response,
        ..Default::default()
    }));
    for (name, is_function) in declared {
        let kind = world.run(&format!("kvdb.print(type({name}))")).result.unwrap().body;
        assert!(kind != "nil" && (kind == "function") == is_function, "{name} is {kind:?}");
    }
}

#[test]
fn the_definitions_have_the_methods_of_a_test() {
    let harness = include_str!("../tools/test_file.luau").lines();
    let methods = harness.filter_map(|line| {
        Some(format!("t.{}", line.strip_prefix("function methods.")?.split_once('(')?.0))
    });
    let declared = declared("export type KvdbTest = {", "t")
        .into_iter()
        .filter(|(_, is_function)| *is_function);
    assert_eq!(declared.map(|(name, _)| name).collect::<BTreeSet<_>>(), methods.collect());
}
