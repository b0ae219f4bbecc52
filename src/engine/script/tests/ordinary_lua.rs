//! The features that libraries for other Lua runtimes expect, and the messages about those that are missing.

use super::*;

#[test]
fn modules_are_found_as_elsewhere() {
    let mut world = world()
        .strict()
        .script(
            "pkg/init",
            "local name = ... return {name = name, part = require(name .. '.part')}",
        )
        .script("pkg/part/init", "return ...")
        .script("both", "return 'file'")
        .script("both/init", "return 'folder'")
        .script("os", "return 'own'");
    for check in [
        "require('pkg').name == 'pkg' and require('pkg').part == 'pkg.part'",
        "require('pkg') == require('pkg.init') and require('./pkg') == require('pkg')",
        // Each spelling gives the same instance: luau-lang/playground#37.
        "require('pkg') == require('pkg/init')",
        "require('both') == 'file' and require('os') == 'own'",
        "require('string') == string and require('bit32') == bit32 and table.isfrozen(require('table'))",
        "math.type(1) == 'integer' and math.type(1.5) == 'float' and math.type('1') == nil",
        "math.type(1/0) == 'float' and math.type(kvdb.json.decode('9007199254740993')) == 'integer'",
        "math.tointeger(3.0) == 3 and math.tointeger(3.5) == nil and math.tointeger({}) == nil",
        "math.ult(1, -1) and not math.ult(-1, 1) and math.ult(-2, -1) and math.mininteger < math.maxinteger",
    ] {
        assert_eq!(world.prints(&format!("kvdb.print({check})")), "true", "{check}");
    }
}

#[test]
fn a_message_names_the_cause_and_the_replacement() {
    for (source, text) in [
        ("for i = 1, 2 do goto continue end", "has no `goto`"),
        ("::again::", "has no `goto`"),
        ("local a = 1 << 2", "`bit32"),
        ("local a = 1 >> 2", "`bit32"),
        ("local a = 1 & 2", "`bit32"),
        ("local a = 1 | 2", "`bit32"),
        ("local a = ~1", "`bit32"),
        ("local a <const> = 1", "no attributes"),
        ("function table.extend() end", "`table` is frozen"),
        ("string.trim = print", "`string` is frozen"),
        ("kvdb.scope = {prefix = 'a'}", "assign `kvdb.scope.prefix`"),
        ("struct.pack('i', 1)", "use `string.pack`"),
        ("load('return 1')", "cannot compile code"),
        ("print(package.config:sub(1, 1))", "no search paths"),
        ("io.write('a')", "no files"),
        ("local f = (loadstring or load)('return 1')()", "cannot compile code"),
        ("local compat = {load = load} compat.load('')", "cannot compile code"),
        ("print(_G.package.config)", "no search paths"),
        ("tonumber(tostring({}):match(':(.*)'), 16)", "no address"),
        ("require('debug')", "cannot inspect"),
        ("require('socket.http')", "`kvdb.fetch`"),
    ] {
        let message = match crate::script::luau::compile::check(
            &ScriptName::parse("test").unwrap(),
            source,
        ) {
            Ok(()) => world().strict().fails(source),
            Err(error) => error.to_string(),
        };
        assert!(message.contains(text), "{source}: {message}");
    }
}

#[test]
fn a_ttl_may_have_a_fraction_and_change_alone() {
    let mut world = world().strict();
    for (code, millis) in [
        ("kvdb.set('k', 1, {ttl = 0.683})", "683"),
        ("kvdb.json.set('k', 1, {ttl = '1.5'})", "1500"),
        ("kvdb.set('k', 1, {ttl = 0.0001})", "1"),
        ("kvdb.incr('k', 0, {initial_ttl = 0.25}) kvdb.incr('k', 1, {initial_ttl = 0.5})", "250"),
        ("assert(not kvdb.expire('k', 1)) kvdb.set('k', 1) assert(kvdb.expire('k', 0.1))", "100"),
        ("kvdb.set('k', 1, {ttl = 5}) kvdb.expire('k', 0)", "nil"),
    ] {
        let source = format!(
            "{code} local value, info = kvdb.get('k') kvdb.print(value, ' ', info.expires_at and info.expires_at - kvdb.now())"
        );
        assert_eq!(world.prints(&source), format!("1 {millis}"), "{code}");
    }
}

#[test]
fn a_change_of_expiry_revives_nothing_and_rejects_nonsense() {
    let mut world = world().strict();
    let written = world.run("kvdb.set('short', 1, {ttl = 0.3}) kvdb.set('long', 1, {ttl = 0.6})");
    world.commit(&written);
    world.now += 300;
    for check in [
        "not kvdb.expire('short', 0) and not kvdb.get('short')", // redis/redis#4048
        "select(2, kvdb.get('long')).ttl == 1",                  // redis/redis#4533
        "not pcall(kvdb.expire, 'long', 1e15)",                  // redis/redis#8287
        "not pcall(kvdb.expire, 'long', -1)",                    // redis/RedisDesktopManager#4756
        "not kvdb.delete('long') and not kvdb.expire('long', 0)", // Qihoo360/nemo#10
    ] {
        assert_eq!(world.prints(&format!("kvdb.print({check})")), "true", "{check}");
    }
}
