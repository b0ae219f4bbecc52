//! The place in a script at which the machine is, for error messages.

use std::hash::{DefaultHasher, Hash, Hasher};

use mlua::Lua;
use smol_str::SmolStr;

use super::raw;

/// The name under which Luau knows our own Lua code, `functions/library.luau`. Its lines mean nothing to an
/// author.
pub(in crate::script) const LIBRARY: &str = "[kvdb]";
/// Frames to look at. Our own functions are never deeper than a few of them.
const FRAMES_MAX: usize = 8;

#[cfg(test)]
thread_local! {
    /// Counts the calls of [`innermost`], so that tests can bound a profile's cost without a clock.
    pub(in crate::script) static LOOKUPS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Makes a Lua error with the line of the script that called the host function.
pub(crate) fn raise(lua: &Lua, message: &str) -> mlua::Error {
    let position = position(lua, 1).map(|(source, line)| format!("{source}:{line}: "));
    mlua::Error::RuntimeError(format!("{}{message}", position.unwrap_or_default()))
}

/// The innermost line of a script that is running.
pub(in crate::script) fn script_line(lua: &Lua) -> Option<String> {
    innermost(lua).map(|(name, line)| format!("script `{name}` line {line}"))
}

/// The name of that script, and the number of the line.
pub(in crate::script) fn innermost(lua: &Lua) -> Option<(SmolStr, usize)> {
    #[cfg(test)]
    LOOKUPS.set(LOOKUPS.get() + 1);
    (0..FRAMES_MAX).filter_map(|level| position(lua, level)).find(|(source, _)| source != LIBRARY)
}

/// Source and line of a frame; `None` for a function that is not written in Lua.
fn position(lua: &Lua, level: usize) -> Option<(SmolStr, usize)> {
    lua.inspect_stack(level, |frame| {
        Some((frame.source().short_src.map(SmolStr::new)?, frame.current_line()?))
    })
    .flatten()
}

/// Calls `read` with the name of the innermost script that has called a host function.
pub(in crate::script) fn with_caller<T>(lua: &Lua, read: impl Fn(&str) -> T) -> T {
    let of_script = |name: &str| (name != LIBRARY).then(|| read(name));
    (1..FRAMES_MAX)
        .find_map(|level| raw::with_source(lua, level, of_script)?)
        .unwrap_or_else(|| read(""))
}

/// A hash of the lines that have led to the running host function.
pub(crate) fn call_site(lua: &Lua) -> u64 {
    let mut hash = DefaultHasher::new();
    let mut add = |level| {
        lua.inspect_stack(level, |frame| {
            let line = frame.current_line();
            // The frame of `raw::call_observed` is not part of the script.
            if line.is_some() || lua.inspect_stack(level + 1, |_| ()).is_some() {
                (frame.source().short_src, line).hash(&mut hash);
            }
        })
    };
    (1..2 * FRAMES_MAX).find(|level| add(*level).is_none());
    hash.finish()
}
