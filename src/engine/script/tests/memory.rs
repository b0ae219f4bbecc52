//! Any allocation may fail: varied scripts meet the memory limit at many positions.

use std::sync::LazyLock;

use kvdb_rows::testing::fuzz;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::script::AppRequest;
use crate::script::suspension::password::PasswordInput;

/// Pieces of scripts, separated by blank lines.
const FRAGMENTS: &str = include_str!("allocations.luau");
/// Ways to run a fragment, which replaces the `@`.
const CONTEXTS: &[&str] = &[
    "do @ end",
    "do @ end",
    "assert(pcall(function() @ end))",
    "assert(xpcall(function() @ end, function(e) return `{e}` end))",
    "coroutine.wrap(function() @ end)()",
    "assert(coroutine.resume(coroutine.create(function() @ end)))",
    "string.gsub('a', 'a', function() @ end)",
    "print(setmetatable({}, {__tostring = function() do @ end return '' end}))",
];
const ENDINGS: &[&str] = &[
    "",
    "kvdb.exit(201)",
    "kvdb.strict() keep(pcall(function() return kvdb.get('') end))",
    "kvdb.respond(201, {#kept, kvdb.var.long})",
    "kvdb.password.hash(kvdb.var.long)",
    "kvdb.abort(409, 'no ' .. #kept)",
    "kvdb.redirect('/' .. #kept)",
    "kvdb.status = 404 kvdb.commit()",
    "error('failed ' .. #kept)",
];
/// Number of limits that each script runs with.
const POSITIONS: usize = 12;

fn limited_to(memory_bytes: usize) -> World {
    let signing = PolicyPatch { signing_key: Some("g".to_owned()), ..PolicyPatch::default() };
    let mut world = World::new(Limits { memory_bytes, fuel: u64::MAX, ..limits() })
        .with("k", "v")
        .with("large", &"v".repeat(9000))
        .with("big", "9007199254740993")
        .script("m", "local t = {} for i = 1, 200 do t['k' .. i] = {i} end return t")
        .script("failing", "error(('e'):rep(tonumber(kvdb.var.bytes)))")
        .var("bytes", "700")
        .var("long", &"v".repeat(5000))
        .policy(signing);
    static VERIFIED: LazyLock<PasswordResult> = LazyLock::new(|| {
        PasswordInput::Verify("p".into(), None).compute(Default::default()).unwrap()
    });
    world.passwords.push(VERIFIED.clone());
    add_index(&mut world, "i", UNIQUE_INDEX);
    world.store.put(Row::named(Table::Secret, "S").encode(BUCKET), "s".repeat(3000).into());
    (world.request.method, world.request.path) =
        ("POST".into(), format!("/a/{}", "b/".repeat(900)));
    world.request.headers =
        [("cookie".into(), format!("__Host-a={}", "c".repeat(900)).into())].into();
    world.request.app = Some(AppRequest { bound_to: Some(BUCKET), ..AppRequest::default() });
    world.request.body = format!("[{}1]", r#"{"a":[1,"b"]},"#.repeat(100)).into();
    world
}

fn scripts() -> impl Strategy<Value = String> {
    let fragments: Vec<_> = FRAGMENTS.split("\n\n").skip(1).collect();
    let step = (select(fragments), select(CONTEXTS), 1..200)
        .prop_map(|(code, context, n)| context.replace('@', &format!("local n = {n}\n{code}\n")));
    (vec(step, 1..4), 1..40, select(ENDINGS)).prop_map(|(steps, rounds, ending)| {
        format!(
            "local kept = {{}} local function keep(...) table.insert(kept, {{...}}) end
             kvdb.set('begun', 1) for i = 1, {rounds} do\n{}\nend
             for _, values in kept do for _, v in values do
               if type(v) == 'string' or type(v) == 'table' then kvdb.print(#v, ' ') end
             end end {ending}",
            steps.join("\n")
        )
    })
}

fn is_memory_limit(outcome: &Outcome) -> bool {
    match &outcome.result {
        Err(Error::ScriptLimit { limit, .. }) => *limit == "memory",
        // Luau's library reports a stack that cannot grow as an ordinary error.
        Err(Error::Script { message, .. }) => {
            ["stack overflow", "too many results", "too many arguments"]
                .iter()
                .any(|text| message.contains(text))
        }
        _ => false,
    }
}

#[test]
fn the_fragments_call_every_function_of_kvdb() {
    let names = world().prints(
        "local function list(name, value)
           if type(value) == 'function' then kvdb.say(name) end
           if type(value) == 'table' then for k, v in pairs(value) do list(`{name}.{k}`, v) end end
         end list('kvdb', kvdb)",
    );
    assert!(names.lines().count() > 20, "{names}");
    let code = format!("{FRAGMENTS}{}", ENDINGS.concat());
    let missing: Vec<_> =
        names.lines().filter(|name| !code.contains(&format!("{name}("))).collect();
    assert!(missing.is_empty(), "not in allocations.luau: {missing:?}");
}

#[test]
fn a_table_that_shrinks_at_the_limit_stays_intact() {
    let source = "local all = table.create(100000)
        for i = 1, 100000 do
          local row = table.create(128)
          for j = 1, 40 do row[j] = j end
          row.name = 'x'
          all[i] = row
        end";
    for position in 0..40 {
        assert_eq!(limited_to((2 << 20) + position * 4096).limited(source), "memory");
    }
}

/// Luau allocates on behalf of the other coroutine here, and asserts if that fails.
#[test]
fn closing_a_coroutine_at_the_limit_is_safe() {
    let source = "local function deep(d) if d == 0 then coroutine.yield() else deep(d - 1) end end
        local all = {}
        while true do
          local co = coroutine.create(deep) coroutine.resume(co, 30) coroutine.close(co)
          all = {all, co}
        end";
    let all_at_once =
        "local function deep(d) if d == 0 then coroutine.yield() else deep(d - 1) end end
        local all = table.create(200)
        for i = 1, 200 do all[i] = coroutine.create(deep) coroutine.resume(all[i], 9) end
        local fill = table.create(tonumber(kvdb.var.fill), 0)
        for i = 1, 200 do coroutine.close(all[i]) end
        table.create(1e6)";
    for position in 0..100 {
        assert_eq!(limited_to((64 << 10) + position * 2048).limited(source), "memory");
        let mut world = limited_to(1 << 20).var("fill", &(position * 500).to_string());
        assert_eq!(world.limited(all_at_once), "memory");
    }
}

#[test]
fn closing_a_coroutine_returns_its_error() {
    let source = "local function failed(e) local co = coroutine.create(error) coroutine.resume(co, e, 0) return co end
        local own = {}
        kvdb.say(coroutine.close(failed('no')))
        kvdb.say(select(2, coroutine.close(failed(own))) == own, select('#', coroutine.close(coroutine.create(print))))
        local co = coroutine.create(function() kvdb.get({}) end) coroutine.resume(co)
        kvdb.say(select(2, coroutine.close(co)):match('bad argument'))
        kvdb.say((pcall(coroutine.close, coroutine.running())), (pcall(coroutine.close, 1)))";
    assert_eq!(world().prints(source), "falseno\ntrue1\nbad argument\nfalsefalse\n");
}

/// Each argument takes one of mlua's reference slots, so some call finds none left for its own use.
fn run_out_of_references(step_bytes: usize) {
    for call in ["print(unpack(args))", "kvdb.log(unpack(args))"] {
        let source = format!(
            "local _, info = kvdb.get('k') local args = table.create(2000)
             string.byte(('x'):rep(2000), 1, -1)
             for i = 1, 2000 do args[i] = info if i > 1000 then {call} end end"
        );
        let needed = limited_to(1 << 30).run(&source).cost.memory_bytes;
        let limits = (0..needed).step_by(step_bytes);
        let outcomes = limits.map(|bytes| limited_to(bytes + 1).run(&source));
        let failed: Vec<_> = outcomes.filter(|outcome| outcome.result.is_err()).collect();
        assert!(!failed.is_empty() && failed.iter().all(is_memory_limit), "{failed:?}");
    }
}

#[test]
fn an_error_handler_that_finds_no_memory_is_the_limit() {
    let source = "local kept = {} for i = 1, 6 do
        coroutine.wrap(function()
          table.insert(kept, {kvdb.json.encode(kvdb.json.decode(('['):rep(24) .. (']'):rep(24)))})
        end)()
        local _, info = kvdb.get('k') local args = table.create(10 * i, info)
        kvdb.print(i / 3, unpack(args)) kvdb.say(unpack(args)) kvdb.log(i, unpack(args)) print({}, unpack(args))
      end";
    for bytes in [1, 1556, 10_000, 40_000] {
        let mut world = limited_to(bytes);
        for _ in 0..3 {
            let outcome = world.run(source);
            assert!(
                outcome.result.is_ok() || is_memory_limit(&outcome),
                "{bytes}: {:?}",
                outcome.result
            );
        }
    }
    let raised = world().run("error('error in error handling', 0)");
    assert!(matches!(raised.result, Err(Error::Script { .. })), "{:?}", raised.result);
}

#[test]
fn an_error_too_large_for_its_traceback_is_the_limit() {
    let source = "error(('e'):rep(3e6), 0)";
    assert_eq!(limited_to(8 << 20).limited(source), "memory");
    let roomy = limited_to(64 << 20).run(source);
    assert!(matches!(roomy.result, Err(Error::Script { .. })), "{:?}", roomy.result);
}

#[test]
fn large_errors_of_host_functions_count_as_memory() {
    let source = "for i = 1, 100 do pcall(require, 'failing') end kvdb.print('done')";
    assert_eq!(limited_to(8 << 20).prints(source), "done");
    assert_eq!(limited_to(8 << 20).var("bytes", "200000").limited(source), "memory");
}

#[test]
fn huge_names_are_not_copied_out_of_the_vm() {
    let source =
        "local _, e = pcall(function() kvdb[('x'):rep(1e6)] = 1 end) kvdb.print(#e < 5000)";
    assert_eq!(world().prints(source), "true");
}

#[test]
fn garbage_of_the_same_size_in_each_iteration_is_collected() {
    for tenths in 8..=13 {
        let mut world = World::new(Limits { memory_bytes: 4 << 20, ..limits() });
        let source = format!(
            "local doc, n = string.rep('x', {tenths}e5), 0 for i = 1, 9 do n += #(doc .. i) end kvdb.print(n)"
        );
        assert_eq!(world.prints(&source), (9 * (tenths * 100_000 + 1)).to_string());
    }
}

mod ci {
    use super::*;

    #[test]
    fn fuzz_a_script_meets_the_limit_or_is_unaffected_by_it() {
        let (runs, limited) = (Cell::new(0), Cell::new(0));
        fuzz(30, (scripts(), vec(0..1000usize, POSITIONS)), |(source, positions)| {
            let free = limited_to(1 << 30).run(&source);
            let expected = golden(&free);
            prop_assert!(
                free.result.is_ok() || free.handoff.is_some() || expected.contains(": failed "),
                "{expected}"
            );
            for position in positions {
                let bytes = 1 + free.cost.memory_bytes * position / 1000;
                let mut world = limited_to(bytes);
                // The second run has the VM, or its replacement, as the first one left it.
                for _ in 0..2 {
                    let outcome = world.run(&source);
                    runs.set(runs.get() + 1);
                    if is_memory_limit(&outcome) {
                        limited.set(limited.get() + 1);
                        prop_assert!(outcome.rows.is_empty(), "writes with {bytes} bytes");
                    } else {
                        prop_assert_eq!(&golden(&outcome), &expected, "with {} bytes", bytes);
                    }
                }
                if bytes > 128 << 10 {
                    prop_assert_eq!(world.prints("kvdb.print(kvdb.get('k'), kept or nil)"), "vnil");
                }
            }
            Ok(())
        });
        assert!(limited.get() * 4 > runs.get(), "{limited:?} of {runs:?} runs met the limit");
    }

    #[test]
    fn host_functions_survive_running_out_of_references() {
        run_out_of_references(1 << 16);
    }
}

mod nightly {
    use super::*;

    #[test]
    fn host_functions_survive_running_out_of_references_at_many_limits() {
        run_out_of_references(1 << 13);
    }
}
