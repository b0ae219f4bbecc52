//! A VM that keeps modules must behave like a new one in every call.

use super::*;
use crate::script::kept_modules::{BROKEN_RULE, RECORDINGS};

/// A module with every kind of object that a call could change.
/// It passes no number to `tostring`, whose steps differ if a garbage collection is due: Luau then skips its shortcut.
const BASE: &str = r#"
local M = {list = {}, map = {a = 1, b = 2, gone = nil}, setting = "plain", weak = setmetatable({}, {__mode = "k"})}
for i = 1, 5 do table.insert(M.list, i) end
M.object, M.text, M.removed = setmetatable({}, {__index = {inherited = 1}}), ("x"):rep(40), 1
M.removed = nil
local count, hidden = 0, {}
global = 0
function M.count() count += 1 return count end
function M.hide(value) hidden[#hidden + 1] = value end
function M.global(value) global = value end
function M.show()
  local keys = {}
  for key in M.map do table.insert(keys, tostring(key)) end
  return table.concat({count, #hidden, global, #M.list, M.list[1] or "-", M.setting, M.text, `{M.object.inherited}`,
    `{M.object.own}`, tostring(M.removed), tostring(table.isfrozen(M.map)), table.concat(keys)}, " ")
end
return M"#;

/// Modules by name, each with the start of the reason why it is not kept. Each result has a function `show`.
const MODULES: &[(&str, &str, &str)] = &[
    ("indexed", "local users = kvdb.index(kvdb.fold('Email')) return {users = users}", ""),
    ("base", BASE, ""),
    (
        "reads",
        "local setting = require('base').setting return {show = function() return setting end}",
        "",
    ),
    ("holds", "return {show = require('reads') and require('base').show}", ""),
    ("named", "local name = ... return {show = function() return name end}", ""),
    ("dir/named", "local name = ... return {show = function() return name end}", ""),
    (
        "optional",
        "local found, it = pcall(require, 'extra') return {show = function() return it end}",
        "",
    ),
    (
        "portable",
        "local u, j = unpack or table.unpack, jit and pcall(jit) or pcall(nil) return {show = function() return kvdb.base64.encode('a') end}",
        "",
    ),
    (
        "pure",
        "local t = kvdb.json.encode({os.date('%Y', 0), kvdb.hex.encode('a')}) return {show = function() return t end}",
        "",
    ),
    (
        "builtin",
        "local queue = require('@kvdb/queue') return {show = function() return queue.mark end}",
        "",
    ),
    ("large", "local t = ('x'):rep(900000) return {show = function() return #t end}", ""),
    ("slow", "for i = 1, 2000 do end return {show = function() end}", ""),
    (
        "where",
        "local is = coroutine.isyieldable() or coroutine.running() return {show = function() return is ~= nil end}",
        "",
    ),
    (
        "plugin",
        "require('base').setting = 'plugin' return {show = function() end}",
        "it changes `base`",
    ),
    (
        "var",
        "local n = kvdb.var.n return {show = function() return n end}",
        "script `var` line 1 has an input",
    ),
    (
        "key",
        "local k = kvdb.get('k') return {show = function() return k end}",
        "script `key` line 1 has an input",
    ),
    (
        "clock",
        "local t = os.time() return {show = function() return t end}",
        "script `clock` line 1 has an input",
    ),
    (
        "random",
        "local r = math.random(1e9) return {show = function() return r end}",
        "script `random` line 1 has an input",
    ),
    ("logs", "print('loaded') return {show = function() end}", "script `logs` line 1 has an input"),
    (
        "strict",
        "kvdb.strict() return {show = function() return misspelt end}",
        "script `strict` line 1 has an input",
    ),
    (
        "caller",
        "local _, at = pcall(error, 'x', 5) return {show = function() return at end}",
        "it catches an error",
    ),
    ("fails", "error('no')", ""),
    ("guards", "pcall(require, 'fails') return {show = function() end}", "it "),
    ("iterator", "return {show = ('a b c d'):gmatch('%a')}", "it holds an iterator"),
    (
        "thread",
        "return {show = coroutine.wrap(function() for i = 1, 9 do coroutine.yield(i) end end)}",
        "it holds a coroutine",
    ),
    (
        "open",
        "return coroutine.wrap(function() local n = 0 coroutine.yield({show = function() n += 1 return n end}) end)()",
        "it holds a local",
    ),
    (
        "huge",
        "local t = table.create(1e5, 1) return {show = function() return #t end}",
        "it holds over",
    ),
];

/// The statements that a call may run between its `require`s.
const STATEMENTS: &[&str] = &[
    "base().count()",
    "base().hide(kvdb.var.n)",
    "base().global(kvdb.var.n)",
    "base().setting = kvdb.var.n",
    "base().setting = 'other' show('reads') base().setting = 'plain'",
    "base().text = nil garbage() base().text = kvdb.var.n:rep(40):sub(1, 40)",
    "base().list[1] = 7",
    "base().list[3] = nil kvdb.say(#base().list) base().list[3] = 3",
    "local l = base().list l[5], l[4], l[3] = nil kvdb.say(#l) l[3], l[4], l[5] = 3, 4, 5",
    "table.insert(base().list, 6)",
    "table.sort(base().list, function(a, b) return a > b end)",
    "table.clear(base().map)",
    "for i = 1, 20 do base().map['k' .. i] = i end for i = 1, 20 do base().map['k' .. i] = nil end",
    "table.freeze(base().map)",
    "rawset(base().object, 'own', 1)",
    "setmetatable(base().object, nil)",
    "pcall(function() getmetatable(base().object).__index.inherited = 2 end)",
    "base().removed = true",
    "base().weak[{}] = 1",
    "require('@kvdb/queue').mark = kvdb.var.n",
    "kvdb.var.n = 'changed'",
    "kvdb.set('k', kvdb.var.n)",
    "show('dir.named')",
    "coroutine.wrap(show)('where')",
    "garbage()",
    "error('failed')",
    "kvdb.abort(400, 'no')",
    "while true do end",
    "local more = ('y'):rep(9000000)",
];

const PRELUDE: &str = "local function base() return require('base') end
local function show(name) kvdb.say(name, ' ', (select(2, pcall(function() return require(name).show() end)))) end
local function garbage() for i = 1, 40 do local _ = ('z'):rep(50000) .. i end end
";

fn small_limits() -> Limits {
    Limits { fuel: 400_000, memory_bytes: 4 << 20, ..limits() }
}

fn with_modules() -> World {
    MODULES
        .iter()
        .fold(World::new(small_limits()), |world, (name, source, _)| world.script(name, source))
}

/// Runs random calls on one VM and on new ones. Returns the first difference.
fn difference(seed: u64, calls: u64) -> Option<String> {
    let (mut random, mut world) = (fastrand::Rng::with_seed(seed), with_modules());
    let mut names = ["base", "reads", "holds", "optional", "large"].to_vec();
    names.extend((0..3).map(|_| MODULES[random.usize(..MODULES.len())].0));
    for call in 0..calls {
        let mut lines: Vec<_> = names.iter().map(|name| format!("show('{name}')")).collect();
        if random.u8(..4) == 0 {
            random.shuffle(&mut lines);
        }
        for _ in 0..random.usize(..5).saturating_sub(2) {
            lines.insert(
                random.usize(..=lines.len()),
                STATEMENTS[random.usize(..STATEMENTS.len())].to_owned(),
            );
        }
        if random.u8(..16) == 0 {
            world = world.script("extra", &format!("return {call}"));
        }
        world = world.var("n", &call.to_string());
        (world.seed, world.now) = (call, NOW + 1000 * call);
        let source = format!("{PRELUDE}{}", lines.join(";\n"));
        let kept = world.run(&source);
        let vm = std::mem::replace(&mut world.vm, Vm::new(small_limits()).unwrap());
        let new = world.run(&source);
        world.vm = vm;
        world.commit(&new);
        let seen = |outcome: &Outcome| {
            // A profile is made of samples.
            let text =
                golden(outcome).split("; the most expensive lines").next().map(str::to_owned);
            (text, outcome.log.clone(), outcome.cost.fuel)
        };
        if seen(&kept) != seen(&new) {
            return Some(format!(
                "seed {seed}, call {call}:\n{source}\n{:?}\n{:?}",
                seen(&kept),
                seen(&new)
            ));
        }
    }
    None
}

#[test]
fn the_comparison_notices_each_broken_rule() {
    for rule in 1..=5 {
        BROKEN_RULE.set(rule);
        assert!((0..12).any(|seed| difference(seed, 60).is_some()), "rule {rule}");
    }
}

#[test]
fn every_change_of_a_kept_module_ends_with_its_call() {
    let look = format!(
        "{PRELUDE}show('base') show('reads') show('builtin') base().list[3] = nil kvdb.say(#base().list) base().list[3] = 3"
    );
    let expected = with_modules().prints(&look);
    for statement in STATEMENTS {
        let mut world = with_modules().var("n", "1");
        (0..2).for_each(|_| {
            drop(world.prints(&format!("{PRELUDE}base() show('reads') show('builtin')")))
        });
        assert!(world.vm.kept_bytes() > 0);
        world.run(&format!("{PRELUDE}{statement}"));
        assert_eq!(world.prints(&look), expected, "{statement}");
    }
}

#[test]
fn a_dry_run_says_which_modules_are_not_kept_and_that_is_true() {
    for (name, _, reason) in MODULES.iter().filter(|(name, ..)| *name != "fails") {
        let (mut world, source) =
            (with_modules(), format!("local _ = kvdb.var require('base') require('{name}')"));
        let mut call = world.call(&source);
        call.call.kind = CallKind::DryRun(None);
        let unkept =
            world.vm.run(&call, world.transaction(), Rc::new(Counting::default())).unkept_modules;
        let is_expected = unkept.first().map_or(reason.is_empty(), |first| {
            !reason.is_empty() && first.starts_with(&format!("`{name}`: {reason}"))
        });
        assert!(is_expected && world.vm.kept_bytes() == 0, "{name}: {unkept:?}");
        (0..2).for_each(|_| drop(world.run("require('base')")));
        let base = world.vm.kept_bytes();
        (0..2).for_each(|_| drop(world.run(&source)));
        assert_eq!(world.vm.kept_bytes() > base, reason.is_empty() && *name != "base", "{name}");
    }
}

#[test]
fn a_kept_module_counts_towards_the_limits() {
    let mut world = World::new(small_limits());
    for name in ["a", "b", "c"] {
        world = world.script(name, "for _ = 1, 5000 do end return ('x'):rep(900000) .. (...)");
        (0..2).for_each(|_| drop(world.prints(&format!("require('{name}')"))));
    }
    assert!(world.vm.kept_bytes() > 2_700_000);
    let all = "require('a') require('b') require('c')";
    assert_eq!(world.limited(&format!("{all} return ('y'):rep(3500000)")), "memory");
}

#[test]
fn reading_and_collecting_garbage_drop_no_module() {
    let (mut world, source) = (with_modules(), format!("{PRELUDE}show('base') garbage()"));
    world.run(&source);
    assert!((0..6).all(|_| world.run(&source).result.is_ok() && world.vm.kept_bytes() > 0));
}

#[test]
fn many_modules_stay_within_the_bound_and_one_that_always_changes_is_rarely_recorded() {
    let mut world = world();
    for number in 0..40 {
        world = world.script(&format!("m{number}"), "return table.create(10000, 1)");
        (0..2).for_each(|_| drop(world.prints(&format!("require('m{number}')"))));
    }
    assert!((4 << 20..5 << 20).contains(&world.vm.kept_bytes()), "{}", world.vm.kept_bytes());
    let (mut world, before) = (with_modules(), RECORDINGS.get());
    (0..1000).for_each(|_| drop(world.prints("require('base').count()")));
    assert!((1..=6).contains(&(RECORDINGS.get() - before)));
}

mod ci {
    use super::*;

    #[test]
    fn fuzz_a_kept_vm_gives_the_results_of_a_new_one() {
        // Each round of `make fuzz` sets another seed.
        let first = std::env::var("PROPTEST_RNG_SEED").map_or(0, |seed| seed.parse().unwrap());
        assert_eq!((first..first + 12).find_map(|seed| difference(seed, 60)), None);
    }
}
