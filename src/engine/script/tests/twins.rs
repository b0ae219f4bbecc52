//! Each mistake beside its harmless twin: the mistake commits nothing, and the twin keeps its result.

use super::strict::indexed;
use super::*;
use crate::api::ErrorCode;
use crate::script::AppRequest;

/// A mistake, its status, a part of its message, and a twin that asserts its own result.
type Pair = (&'static str, u16, &'static str, &'static str);

/// The twins of these handle a rejection, which triggers and private scripts do not allow.
const IGNORED_ERRORS: &[Pair] = &[
    (
        "local err for _, key in {'text', 'n'} do err = kvdb.incr(key) end if err then error(err) end",
        400,
        "`kvdb.incr`",
        "local err for _, key in {'text', 'n'} do err = kvdb.incr(key) if err then break end end assert(err)",
    ),
    (
        "local function add(key) return kvdb.incr(key) end local err, at = nil, 0 while at < 2 do at += 1 err = add(at == 1 and 'text' or 'n') end assert(not err)",
        400,
        "`kvdb.incr`",
        "local err for _, key in {'text', 'n'} do err = err or kvdb.incr(key) end assert(err)",
    ),
    (
        "for _ = 1, 2 do local err for _, key in {'text', 'n'} do err = kvdb.incr(key) end assert(not err) end",
        400,
        "`kvdb.incr`",
        "for at = 1, 2 do local err = kvdb.incr('text') for _ = 1, 2 do at += 1 end if at > 9 and err then error() end end",
    ),
    (
        "_, n = kvdb.incr('text') kvdb.print(n)",
        400,
        "`kvdb.incr`",
        "_, n = kvdb.incr('text') if n then error() end",
    ),
    (
        "err = kvdb.incr('text')",
        400,
        "`kvdb.incr`",
        "local function add() err = kvdb.incr('text') end add() assert(err)",
    ),
    (
        "kvdb.print(select(2, kvdb.incr('text')))",
        400,
        "`kvdb.incr`",
        "assert(select(2, kvdb.incr('text')) == nil)",
    ),
    ("kvdb.print(select(2, kvdb.get('')))", 400, "`kvdb.get`", "assert(select(3, kvdb.get('')))"),
    (
        "local function read() return kvdb.get('') end kvdb.print(read())",
        400,
        "`kvdb.get`",
        "local function read() local v, _, err = kvdb.get('') return err, v end assert(read())",
    ),
    (
        "local ok, err = pcall(kvdb.incr, 'text') if not ok then error(err) end",
        400,
        "`kvdb.incr`",
        "local ok, err = pcall(kvdb.incr, 'text') if not ok then error() elseif not err then error() end",
    ),
    (
        "kvdb.scope.prefix = kvdb.key('cart', kvdb.var.ann) kvdb.set('cart:anna:2', 1)",
        403,
        "`kvdb.set`",
        "kvdb.scope.prefix = kvdb.key('cart', kvdb.var.ann) kvdb.set('cart:ann:2', 1)",
    ),
    (
        "kvdb.incr('text', 5)",
        400,
        "`kvdb.incr`",
        "local err = kvdb.incr('text', 5) if not err then error() end",
    ),
    (
        "local err = kvdb.incr('text')",
        400,
        "`kvdb.incr`",
        "local _, sum = kvdb.incr('text') if sum then error() end",
    ),
    (
        "local _, sum = kvdb.incr('text') kvdb.print(sum)",
        400,
        "`kvdb.incr`",
        "local _, sum = kvdb.incr('text') assert((sum or 7) == 7)",
    ),
    (
        "local _, n = kvdb.incr('text') assert(n ~= 5)",
        400,
        "`kvdb.incr`",
        "local _, n = kvdb.incr('text') assert(n == nil)",
    ),
    (
        "local err = kvdb.set('', 1) err = kvdb.set('a', 1) assert(not err)",
        400,
        "`kvdb.set`",
        "local err err = kvdb.set('', 1) kvdb.set('a', 1) assert(err)",
    ),
    (
        "local ok, err = kvdb.set('', 1) assert(not err)",
        400,
        "`kvdb.set`",
        "local function check(err) assert(err) end check(kvdb.set('', 1))",
    ),
    (
        "local function save() return kvdb.set('', 1) end save()",
        400,
        "`kvdb.set`",
        "local function save() return kvdb.set('', 1) end assert(save())",
    ),
    (
        "local function add() local err, n = kvdb.incr('text') return n, err end local n = add() kvdb.print(n)",
        400,
        "`kvdb.incr`",
        "local function add() local err, n = kvdb.incr('text') return n, err end local _, err = add() assert(err)",
    ),
    (
        "return kvdb.incr('text')",
        400,
        "`kvdb.incr`",
        "local results = {kvdb.incr('text')} assert(results[1])",
    ),
    (
        "assert((pcall(kvdb.incr, 'text')), 'caught')",
        500,
        "caught",
        "local ok, err = pcall(kvdb.incr, 'text') assert(ok and err)",
    ),
    (
        "local set = kvdb.set for _ = 1, 3 do set('', 1) end",
        400,
        "`kvdb.set`",
        "local err for _ = 1, 3 do if err then break end err = kvdb.set('', 1) end assert(err)",
    ),
    (
        "local a = kvdb.set('a', 1) kvdb.delete('') assert(not a)",
        400,
        "`kvdb.delete`",
        "local err local function check() assert(err) end err = kvdb.delete('') check()",
    ),
    (
        "kvdb.set('k', 1, {if_version = 999})",
        412,
        "`kvdb.set`",
        "kvdb.set('k', 1, {if_absent = true}) assert(kvdb.get('k') == '100')",
    ),
    (
        "kvdb.delete('k', {if_version = 999})",
        412,
        "`kvdb.delete`",
        "kvdb.scope.prefix = 'a' kvdb.set('k', 1)",
    ),
    (
        "kvdb.set('x:new', '{\"e\":1}')",
        409,
        "`i`",
        "assert(kvdb.duplicate(kvdb.set('x:new', '{\"e\":1}')) == 'i')",
    ),
    (
        "kvdb.scope.permissions = {'write'} local v = kvdb.get('k') kvdb.set('k', (tonumber(v) or 0) + 1)",
        403,
        "`kvdb.get`",
        "kvdb.scope.permissions = {'write'} local _, _, err = kvdb.get('k') assert(err)",
    ),
    (
        "kvdb.print(kvdb.get(''))",
        400,
        "`kvdb.get`",
        "local function read() return kvdb.get('') end local _, _, err = read() assert(err)",
    ),
    (
        "kvdb.scope.permissions = {'write'} for _ in kvdb.list('') do end",
        403,
        "`kvdb.list`",
        "kvdb.scope.permissions = {'write'} assert(#(kvdb.list('') or {}) == 0)",
    ),
    (
        "local token = kvdb.access_token({ttl = 0}) kvdb.print(token)",
        400,
        "`kvdb.access_token`",
        "assert(not kvdb.access_token({ttl = 0}))",
    ),
    (
        "local text = kvdb.json.encode({{}, {price = 0/0}}) kvdb.print(text)",
        500,
        "at `[2].price`",
        "assert(not kvdb.json.encode(0/0) and (kvdb.json.decode('x') or {}))",
    ),
];

const OTHERS: &[Pair] = &[
    (
        "kvdb.json.set('o', {cents = amout})",
        500,
        "`amout` is not defined",
        "if DEBUG then error() end assert((LIMIT or 10) == 10 and MODE == nil)",
    ),
    (
        "assert(kvdb.var.five ~= admn)",
        500,
        "`admn` is not defined",
        "total = (total or 0) + 1 assert(not (jit or setfenv or _TEST or _G.optional))",
    ),
    ("return nil, 'no funds'", 500, "`kvdb.abort", "return true"),
    ("return false, 'no funds'", 500, "`kvdb.abort", "return kvdb.incr('k')"),
    ("return {err = 'no funds'}", 500, "`kvdb.abort", "return {0, 4}"),
    (
        "for _, key in kvdb.list(kvdb.var.prefix) do kvdb.delete(key) end",
        500,
        "prefix of `kvdb.list` is nil",
        "assert(#kvdb.list() > 100 and #kvdb.list('', nil) > 100)",
    ),
    (
        "kvdb.incr('k', tonumber('abc'))",
        500,
        "would add 1",
        "assert(select(2, kvdb.incr('k')) == 101)",
    ),
    (
        "kvdb.json.set('cart', {['17'] = 1, [17] = 1})",
        500,
        "number key 17",
        "assert(kvdb.json.encode({[404] = 1}) == '{\"404\":1}')",
    ),
    ("kvdb.incr('k', 1, {TTL = 5})", 500, "`TTL` is no option", "kvdb.incr('n', kvdb.get('k'))"),
    (
        "kvdb.delete('k', 'other')",
        500,
        "options are a table",
        "assert(kvdb.get(('a'):gsub('a', 'k')) == '100')",
    ),
    ("kvdb.get('k', 0)", 500, "ignores its last argument", "kvdb.delete(kvdb.get('k'))"),
    ("kvdb.get(0/0)", 500, "not a finite number", "assert(kvdb.get(1.5) == nil)"),
    (
        "kvdb.sha256('a', 'b')",
        500,
        "too many arguments",
        "local hash = kvdb.sha256\nhash(assert('a', 'missing'))",
    ),
    (
        "kvdb.hmac('a', 'b', 'md5')",
        500,
        "sha512",
        "assert(kvdb.hmac('key', ('a'):gsub('a', 'b')) == kvdb.hmac('key', 'b'))",
    ),
    (
        "table.insert({}, kvdb.get('one'))",
        500,
        "`table.insert`",
        "table.insert({}, 1, {version = 1})",
    ),
    (
        "kvdb.print(#index:list({}))",
        500,
        "default limit of 100 ",
        "assert(index:list({}).cursor and #index:list({}, {limit = 100}) == 100)",
    ),
    (
        "local page = index:list({}) kvdb.print(page[1] and #page)",
        500,
        "default limit of 100 ",
        "assert(index:list({}, {start = false})[1].e == 1)",
    ),
    (
        "kvdb.print(kvdb.list('x:', {limit = 10}).cursor)",
        500,
        "has no `cursor`",
        "assert(kvdb.list('x:').cursor == nil)",
    ),
    (
        "index:count(kvdb.var.five)",
        400,
        "another type",
        "assert(not index:get(500) and index:count('kim') == 0)",
    ),
    (
        "index:list({}, {start = '5'})",
        400,
        "another type",
        "assert(#index:list({}, {start = false, stop = 5}) == 4)",
    ),
    (
        "index:count(kvdb.req.json.list)",
        400,
        "matches all records",
        "assert(index:count({}) == 102)",
    ),
    (
        "kvdb.list(kvdb.key('cart', kvdb.var.ann))",
        500,
        "`anna`",
        "assert(#kvdb.list((kvdb.key('cart', kvdb.var.ann))) == 3)",
    ),
    (
        "local function cart(name) return kvdb.key('cart', name) end\nkvdb.list(cart(kvdb.var.ann))",
        500,
        "as a prefix",
        "local function cart(name) return kvdb.key('cart', name) end\nassert(#kvdb.list(cart(kvdb.var.ann) .. ':') == 1)",
    ),
    (
        "kvdb.incr('n', 1, 60)",
        500,
        "kvdb.incr",
        "kvdb.incr('n', ('1,000'):gsub(',', '')) assert(os.date('%Y', math.modf(0.5)) == '1970' and not (DEBUG == true))",
    ),
    (
        "local key = kvdb.key('cart', kvdb.var.ann)\nkvdb.json.list(key)",
        500,
        "`anna`",
        "assert(#kvdb.list(kvdb.key('cart', kvdb.var.ann .. 'a')) == 1)",
    ),
    (
        "kvdb.scope.prefix = kvdb.key('cart', kvdb.var.ann) kvdb.get('cart:anna:1')",
        403,
        "`kvdb.get`",
        "kvdb.scope.prefix = kvdb.key('cart', kvdb.var.ann) assert(kvdb.get('cart:ann') and kvdb.get(kvdb.scope.prefix .. ':1'))",
    ),
    (
        "kvdb.set('n', tonumber('9007199254740993'))",
        500,
        "lost digits",
        "kvdb.set('n', 6.02e23) kvdb.set('n', 2^53 - 1)",
    ),
    (
        "kvdb.json.set('n', {123456789 * 987654321})",
        500,
        "lost digits",
        "kvdb.json.set('n', kvdb.json.decode('[1.5e18, 9007199254740992]'))",
    ),
    (
        "kvdb.compare(5e15 + (5e15 + 1), kvdb.int64('10000000000000000'))",
        500,
        "lost digits",
        "assert(kvdb.compare(kvdb.int64('10000000000000000'), math.huge) == -1)",
    ),
    (
        "kvdb.print(kvdb.int64('10000000000000000') + 123456789 * 987654321)",
        500,
        "lost digits",
        "assert(kvdb.int64('2000000000000000007') % 1e18 == 7)",
    ),
    (
        "string.format('%d', 123456789 * 987654321)",
        500,
        "lost digits",
        "assert(string.format('%.0f %d', 2^60, '9007199254740993') == '1152921504606846976 9007199254740993')",
    ),
    (
        "kvdb.int64(2^60)",
        500,
        "lost digits",
        "assert(kvdb.int64('-7') == -7 and kvdb.int64('9007199254740993') == kvdb.json.decode('9007199254740993'))",
    ),
    (
        "kvdb.muldiv(10, 0.5, 1)",
        500,
        "whole number",
        "assert(kvdb.muldiv(28007823336, 2678400000, 2678400000) == 28007823336)",
    ),
    (
        "kvdb.muldiv(2^52, 2^52, 1)",
        500,
        "does not fit",
        "assert(select(2, kvdb.muldiv(82148820, 1221865051, 1e9)) == 138889820)",
    ),
    (
        "kvdb.muldiv(1, 1, 0)",
        500,
        "division by zero",
        "local q, r = kvdb.muldiv(-7, 3, 4) assert(q == -6 and r == 3)",
    ),
    ("string.pack('>i4', 1.9)", 500, "`string.pack`", "string.pack('dz', 1.9, '1.9')"),
    (
        "string.unpack('>I8', ('\\255'):rep(8))",
        500,
        "from 2^63",
        "assert(string.unpack('>i8', ('\\255'):rep(8)) == -1)",
    ),
    (
        "os.date('%F', kvdb.now())",
        500,
        "milliseconds",
        "assert(os.date('%F', kvdb.now() // 1000) == '2026-11-22')",
    ),
    (
        "os.time({year = 2027, month = 2, day = 1, minute = 30})",
        500,
        "write 'min'",
        "assert(os.time({year = 1970, month = 1, day = 1, note = 'x'}) == 43200)",
    ),
];

/// Code that looks like a mistake, and gives the result that its author expects.
const RIGHT: &[&str] = &[
    "local page = kvdb.json.list('x:1') local before = page.keys table.sort(page, function(a, b) return a.e > b.e end)
     assert(before[1] == 'x:1' and page[1].e == 101) for i, record in page do assert(page.keys[i] == 'x:' .. record.e) end",
    "local page = index:list({}, {start = 1, limit = 3}) table.sort(page, function(a, b) return a.e > b.e end) assert(page.keys[1] == 'x:3')",
    "assert(kvdb.req.headers['X-Key'] == 'k' and kvdb.req.headers['X-Other'] == nil)",
    "math.randomseed(os.time()) local first = math.random() math.randomseed(os.time()) assert(math.random() ~= first)",
    "math.randomseed(7) local first = math.random() math.randomseed(7) assert(math.random() == first)",
    "kvdb.say('a') kvdb.header['content-type'] = 'text/html' kvdb.exit(201)",
];

const KINDS: [&str; 5] = ["call", "module", "dry run", "job", "trigger"];

fn bucket() -> World {
    let mut world = indexed().with("one", "1").with("text", "a").var("five", "5").var("ann", "ann");
    world.request.headers = [("x-key".into(), "k".into())].into();
    world.with("cart:ann", "1").with("cart:ann:1", "1").with("cart:anna:1", "1")
}

/// Runs code after a write.
fn run_as(mut world: World, kind: &str, code: &str) -> (World, Outcome) {
    let source = format!("local index = kvdb.index('i') kvdb.set('before', 1)\n{code}");
    (world.kind, world.is_private) = match kind {
        "dry run" => (CallKind::DryRun(None), false),
        "job" => (CallKind::Job(Arc::default()), true),
        "trigger" => (CallKind::Trigger(Arc::default()), true),
        _ => (CallKind::Request, false),
    };
    let mut world = world.script("m", &format!("return function() {source}\nend"));
    let outcome = world.run(if kind == "module" { "return require('m')()" } else { &source });
    (world, outcome)
}

#[test]
fn no_mistake_commits() {
    let (mut world, mut outcome);
    world = bucket();
    for (kind, (code, status, text, _)) in KINDS
        .iter()
        .flat_map(|kind| IGNORED_ERRORS.iter().chain(OTHERS).map(move |pair| (kind, pair)))
    {
        (world, outcome) = run_as(world, kind, code);
        let error = outcome.result.expect_err(&format!("{kind}: {code}"));
        assert!(
            error.to_string().contains(text) && outcome.rows.is_empty(),
            "{kind}: {code}: {error}"
        );
        assert_eq!(ErrorCode::of(&error).status(), *status, "{kind}: {code}");
    }
}

#[test]
fn no_twin_changes_its_result_with_or_without_the_layout() {
    let (mut world, mut outcome);
    for has_layout in [true, false] {
        world = bucket();
        if !has_layout {
            world.vm.forget_layout();
        }
        for (number, kind) in KINDS.iter().enumerate() {
            let handlers = IGNORED_ERRORS.iter().filter(|_| number < 3);
            for code in handlers.chain(OTHERS).map(|pair| &pair.3).chain(RIGHT) {
                (world, outcome) = run_as(world, kind, code);
                assert!(
                    outcome.result.is_ok() && !outcome.rows.is_empty() && outcome.log.is_empty(),
                    "{kind}: {code}: {outcome:?}"
                );
            }
        }
    }
}

#[test]
fn a_listing_may_have_an_optional_prefix_and_a_library_its_own_idioms() {
    let mut world = bucket().script("vendor/old", "return {a = missing}");
    assert_eq!(
        world.prints("kvdb.print(#kvdb.list(kvdb.var.prefix), require('vendor/old').a)"),
        "108nil"
    );
}

#[test]
fn a_token_for_a_key_stops_at_its_colon() {
    let patch = PolicyPatch { signing_key: Some("g".to_owned()), ..PolicyPatch::default() };
    let uuid = "123e4567-e89b-12d3-a456-426614174000";
    for (last, end) in [("ann", "ann:"), (uuid, uuid)] {
        let mut world = world().policy(patch.clone()).var("user", last);
        let outcome = world
            .run("kvdb.print(kvdb.access_token({\nprefix = kvdb.key('cart', kvdb.var.user)}))");
        world.commit(&outcome);
        let token =
            crate::policy::Credential::new(String::from_utf8_lossy(&outcome.result.unwrap().body));
        assert_eq!(
            crate::access::authority::grant(&mut world.transaction(), &token).unwrap().prefix,
            format!("cart:{end}")
        );
    }
}

#[test]
fn the_mistakes_of_an_apps_author_are_failures_of_the_script() {
    let mut world = bucket();
    world.request = HttpRequest {
        method: "POST".into(),
        path: "/".into(),
        app: Some(AppRequest::default()),
        ..HttpRequest::default()
    };
    for (handler, text) in [
        ("return nil, 'no funds'", "second value"),
        ("return {}, 404", "second value"),
        ("kvdb.index('i'):get({1, 2})", "a value for each"),
        ("kvdb.index('i'):list({1, 2})", "more values"),
        ("kvdb.index('i'):count('a', {partial = true})", "`partial` needs"),
    ] {
        let message =
            world.fails(&format!("kvdb.serve({{['POST /'] = function() {handler} end}})"));
        assert!(message.contains(text), "{handler}: {message}");
    }
    assert_eq!(
        world.prints("kvdb.serve({['POST /'] = function() return kvdb.index('i'):get(5) end})"),
        r#"{"e":5}"#
    );
}

#[test]
fn large_integers_are_packed_exactly() {
    let mut world = world();
    for digits in ["702740689846272002", "-9223372036854775808", "9223372036854775807"] {
        let packed = format!("kvdb.print(kvdb.hex.encode(string.pack('>i8', '{digits}')))");
        assert_eq!(world.prints(&packed), format!("{:016x}", digits.parse::<i64>().unwrap()));
        for format in [">Bi8z", "<B l z", "!8BxXi4i8z", "<B>i16z"] {
            let source = format!("local a, n, b, after = string.unpack('{format}', string.pack('{format}', 1, kvdb.json.decode('{digits}'), 'x'))
                assert(after == #string.pack('{format}', 1, 2, 'x') + 1) kvdb.print(a, ' ', n, ' ', b)");
            assert_eq!(world.prints(&source), format!("1 {digits} x"), "{format}");
        }
    }
    assert_eq!(
        world.prints("kvdb.print(kvdb.hex.encode(string.pack('<I8', '18446744073709551557')))"),
        "c5ffffffffffffff"
    );
}

#[test]
fn long_digits_are_formatted_exactly() {
    let mut world = world();
    let source = "local id = '702740689846272002' kvdb.print(string.format('%s %d %019d %x %.0f', id, id, id, id, id))";
    let shown = |id: i64| format!("702740689846272002 {id} {id:019} {id:x} {id}");
    assert_eq!(world.prints(source), shown(702_740_689_846_272_002));
}
