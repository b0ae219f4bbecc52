//! The findings of `kvdb check` and of an upload that need no running script.

use crate::script::tools::hazards::{check_source, source_errors};
use crate::script::tools::mistakes::likely_mistakes;

fn findings(source: &str) -> Vec<String> {
    likely_mistakes(source, &[])
        .into_iter()
        .chain(source_errors(source))
        .map(|found| format!("{}: {}", source.get(found.span).unwrap(), found.message))
        .collect()
}

/// Each source with the beginning of its only finding.
const MISTAKES: &[(&str, &str)] = &[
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
    ("if kvdb.var.a then return nil, 'missing' end", "return: a script's results"),
    (
        "local function f() return nil, 'no' end return false, `no {f()}`",
        "return: a script's results",
    ),
    (
        "local n = if kvdb.var.a then 1 else 2 do return {err = 'no ' .. n} end",
        "return: a script's results",
    ),
    ("local err = kvdb.set('k', 1) if err then return nil, err end", "return: a script's results"),
    ("redis.call('get', 'k')", "redis: `redis` is not defined: use `kvdb`"),
    ("table.insert({}, kvdb.get('n'))", "kvdb.get('n'): `kvdb.get` also"),
    ("print(tonumber(kvdb.get('n')))", "kvdb.get('n'): `kvdb.get` also"),
    ("local o = kvdb.var.org kvdb.index('i'):list({o})", "o: if the request lacks"),
    (
        "local tasks = {} kvdb.respond(200, {items = task})",
        "task: `task` is not defined: did you mean `tasks`?",
    ),
    ("local args = {} print({a = arg})", "arg: `arg` is not defined"),
    ("if kvdb.incr('n') > 5 then end", "kvdb.incr('n'): the first result"),
    ("kvdb.index('i'):list({kvdb.var.org})", "kvdb.var.org: if the request lacks"),
    ("kvdb.index('i'):count{1, kvdb.req.json.org}", "kvdb.req.json.org: if the request lacks"),
    (
        "kvdb.access_token({prefix = kvdb.var.folder, permissions = {'read'}})",
        "kvdb.var.folder: if the",
    ),
    ("kvdb.access_token{prefix = kvdb.var.folder}", "kvdb.var.folder: if the"),
    ("kvdb.set('p', 'x', {if_version = tonumber(kvdb.var.v)})", "tonumber(kvdb.var.v): if the"),
    ("local function of(a, team) return a:list({team}) end of(1, kvdb.var.team)", "team: if the"),
    ("kvdb.set(`cart-{kvdb.var.user}`, 1)", "kvdb.var.user: if the"),
    ("local key = `cart:{kvdb.var.user}`", "kvdb.var.user: if the"),
    (
        "kvdb.index('i'):list({assert(kvdb.var.t, 'no')})",
        "assert(kvdb.var.t, 'no'): this call has a second",
    ),
    ("kvdb.key('p', assert(kvdb.var.u, 'no'))", "assert(kvdb.var.u, 'no'): this call has a second"),
    ("kvdb.key('t', ('a b'):gsub(' ', '-'))", "gsub(' ', '-'): this call has a second"),
    ("local ok = kvdb.set('k', 1)", "kvdb.set('k', 1): the first result of a write"),
    ("local u = kvdb.get('u') or kvdb.abort(404) print(u.a)", "kvdb.get('u'): `kvdb.get` returns"),
    ("local u = assert(kvdb.get('u'), 'no') print(u.a)", "kvdb.get('u'): `kvdb.get` returns"),
    ("local u, _, err = kvdb.get('u') print(u['a'])", "kvdb.get('u'): `kvdb.get` returns"),
    ("print(kvdb.get('u').banned)", "kvdb.get('u'): `kvdb.get` returns"),
    ("local u = kvdb.get('u') if u.banned then end", "kvdb.get('u'): `kvdb.get` returns a string"),
    ("local n = kvdb.incr('n') if n == 1 then end", "kvdb.incr('n'): the first result"),
    ("local ok, err = kvdb.set('k', 1)", "kvdb.set('k', 1): the first result of a write"),
    ("assert(kvdb.incr('n'))", "kvdb.incr('n'): the first result of a write"),
    ("assert(kvdb.set('k', 1), 'no')", "kvdb.set('k', 1): the first result of a write"),
    ("print(9007199254740993)", "9007199254740993: a plain number"),
    ("print(-0x7FFF_FFFF_FFFF_FFFF)", "0x7FFF_FFFF_FFFF_FFFF: a plain number"),
    ("kvdb.incr('n', nil, {ttl = 5})", "kvdb.incr('n', nil, {ttl = 5}): the amount"),
    ("os.date('%F', kvdb.now())", "kvdb.now(): `os.date`"),
    ("kvdb.hmac('k', 'v', 'md5')", "kvdb.hmac('k', 'v', 'md5'): the hash"),
];

#[test]
fn each_mistake_is_found_once_at_its_place() {
    for (source, start) in MISTAKES {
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
        "kvdb.say(`id:{kvdb.var.id}`) local function find(k) for c in kvdb.changes() do if c.key == k then return c end end end",
        "local id = kvdb.var.id if not id:match('^%d+$') then return end kvdb.get(`u:{id}`)",
        "local a, b = kvdb.var.a assert(tonumber(a)) assert(a and kvdb.var.b, 'no') kvdb.get(`u:{a}:{kvdb.var.b}`)",
        "local function need(v) if not v then kvdb.abort(400) end end need(kvdb.var.id) kvdb.get(`u:{kvdb.var.id}`)",
        "local res = kvdb.incr('n') kvdb.set('k', 1, {ttl = kvdb.var.ttl}) if DEBUG then print(LIMIT or 10) end",
        "print(9007199254740992, 1e18, 6.02e23, 0.12345678901234567890, 12345678901234567890.5, '9007199254740993')",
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
        "local input = kvdb.input({t = 'integer'}) kvdb.set(`a:{input.t}`, 1, {ttl = input.t})",
        "kvdb.json.set('k', {ttl = kvdb.var.t}, {ttl = kvdb.var.u or 5}) kvdb.say(`hi {kvdb.var.n}`) kvdb.incr(`ip:{kvdb.var.remote_addr}`)",
        "kvdb.key('a', (('b'):gsub('b', 'c'))) kvdb.key(('b'):gsub('b', 'c'), 1) kvdb.key('a' .. ('b'):gsub('b', 'c'))",
        "local err = kvdb.set('k', 1) assert(not kvdb.set('k', 1, {if_absent = true})) local v, info, e = kvdb.get('k')",
        "local u = kvdb.get('u') u = kvdb.json.decode(u) print(u.name) local s = kvdb.get('s') print(s:upper(), u.s.x)",
        "local ok = kvdb.set('k', 1) == nil assert(kvdb.set('k', 1) == nil) print({a = 1, ok = kvdb.set('k', 1)})",
        "local o = {ttl = 1} local c = {if_absent = true} local err = kvdb.set('k', 1, o) local r = kvdb.json.get('r') print(r.a)",
        "local u = kvdb.get('u') or {} print(u.a) local s = assert(kvdb.get('s')) print(s:len(), s .. 'x')",
        "local i = kvdb.index('i') i:list({assert(kvdb.var.org)}) i:list('a', {cursor = kvdb.var.cursor})",
    ] {
        assert_eq!(findings(source), [""; 0], "{source}");
    }
}

#[test]
fn an_upload_rejects_each_form_of_an_unchecked_filter() {
    for source in [
        "i:list({kvdb.var.org})",
        "i:list({kvdb.var['org']}, {limit = 1})",
        "i:list({kvdb.req.headers['x-org']})",
        "i:count{1, tonumber(kvdb.req.json.org),}",
        "i:rank('k', {kvdb.req.cookies.org})",
        "local o = kvdb.var.org i:list({o})",
        "kvdb.input({n = 'integer'}) i:list({kvdb.var.org})",
        "i:get({kvdb.var.org})",
        "i:list({tostring(kvdb.var.org)})",
        "local o = tonumber(kvdb.var.org) i:list({o})",
        "local function of(team) return i:list({team}) end of(kvdb.var.team)",
    ] {
        let source = format!("local i = kvdb.index('i') {source}");
        assert!(
            check_source("s", &source).is_err() && check_source("vendor/s", &source).is_ok(),
            "{source}"
        );
        assert!(
            check_source(
                "s",
                &format!(
                    "kvdb.input({{org = 'string', team = 'string', ['x-org'] = 'string'}}) {source}"
                )
            )
            .is_ok()
                || !source.contains("var.org"),
            "{source}"
        );
    }
}

#[test]
fn a_key_without_its_final_colon_warns_in_each_place_that_takes_a_prefix() {
    for place in [
        "kvdb.list(X)",
        "kvdb.list(X, {limit = 1})",
        "kvdb.json.list(X)",
        "kvdb.watch(X)",
        "kvdb.scope.prefix = X",
        "kvdb.access_token({prefix = X, ttl = 1})",
        "kvdb.access_token{ttl = 1, prefix = X}",
    ] {
        for (value, warnings) in [
            ("kvdb.key('cart', user)", 1),
            ("kvdb.key('cart')", 1),
            ("kvdb.key('cart', user, '')", 0),
            ("kvdb.key('cart', 7)", 0),
            ("kvdb.key(table.unpack({user}))", 0),
            ("kvdb.key('cart', user) .. ':'", 0),
            ("(kvdb.key('cart', user))", 0),
        ] {
            let direct = place.replace('X', value);
            let by_variable = format!("local prefix = {value} {}", place.replace('X', "prefix"));
            for source in [direct, by_variable] {
                let source = format!("local user = kvdb.uuid() {source}");
                assert_eq!(likely_mistakes(&source, &[]).len(), warnings, "{source}");
                assert!(source_errors(&source).is_empty(), "{source}");
            }
        }
    }
    for source in [
        "local key = kvdb.key('a', 'b') kvdb.get(key) kvdb.list(key .. ':')",
        "local key = kvdb.key('a', 'b') key = key .. ':' kvdb.list(key)",
        "local key = kvdb.key('a', 'b') key ..= ':' kvdb.list(key)",
        "local id = kvdb.input({id = 'integer'}).id kvdb.list(kvdb.key('order', id))",
        "local input = kvdb.input({id = {'integer', min = 1}}) kvdb.list(kvdb.key('order', input.id))",
        "local id = tonumber('7') kvdb.list(kvdb.key('order', id))",
        "for day = 1, 7 do kvdb.list(kvdb.key('log', day)) end",
        "local END = '' kvdb.list(kvdb.key('a', 'b', END))",
        "kvdb.list('a:', {start = kvdb.key('a', 'b')})",
        "kvdb.respond(200, {prefix = kvdb.key('a', 'b')})",
    ] {
        assert_eq!(findings(source), [""; 0], "{source}");
    }
}

#[test]
fn a_function_may_return_an_error() {
    for source in [
        "local function f(a) if a then return nil, 'no' end return {err = 'no'} end print(f())",
        "local function f(a) local b = if a then 1 else 2 repeat b += 1 until b > 2 return false, 'no' end print(f())",
        "return {parse = function() return nil, 'no' end}",
        "return {err = function() end}",
        "return nil, 404",
        "return {err = 'error', warn = 'warning'}",
        "local message = {id = 1} return false, message.id",
    ] {
        assert_eq!(findings(source), [""; 0], "{source}");
    }
}

#[test]
fn blocks_are_followed_past_each_kind_of_if() {
    for code in [
        "local a: string? if a then end",
        "type List<T> = {T} local a: List<List<number>> if a then end",
        "local a = [[text]] if a then end",
        "local a = `text` if a then end",
        "local function g(...) local a = ... if a then end end",
        "print(`{if kvdb.now() then 1 else 2} and {if kvdb.now() then 3 else 4}`)",
        "print(1 > if kvdb.now() then 1 elseif print then 2 else if print then 3 else 4)",
    ] {
        let count = |source: String| findings(&source).len();
        assert_eq!(count(format!("local function f() {code} return nil, 'no' end")), 0, "{code}");
        assert_eq!(count(format!("local function f() {code} end return nil, 'no'")), 1, "{code}");
        assert_eq!(count(format!("for c in kvdb.changes() do {code} return end")), 1, "{code}");
        assert_eq!(count(format!("for c in kvdb.changes() do {code} end return")), 0, "{code}");
    }
}
