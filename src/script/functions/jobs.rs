//! `kvdb.schedule`, `kvdb.send`, `kvdb.cancel` and `kvdb.job`.
//!
//! They raise their errors: an ignored one would commit an order without its payment.

use std::collections::BTreeMap;
use std::rc::Rc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use mlua::{Lua, Table, Value};

use super::json;
use crate::kv::Permission;
use crate::kv::jobs::{self, Cancelled, JobId, JobSpec, Json, RequestSpec};
use crate::kv::limits::JOB_PAYLOAD_BYTES_MAX;
use crate::script::arguments::{self, Options, wrong_type};
use crate::script::binding::function;
use crate::script::call::JobContext;
use crate::script::host::Host;
use crate::script::stack::raise;
use crate::script::value::{self, pushed};

/// Steps for the rows of a job, and for finding a cron pattern's next date.
const JOB_STEPS: usize = 64;
const CRON_STEPS: usize = 4096;

/// The arguments of one call of these functions.
struct Call<'c> {
    host: &'c Host,
    lua: &'c Lua,
    array_mt: &'c Table,
    function: &'static str,
}

/// Adds the functions to `kvdb`.
pub(super) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    array_mt: &Table,
) -> mlua::Result<()> {
    let mark = array_mt.clone();
    let schedule = move |host: &Host, lua: &Lua, args| {
        Call { host, lua, array_mt: &mark, function: "schedule" }.schedule(args)
    };
    kvdb.raw_set("schedule", function(lua, host, schedule)?)?;
    let mark = array_mt.clone();
    let send = move |host: &Host, lua: &Lua, args| {
        Call { host, lua, array_mt: &mark, function: "send" }.send(args)
    };
    kvdb.raw_set("send", function(lua, host, send)?)?;
    let mark = array_mt.clone();
    let cancel = move |host: &Host, lua: &Lua, id| {
        Call { host, lua, array_mt: &mark, function: "cancel" }.cancel(&id)
    };
    kvdb.raw_set("cancel", function(lua, host, cancel)?)
}

/// A string or a number as text, if it is UTF-8 and not too long to copy.
fn text(value: &Value) -> Result<String, &'static str> {
    let is_short =
        value.as_string().is_none_or(|text| text.as_bytes().len() <= JOB_PAYLOAD_BYTES_MAX);
    let bytes = is_short.then(|| value::stored(value)).flatten();
    bytes
        .and_then(|bytes| String::from_utf8(bytes.into()).ok())
        .ok_or("a text in UTF-8 of at most 64 KiB")
}

fn whole<T: TryFrom<i64>>(value: &Value, wanted: &'static str) -> Result<Option<T>, &'static str> {
    arguments::whole(value).and_then(|number| number.try_into().ok()).map(Some).ok_or(wanted)
}

/// A table of names and values.
fn pairs(value: &Value) -> Result<BTreeMap<String, String>, &'static str> {
    const WANTED: &str = "a table of names with strings, numbers or booleans, of at most 64 KiB";
    let (mut pairs, mut bytes) = (BTreeMap::new(), 0);
    for pair in value.as_table().ok_or(WANTED)?.pairs::<Value, Value>() {
        let (name, value) = pair.map_err(|_| WANTED)?;
        let value = value.as_boolean().map_or_else(|| text(&value), |flag| Ok(flag.to_string()));
        let (name, value) =
            text(&name).ok().filter(|_| name.is_string()).zip(value.ok()).ok_or(WANTED)?;
        bytes += name.len() + value.len() + 1;
        if bytes > JOB_PAYLOAD_BYTES_MAX {
            return Err(WANTED);
        }
        pairs.insert(name, value);
    }
    Ok(pairs)
}

impl Call<'_> {
    fn schedule(&self, (script, args, options): (Value, Value, Value)) -> mlua::Result<String> {
        let spec = JobSpec {
            script: Some(self.name(&script)?),
            args: self.json("`args`", &args)?,
            ..JobSpec::default()
        };
        self.create(
            spec,
            &options,
            &["at", "delay", "every", "cron", "timezone", "id", "queue", "attempts"],
        )
    }

    fn send(&self, (endpoint, request, options): (Value, Value, Value)) -> mlua::Result<String> {
        let spec = JobSpec {
            endpoint: Some(self.name(&endpoint)?),
            request: Some(self.request(&request)?),
            ..JobSpec::default()
        };
        self.create(
            spec,
            &options,
            &["reply", "args", "idempotency_key", "at", "delay", "id", "queue", "attempts"],
        )
    }

    fn cancel(&self, id: &Value) -> mlua::Result<(bool, Option<&'static str>)> {
        self.check_rights()?;
        let id = self.host.or_raise(self.lua, self.function, JobId::parse(&self.name(id)?))?;
        let cancelled = jobs::cancel(&mut self.host.session()?.txn, &id);
        Ok(match self.host.or_raise(self.lua, self.function, cancelled)? {
            Cancelled::Yes => (true, None),
            Cancelled::Missing => (false, Some("missing")),
            Cancelled::Started => (false, Some("started")),
        })
    }

    fn create(
        &self,
        mut spec: JobSpec,
        options: &Value,
        names: &'static [&'static str],
    ) -> mlua::Result<String> {
        self.check_rights()?;
        let (mut id, mut args) = (None, Value::Nil);
        Options { lua: self.lua, function: self.function, names }.for_each(
            3,
            options,
            |name, value| {
                match name {
                    "at" => spec.at = whole(value, "a whole number of milliseconds since 1970")?,
                    "every" => spec.every = whole(value, "a whole number of seconds")?,
                    "attempts" => spec.attempts = whole(value, "a whole number")?,
                    "delay" => {
                        spec.delay = Some(
                            text(value)
                                .ok()
                                .and_then(|text| text.parse().ok())
                                .ok_or("a number of seconds")?,
                        )
                    }
                    "args" => args = value.clone(),
                    "id" => id = Some(text(value)?),
                    "cron" => spec.cron = Some(text(value)?),
                    "timezone" => spec.timezone = Some(text(value)?),
                    "queue" => spec.queue = Some(text(value)?),
                    "reply" => spec.reply = Some(text(value)?),
                    _ => spec.idempotency_key = Some(text(value)?),
                }
                Ok(())
            },
        )?;
        spec.args = spec.args.or(self.json("`args`", &args)?);
        if id.is_none() && (spec.every.is_some() || spec.cron.is_some()) {
            return Err(raise(
                self.lua,
                "a repeating job needs an `id`: otherwise each call would add another",
            ));
        }
        self.host.budget.charge(if spec.cron.is_some() { CRON_STEPS } else { 0 })?;
        let id = self.host.or_raise(
            self.lua,
            self.function,
            JobId::parse(&id.unwrap_or_else(|| self.host.random.uuid())),
        )?;
        let created =
            jobs::schedule(&mut self.host.session()?.txn, &id, &spec, &self.host.random.uuid());
        self.host.or_raise(self.lua, self.function, created).map(|()| id.to_string())
    }

    fn request(&self, table: &Value) -> mlua::Result<RequestSpec> {
        let (mut request, mut json) = (RequestSpec::default(), Value::Nil);
        let names = &["method", "path", "query", "headers", "json", "form", "body"];
        Options { lua: self.lua, function: self.function, names }.for_each(
            2,
            table,
            |name, value| {
                match name {
                    "method" => request.method = Some(text(value)?),
                    "path" => request.path = text(value)?,
                    "query" => request.query = pairs(value)?,
                    "headers" => request.headers = pairs(value)?,
                    "form" => request.form = Some(pairs(value)?),
                    "json" => json = value.clone(),
                    _ => {
                        let body = value
                            .as_string()
                            .map(|body| body.as_bytes())
                            .filter(|body| body.len() <= JOB_PAYLOAD_BYTES_MAX);
                        request.body_base64 = Some(
                            BASE64_STANDARD.encode(&*body.ok_or("a string of at most 64 KiB")?),
                        );
                    }
                }
                Ok(())
            },
        )?;
        // Its size is not known yet.
        self.host.budget.charge_bytes(JOB_PAYLOAD_BYTES_MAX)?;
        Ok(RequestSpec { json: self.json("`json`", &json)?, ..request })
    }

    fn check_rights(&self) -> mlua::Result<()> {
        self.host.budget.charge(JOB_STEPS)?;
        let session = self.host.session()?;
        if !session.scope.effective().owner {
            return Err(raise(
                self.lua,
                &format!("`kvdb.{}` needs the owner's rights", self.function),
            ));
        }
        self.host.or_raise(self.lua, self.function, session.check_writable(Permission::Write))
    }

    fn name(&self, value: &Value) -> mlua::Result<String> {
        text(value).map_err(|_| wrong_type(self.lua, self.function, 1, "name", value))
    }

    fn json(&self, what: &str, value: &Value) -> mlua::Result<Option<Json>> {
        if value.is_nil() {
            return Ok(None);
        }
        let parse =
            |text: Vec<u8>| match text.len() > JOB_PAYLOAD_BYTES_MAX {
                true => Err("it is limited to 64 KiB: store the data in a key, and pass its name"
                    .to_owned()),
                false => serde_json::from_slice(&text).map(Some).map_err(|error| error.to_string()),
            };
        let parsed = json::to_text(self.host, self.lua, self.array_mt, value)?.and_then(parse);
        parsed.map_err(|why| raise(self.lua, &format!("{what} of `kvdb.{}`: {why}", self.function)))
    }
}

/// Makes `kvdb.job`.
pub(super) fn context(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    job: &JobContext,
) -> mlua::Result<Table> {
    let decode = |text: &[u8]| {
        json::from_text(host, lua, array_mt, text).map(|value| value.unwrap_or(Value::Nil))
    };
    let table = lua.create_table()?;
    table.raw_set("id", job.id.as_str())?;
    table.raw_set("due", job.due)?;
    table.raw_set("attempt", job.attempt)?;
    table.raw_set("args", job.args.as_ref().map(|args| decode(args.as_bytes())).transpose()?)?;
    if let Some(response) = &job.response {
        let own = lua.create_table()?;
        own.raw_set("status", response.status)?;
        own.raw_set(
            "headers",
            lua.create_table_from(
                response.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())),
            )?,
        )?;
        own.raw_set("body", pushed(&response.body))?;
        own.raw_set("json", decode(&response.body)?)?;
        own.raw_set("truncated", response.truncated)?;
        own.raw_set("idempotency_key", response.idempotency_key.as_str())?;
        own.raw_set("error", response.error.as_deref())?;
        table.raw_set("response", own)?;
    }
    Ok(table)
}
