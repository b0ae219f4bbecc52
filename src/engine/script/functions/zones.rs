//! Time zones for `os.date` and `os.time`.

use mlua::Lua;

use crate::script::host::Host;
use crate::script::luau::stack::raise;
use crate::script::outline::reject_ignored;
use crate::values::zones;

/// The steps that finding a zone counts for.
const ZONE_STEPS: usize = 8;

/// Returns a zone's offset in seconds at a time, its abbreviation, and true during daylight saving time.
pub(super) fn zone_at(
    host: &Host,
    lua: &Lua,
    (time, zone): (i64, String),
) -> mlua::Result<(i32, String, bool)> {
    host.budget.charge(ZONE_STEPS)?;
    let found = zones::offset_at(&zone, time)
        .map_err(|error| raise(lua, &format!("`os.date`: {error}")))?;
    Ok((found.seconds, found.abbreviation, found.is_daylight_saving))
}

/// Returns the time at which a zone's clocks show what those of UTC show at `shown`.
pub(super) fn time_in_zone(
    host: &Host,
    lua: &Lua,
    (shown, zone): (i64, String),
) -> mlua::Result<i64> {
    host.budget.charge(ZONE_STEPS)?;
    zones::time_of(&zone, shown).map_err(|error| raise(lua, &format!("`os.time`: {error}")))
}

/// Rejects a number in place of a zone, unless it is a further result of the call that gives the time.
pub(super) fn reject_offset(host: &Host, lua: &Lua, (): ()) -> mlua::Result<()> {
    let message = "bad argument #3 to `os.date`: the name of a time zone expected, and no offset";
    reject_ignored(host, lua, "os.date", 3, || message.to_owned())
}
