//! Decides whether a function returns its error or raises it: an error that the script will not look at is raised.

use kvdb_rows::error::{Error, Result};
use mlua::Lua;

use super::host::Host;
use super::luau::budget::OrMessage;
use super::luau::results::{Use, Uses, find_uses};
use super::outline::Location;

impl Host {
    /// As [`Host::or_message`], for the result of a function that reads. It raises an error that the script will not look at.
    pub(super) fn read_or_message<T>(
        &self,
        lua: &Lua,
        function: &str,
        result: Result<T>,
    ) -> mlua::Result<OrMessage<T>> {
        match result.is_err() && (self.is_strict.get() || !self.looks_at_error(lua, function)?) {
            true => self.or_raise(lua, function, result).map(Ok),
            false => self.or_message(result),
        }
    }

    /// The same for a function that writes. An error that `may_be_ignored` is raised only in strict mode. One that is not
    /// raised is noted for the script's author.
    pub(super) fn write_or_message<T>(
        &self,
        lua: &Lua,
        function: &str,
        result: Result<T>,
        may_be_ignored: impl FnOnce(&Error) -> bool,
    ) -> mlua::Result<OrMessage<T>> {
        if let Err(error) = &result {
            if self.is_strict.get()
                || !(may_be_ignored(error) || self.looks_at_error(lua, function)?)
            {
                return self.or_raise(lua, function, result).map(Ok);
            }
            self.session()?.rejected_writes.note(lua, function, error);
        }
        self.or_message(result)
    }

    /// Returns true if the script uses the error that a function is about to return, or tests its other result.
    #[cold]
    pub(super) fn looks_at_error(&self, lua: &Lua, function: &str) -> mlua::Result<bool> {
        let is_read = |used| used != Use::Returned;
        let has_use = |position, counts: &dyn Fn(Use) -> bool| {
            self.uses(lua, position, counts).map(|uses| uses == Uses::Some)
        };
        let (error, other) = match function {
            // Its nil means a missing key, and `tonumber(kvdb.get(key))` wants only the value.
            "get" => return has_use(2, &|used| is_read(used) && used != Use::Expanded),
            "set" | "delete" => return has_use(0, &is_read),
            "incr" => (0, 1),
            _ => (1, 0),
        };
        Ok(has_use(error, &is_read)? || has_use(other, &|used| used == Use::Test)?)
    }

    /// Calls [`find_uses`], and charges its work.
    pub(super) fn uses(
        &self,
        lua: &Lua,
        position: usize,
        counts: impl Fn(Use) -> bool,
    ) -> mlua::Result<Uses> {
        let (uses, instructions) = find_uses(lua, position, |used| {
            let Use::Global { line, constant } = used else { return Ok(counts(used)) };
            Ok(
                match Location::running(self, lua)?
                    .map(|script| script.use_of_global(line, constant))
                {
                    Some(None) => false,
                    Some(Some(Use::Other)) => counts(Use::Other),
                    // A global that is tested may have other uses too.
                    _ => counts(Use::Test) || counts(Use::Other),
                },
            )
        })?;
        self.budget.charge(instructions).map(|()| uses)
    }
}
