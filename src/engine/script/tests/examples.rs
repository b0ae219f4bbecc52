//! The short examples in `deploy/examples`.

use super::*;

#[test]
fn hello() {
    let outcome =
        world().var("name", "foo").run(include_str!("../../../../deploy/examples/hello.lua"));
    expect(&outcome, "200\ncontent-type: text/plain\n> Hello foo\\n");
}

#[test]
fn print() {
    let outcome = world().run(include_str!("../../../../deploy/examples/print.lua"));
    expect(&outcome, "200\ncontent-type: text/plain\n> Hello, world!\\nHello, world!\\n");
}

#[test]
fn redirect() {
    let outcome = world().run(include_str!("../../../../deploy/examples/redirect.lua"));
    expect(&outcome, "302\nlocation: https://example.com/\ncontent-type: text/plain\n>");
}

#[test]
fn status() {
    let outcome = world().run(include_str!("../../../../deploy/examples/status.lua"));
    expect(&outcome, "500\ncontent-type: text/plain\n>");
}

#[test]
fn header() {
    let outcome = world().run(include_str!("../../../../deploy/examples/header.lua"));
    expect(&outcome, "200\ncontent-type: text/html\n> <h1>Hello, world!</h1>\\n");
}

#[test]
fn exit() {
    let outcome = world().run(include_str!("../../../../deploy/examples/exit.lua"));
    expect(&outcome, "403\ncontent-type: text/plain\n>");
}

#[test]
fn get() {
    let source = include_str!("../../../../deploy/examples/get.lua");
    expect(
        &world().with("key", "my value").run(source),
        "200\ncontent-type: text/plain\n> value: my value\\n",
    );
    expect(&world().run(source), "200\ncontent-type: text/plain\n> no value\\n");
}

#[test]
fn set() {
    let outcome = world().run(include_str!("../../../../deploy/examples/set.lua"));
    expect(&outcome, "200\ncontent-type: text/plain\n>\nkey = my value");
}

#[test]
fn incr() {
    let outcome = world().run(include_str!("../../../../deploy/examples/incr.lua"));
    expect(
        &outcome,
        "200\ncontent-type: text/plain\n> visitors today: 1\\n\nvisitors:2026-11-22 = 1",
    );
}

#[test]
fn delete() {
    let source = include_str!("../../../../deploy/examples/delete.lua");
    let outcome = world().with("key", "v").run(source);
    expect(&outcome, "200\ncontent-type: text/plain\n>\nkey = (deleted)");
    expect(&world().run(source), "200\ncontent-type: text/plain\n>");
}

#[test]
fn list() {
    let mut world = world().with("msg:2", "b").with("msg:1", "a").with("other", "c");
    let outcome = world.run(include_str!("../../../../deploy/examples/list.lua"));
    expect(&outcome, "200\ncontent-type: text/plain\n> msg:1=a\\nmsg:2=b\\n");
}

#[test]
fn scope() {
    let outcome = world().run(include_str!("../../../../deploy/examples/scope.lua"));
    expect(
        &outcome,
        "200
        content-type: text/plain
        x-kvdb-refused-writes: 1
        > scope prefix: \\nscope permissions: read write enumerate delete \\n
        users:1:name = bob",
    );
}

#[test]
fn counter() {
    let source = include_str!("../../../../deploy/examples/counter.lua");
    expect(&world().run(source), "200\ncontent-type: text/plain\n> 1\\n\ncounter = 1");
    let outcome = world().with("hits", "41").var("counter", "hits").run(source);
    expect(&outcome, "200\ncontent-type: text/plain\n> 42\\n\nhits = 42");
    let outcome = world().with("hits", "many").var("counter", "hits").run(source);
    expect(
        &outcome,
        "400\ncontent-type: text/plain\n> error incrementing: not a number: a counter is an int64 or float64 as text\\n",
    );
}

/// Their answers are tested on a cluster, by `examples_answer_alike_on_every_node`.
#[test]
fn every_example_compiles() {
    let examples = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/examples");
    let paths = std::fs::read_dir(examples).unwrap().map(|entry| entry.unwrap().path());
    // The folders are apps, which `apps::examples` pushes.
    for path in paths.filter(|path| path.is_file()) {
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        let source = std::fs::read_to_string(&path).unwrap();
        crate::script::luau::compile::check(
            &kvdb_rows::kv::ScriptName::parse(&name).unwrap(),
            &source,
        )
        .unwrap();
    }
}
