//! The lines that a dry run or the error of a limit names as the most expensive.

use super::strict::indexed;
use super::*;

#[test]
fn a_limit_names_the_most_expensive_lines() {
    let source = "while true do\nkvdb.set('k', 1)\nkvdb.list('x:')\nend";
    let mut world =
        World { store: indexed().store, ..World::new(Limits { fuel: 20_000, ..limits() }) };
    let message = world.run(source).result.unwrap_err().to_string();
    let (_, lines) = message.split_once("the most expensive lines: ").expect(&message);
    assert!(
        lines.starts_with("test:3 (") && lines.contains(" reads, 0 writes), test:2 ("),
        "{message}"
    );
}

#[test]
fn only_a_dry_run_or_a_long_call_is_profiled() {
    let mut world = world().script("module", "return function(n)\nkvdb.get('k' .. n)\nend");
    let mut call = world
        .call("local read = require('module')\nfor n = 1, 300 do\nread(n)\nkvdb.set('k', n)\nend");
    let txn = world.transaction();
    assert_eq!(world.vm.run(&call, txn, Rc::new(Counting::default())).lines, []);
    call.call.kind = CallKind::DryRun(None);
    let txn = world.transaction();
    let lines = world.vm.run(&call, txn, Rc::new(Counting::default())).lines;
    let counts = |script, line| {
        lines
            .iter()
            .find(|own| own.script == script && own.line == line)
            .map(|own| (own.reads, own.writes))
    };
    assert_eq!(
        [counts("module", 2), counts("test", 3), counts("test", 4)],
        [(300, 0), (0, 0), (0, 300)].map(Some)
    );
}

#[test]
fn the_same_lines_are_listed_however_long_they_take() {
    let mut world = world();
    for statement in [
        "kvdb.status = 202",
        "kvdb.header['x-tried'] = 'yes'",
        "kvdb.print('done')",
        "kvdb.get('k')",
        "table.create(1, 0)",
        "table.create(200000, 0)",
    ] {
        // After a line break, the implicit `return` is on a line that the user did not write.
        for end in ["", "\n", "\r\n", "\n-- The end.\n"] {
            let source = format!("{statement}\n{statement}\n\n{statement}{end}");
            let mut call = world.call(&source);
            call.call.kind = CallKind::DryRun(None);
            let txn = world.transaction();
            let report = world.vm.run(&call, txn, Rc::new(Counting::default()));
            let mut lines: Vec<_> = report.lines.iter().map(|own| own.line).collect();
            lines.sort_unstable();
            assert_eq!(lines, [1, 2, 4], "{source:?}");
        }
    }
}
