//! The lines that a dry run or the error of a limit names as the most expensive.

use super::strict::indexed;
use super::*;
use crate::script::luau::stack::LOOKUPS;
use crate::values::line_cost::LineCost;

/// Returns the profile of a dry run, in the order of the source.
fn profile(world: &mut World, source: &str) -> Vec<LineCost> {
    let mut call = world.call(source);
    call.call.kind = CallKind::DryRun(None);
    let txn = world.transaction();
    let mut report = world.vm.run(&call, txn, Rc::new(Counting::default()));
    report.result.unwrap();
    report.lines.sort_by_key(|cost| cost.line);
    report.lines
}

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
            .find(|cost| cost.script == script && cost.line == line)
            .map(|cost| (cost.reads, cost.writes))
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
            let lines: Vec<_> = profile(&mut world, &source).iter().map(|cost| cost.line).collect();
            assert_eq!(lines, [1, 2, 4], "{source:?}");
        }
    }
}

#[test]
fn no_line_after_the_end_of_a_source_is_listed() {
    let mut world = world().script("module", "table.create(1)\n");
    // The third source ends exactly at a periodic sample.
    for source in ["local x = 1\n", "require('module')\n", "for _ = 1, 10179 do end\n"] {
        let lines = profile(&mut world, source);
        assert!(!lines.is_empty() && lines.iter().all(|cost| cost.line == 1), "{lines:?}");
    }
}

#[test]
fn a_slow_host_function_after_a_long_loop_is_listed() {
    let source = "local s = string.rep('\\n', 200000) for _ = 1, 12000 do end\nkvdb.json.encode(s)\nkvdb.print()";
    let lines = profile(&mut world(), source);
    assert!(lines.iter().any(|cost| cost.line == 2 && cost.micros > 0), "{lines:?}");
}

#[test]
fn a_long_loop_shares_its_steps_fairly_and_keeps_reads_and_writes_on_their_lines() {
    let source = "for _ = 1, 30000 do\ntable.create(1)\nkvdb.get('k')\nkvdb.set('k', 1)\nend";
    let lines = profile(&mut world(), source);
    let in_thousands = |cost: &LineCost| (cost.reads.div_ceil(1000), cost.writes.div_ceil(1000));
    let counts: Vec<_> = lines.iter().take(4).map(in_thousands).collect();
    assert_eq!(counts, [(0, 0), (0, 0), (30, 0), (0, 30)], "{lines:?}");
    assert!(lines.iter().take(4).all(|cost| cost.fuel > 8000), "{lines:?}");
}

#[test]
fn reads_and_writes_after_a_long_loop_are_exact() {
    for (statement, reads, writes) in
        [("", 0, 0), ("kvdb.get('k')", 9000, 0), ("kvdb.incr('n', 1)", 9000, 9000)]
    {
        let source = format!(
            "for _ = 1, 9000 do os.time() {statement} end\nkvdb.get('a')\nkvdb.set('a', 1)"
        );
        let lines = profile(&mut world(), &source);
        let counts: Vec<_> =
            lines.iter().map(|cost| (cost.line, cost.reads, cost.writes)).collect();
        assert_eq!(counts, [(1, reads, writes), (2, 1, 0), (3, 0, 1)], "{source}");
    }
}

#[test]
fn a_short_attempt_is_not_profiled_near_its_low_limit() {
    let (world, limits) = (world(), Limits { fuel: 15_000, ..Limits::TOOLS });
    let call = world.call("for _ = 1, 5000 do end");
    // The first VM also compiles the script for the second.
    let vms = [Vm::new(limits.clone()), Vm::without_compiler(limits)];
    let is_profiled = vms.map(|vm| {
        let report = vm.unwrap().run(&call, world.transaction(), Rc::new(Counting::default()));
        report.result.unwrap();
        !report.lines.is_empty()
    });
    assert_eq!(is_profiled, [true, false]);
}

mod ci {
    use super::*;

    #[test]
    fn a_long_call_looks_up_its_line_only_now_and_then() {
        const TURNS: u64 = 100_000;
        for (setup, statement) in [
            ("", "math.random(10)"),
            ("", "os.time()"),
            ("", "local _ = kvdb.status"),
            ("", "kvdb.get('k')"),
            ("", "kvdb.set('k', 1)"),
            ("large = table.create(200000, 0)", "for _ = 1, 4 do end"),
        ] {
            let source = format!("{setup} for _ = 1, {TURNS} do {statement} end");
            let mut world = World::new(Limits { fuel: 8 * TURNS, ..limits() });
            LOOKUPS.set(0);
            world.prints(&source);
            let (in_call, _) = (LOOKUPS.take(), profile(&mut world, &source));
            for lookups in [in_call, LOOKUPS.take()] {
                assert!((1..TURNS / 2).contains(&lookups), "{lookups} lookups in `{source}`");
            }
        }
    }
}
