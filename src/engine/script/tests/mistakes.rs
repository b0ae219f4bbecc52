//! The findings of `kvdb check` and of an upload that need no running script.

use crate::script::likely_mistakes;

fn findings(source: &str) -> Vec<String> {
    likely_mistakes(source, &[])
        .into_iter()
        .map(|found| format!("{}: {}", source.get(found.span).unwrap(), found.message))
        .collect()
}

#[test]
fn each_mistake_is_found_once_at_its_place() {
    for (source, start) in [
        (
            "local memo = 'rent' kvdb.json.set('e', {memo = mem, kind = 'a', other = mem})",
            "mem: `mem` is not defined: did you mean `memo`?",
        ),
        ("do local inner = kvdb.now() end print(inner)", "inner: `inner` is not defined"),
        (
            "local function a() return later() end local function later() return a() end",
            "later: `later` is not defined",
        ),
        ("print(`{strng.len('a')}`)", "strng: `strng` is not defined: did you mean `string`?"),
        ("redis.call('get', 'k')", "redis: `redis` is not defined: use `kvdb`"),
        (
            "local total = 0 totl = total + 1.5",
            "totl: the global `totl` is never read: did you mean `total`?",
        ),
        ("LIMITS = {\ntrue,\n}", "LIMITS: the global `LIMITS` is never read"),
        ("table.insert({}, kvdb.get('n'))", "kvdb.get('n'): `kvdb.get` also"),
        ("print(tonumber(kvdb.get('n')))", "kvdb.get('n'): `kvdb.get` also"),
        ("kvdb.respond(200, {kvdb.get('a'), kvdb.get('b'),})", "kvdb.get('b'): `kvdb.get` also"),
        (
            "kvdb.json.set('o', {qty = 1, id = kvdb.incr('ids')})",
            "kvdb.incr('ids'): the first result",
        ),
        ("local o = kvdb.var.org kvdb.index('i'):list({o})", "list({o}): if the request lacks"),
        (
            "local function num(text, default) end num(kvdb.get('n'))",
            "kvdb.get('n'): `kvdb.get` also",
        ),
        (
            "local tasks = {} kvdb.respond(200, {items = task})",
            "task: `task` is not defined: did you mean `tasks`?",
        ),
        ("local args = {} print({a = arg})", "arg: `arg` is not defined"),
        ("local function add(a, b, c) end add(1, kvdb.get('n'))", "kvdb.get('n'): `kvdb.get` also"),
        ("foo = 3", "foo: the global `foo` is never read"), // stipsan/ioredis-mock#1047
        ("local id = kvdb.incr('ids')", "kvdb.incr('ids'): the first result"),
        ("if kvdb.incr('n') > 5 then end", "kvdb.incr('n'): the first result"),
        ("kvdb.say(kvdb.incr('n'))", "kvdb.incr('n'): the first result"),
        ("kvdb.index('i'):list({kvdb.var.org})", "list({kvdb.var.org}): if the request lacks"),
        (
            "kvdb.index('i'):count{1, kvdb.req.json.org}",
            "count{1, kvdb.req.json.org}: if the request lacks",
        ),
    ] {
        for before in [String::new(), "print(1)\n".repeat(700)] {
            let found = findings(&format!("{before}{source}"));
            assert!(matches!(&found[..], [only] if only.starts_with(start)), "{source}: {found:?}");
        }
        assert!(findings(&format!("--!nolint\n{source}")).is_empty());
    }
}

#[test]
fn idioms_are_no_mistakes() {
    for source in [
        "local s, e, t = `a{1}` kvdb.incr('c') e, t.a.n = kvdb.incr('c')",
        "local function must(e, n) end local function num(text) end must(kvdb.incr('c')) num(kvdb.get('k'))",
        "local function add(a, b) end add(1, kvdb.get('n')) local io, load, _debug = io, load, debug and 1",
        "if (jit) then end local gc = collectgarbage if gc then gc() end local dbg = debug print(dbg and dbg.traceback)",
        "if not kvdb.var.org then return end kvdb.index('i'):list({kvdb.var.org})",
        "function twice(n: number): Missing return 2 * n end count = twice(count or 1)",
        "local t = {} function t:name() return self end for k, v in t do print(k, v) end",
        "_G.shared = 1 print(shared, jit and jit.version, _TEST) local load = loadstring or load",
        "kvdb.say(kvdb.get('k')) kvdb.json.decode(kvdb.get('k')) assert(kvdb.get('k'))",
        "print({(kvdb.get('k'))}, {v = kvdb.get('k')}, tonumber(kvdb.get('k') or 0)) if (kvdb.get('k')) then end",
        "local _, n = kvdb.incr('n') local err = kvdb.incr('n') n = select(2, kvdb.incr('n')) kvdb.incr('n')",
        "kvdb.serve({['POST /'] = function() local _, n = kvdb.incr('n') end})",
        "local i = kvdb.index('i') i:list({assert(kvdb.var.org)}) i:list('a', {cursor = kvdb.var.cursor})",
    ] {
        assert_eq!(findings(source), [""; 0], "{source}");
    }
}
