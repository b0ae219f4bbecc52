//! The options of the functions for keys: conditions, expiry and the media type.

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::record::is_media_type;
use mlua::{Lua, Table, Value};

use crate::operations::operation::Condition;
use crate::script::arguments::{self, Options};
use crate::script::host::Host;
use crate::script::luau::stack::raise;
use crate::script::outline::reject_ignored;
use crate::script::value;
use crate::transaction::Lifetime;

#[derive(Default)]
pub(super) struct KeyOptions {
    if_absent: bool,
    if_version: Option<u64>,
    /// Time to live in seconds.
    ttl: Option<f64>,
    /// The same, only for a new key.
    initial_ttl: Option<f64>,
    /// The key keeps the time at which it expires.
    pub(super) keep_ttl: bool,
    pub(super) content_type: Option<String>,
}

impl KeyOptions {
    /// Reads the third argument of `kvdb.set` or `kvdb.json.set`.
    pub(super) fn of_set(
        lua: &Lua,
        function: &'static str,
        info_mt: &Table,
        table: &Value,
    ) -> mlua::Result<Self> {
        let (mut options, names) =
            (KeyOptions::default(), &["ttl", "keep_ttl", "if_absent", "if_version", "type"]);
        if !value::is_info(lua, table, info_mt)? {
            Options { lua, function, names }
                .for_each(3, table, |name, value| options.set(name, value))?;
        }
        options.checked(lua)
    }

    /// Reads the last argument of another function. It may be a surplus result of some call.
    pub(super) fn of_surplus(
        host: &Host,
        known: &Options<'_>,
        info_mt: &Table,
        table: &Value,
    ) -> mlua::Result<Self> {
        let (mut options, lua) = (KeyOptions::default(), known.lua);
        let position = if known.function == "incr" { 3 } else { 2 };
        if table.is_table() && !value::is_info(lua, table, info_mt)? {
            known.for_each(position, table, |name, value| options.set(name, value))?;
        }
        // `gsub` returns a count after its string, and that is a common way to make a key.
        let is_count = table.is_integer() || table.is_number();
        let (function, kind) = (known.function, table.type_name());
        let ignored = || {
            format!(
                "`kvdb.{function}` ignores its last argument, a value of type {kind}: options are a table, and a call takes one key"
            )
        };
        if is_count {
            reject_ignored(host, lua, function, position, ignored)?;
        } else if !table.is_nil() && !table.is_table() {
            return Err(raise(lua, &ignored()));
        }
        options.checked(lua)
    }

    /// Fails with the type that the option wants.
    fn set(&mut self, name: &str, value: &Value) -> std::result::Result<(), &'static str> {
        let seconds = || arguments::finite(value).ok_or("a number of seconds").map(Some);
        match (name, value) {
            ("keep_ttl", Value::Boolean(wanted)) => self.keep_ttl = *wanted,
            ("if_absent", Value::Boolean(wanted)) => self.if_absent = *wanted,
            ("keep_ttl" | "if_absent", _) => return Err("true or false"),
            ("type", value) => {
                let text = arguments::string_or_none(value).filter(|text| is_media_type(text));
                self.content_type = Some(text.ok_or("a media type")?);
            }
            ("ttl", _) => self.ttl = seconds()?,
            ("initial_ttl", _) => self.initial_ttl = seconds()?,
            (_, version) => {
                let version = arguments::whole(version).and_then(|v| u64::try_from(v).ok());
                self.if_version = Some(version.ok_or("the version of a key")?);
            }
        }
        Ok(())
    }

    fn checked(self, lua: &Lua) -> mlua::Result<Self> {
        let both = match self {
            KeyOptions { if_absent: true, if_version: Some(_), .. } => {
                "`if_absent` and `if_version`"
            }
            KeyOptions { ttl: Some(_), keep_ttl: true, .. } => "`ttl` and `keep_ttl`",
            KeyOptions { ttl: Some(_), initial_ttl: Some(_), .. } => "`ttl` and `initial_ttl`",
            _ => return Ok(self),
        };
        Err(raise(lua, &format!("{both} exclude each other")))
    }

    /// Recognizes an unmet `if_absent`, which a script may ignore: it only wanted to set a first value.
    pub(super) fn expects_taken(&self) -> impl FnOnce(&Error) -> bool + use<> {
        let if_absent = self.if_absent;
        move |error| if_absent && matches!(error, Error::PreconditionFailed(_))
    }

    pub(super) fn condition(&self) -> Condition {
        self.if_version.map_or(
            if self.if_absent { Condition::Absent } else { Condition::Any },
            Condition::Version,
        )
    }

    pub(super) fn lifetime(&self) -> Result<Lifetime> {
        let Some(ttl) = self.ttl.or(self.initial_ttl) else { return Ok(Lifetime::Default) };
        let lifetime = Lifetime::of_fraction(ttl)?;
        Ok(if self.ttl.is_some() { lifetime } else { lifetime.initially() })
    }
}
