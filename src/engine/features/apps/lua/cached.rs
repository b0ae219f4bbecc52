//! Rejects reads of the parts of a request that a cached path does not receive. An access check on one of them would fail open.

use mlua::Lua;

use crate::features::apps::cache_rules;
use crate::script::host::Host;
use crate::script::luau::stack::raise;

/// Fails if the path's rule does not list a header or a cookie.
pub(crate) fn check_listed(host: &Host, lua: &Lua, kind: &str, name: &str) -> mlua::Result<()> {
    if !host.session()?.observed.is_cached() {
        return Ok(());
    }
    let rules =
        cache_rules::read(&mut host.session()?.txn).map_err(|error| host.budget.fail(error))?;
    let rules = rules.unwrap_or_default();
    let is_listed =
        cache_rules::find(&rules, &host.session()?.request.path).is_none_or(|rule| match kind {
            "cookie" => rule.has_cookie(name),
            _ => rule.has_header(name) || (name == "cookie" && !rule.cookies.is_empty()),
        });
    if is_listed { Ok(()) } else { Err(raise(lua, &cache_rules::unlisted(kind, name))) }
}

/// Rejects a read of the client's address.
pub(crate) fn check_address(host: &Host, lua: &Lua) -> mlua::Result<()> {
    if !host.session()?.observed.is_cached() {
        return Ok(());
    }
    Err(raise(
        lua,
        "`remote_addr` is always nil on a cached path: take the path out of [cache] in app.toml, or read the address only on other paths",
    ))
}
