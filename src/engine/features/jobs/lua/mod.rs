//! `kvdb.schedule`, `kvdb.send`, `kvdb.cancel` and `kvdb.job`.
//!
//! They raise their errors: an ignored one would commit an order without its payment.

mod fetch;
mod outbound;
mod presign;

use std::rc::Rc;

use mlua::{Lua, Table, Value};

use self::outbound::{text, whole};
use crate::features::jobs;
use crate::features::jobs::{Cancelled, JobId, JobSpec, Json};
use crate::policy::permission::Permission;
use crate::script::arguments::{Options, wrong_type};
use crate::script::functions::json;
use crate::script::host::Host;
use crate::script::kind::JobContext;
use crate::script::luau::binding::function;
use crate::script::luau::stack::raise;
use crate::script::random::{self, Purpose};
use crate::script::session::Session;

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
pub(crate) fn register(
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
    kvdb.raw_set("cancel", function(lua, host, cancel)?)?;
    let mark = array_mt.clone();
    let fetch = function(lua, host, move |host, lua, args| fetch::fetch(host, lua, &mark, args))?;
    kvdb.raw_set("fetch", fetch)?;
    kvdb.raw_set("presign", function(lua, host, presign::presign)?)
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
            request: Some(outbound::request(self.host, self.lua, self.array_mt, "send", &request)?),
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
        note_trace_context(&mut spec, &*self.host.session()?);
        spec.args = spec.args.or(self.json("`args`", &args)?);
        if id.is_none() && (spec.every.is_some() || spec.cron.is_some()) {
            return Err(raise(
                self.lua,
                "a repeating job needs an `id`: otherwise each call would add another",
            ));
        }
        self.host.budget.charge(if spec.cron.is_some() { CRON_STEPS } else { 0 })?;
        if let Some(Err(doubt)) = spec.cron.as_deref().map(jobs::check_steps) {
            return Err(raise(self.lua, &doubt.to_string()));
        }
        // The ID and the idempotency key have a sequence each, so that withdrawing an ID makes no key the next one.
        let uuid = |variant| self.host.random.draw(self.lua, Purpose::Job, variant, random::uuid);
        let id = self.host.or_raise(
            self.lua,
            self.function,
            JobId::parse(&id.unwrap_or_else(|| uuid(0))),
        )?;
        let marked = self.host.session()?.secrets.placeholders.turn_into_references(&mut spec);
        self.host.or_raise(self.lua, self.function, marked)?;
        let created = jobs::schedule(&mut self.host.session()?.txn, &id, &spec, &uuid(1));
        self.host.or_raise(self.lua, self.function, created).map(|()| id.to_string())
    }

    fn check_rights(&self) -> mlua::Result<()> {
        self.host.budget.charge(JOB_STEPS)?;
        outbound::check_owner(self.host, self.lua, self.function)?;
        let session = self.host.session()?;
        self.host.or_raise(self.lua, self.function, session.check_writable(Permission::Write))
    }

    fn name(&self, value: &Value) -> mlua::Result<String> {
        text(value).map_err(|_| wrong_type(self.lua, self.function, 1, "name", value))
    }

    fn json(&self, what: &str, value: &Value) -> mlua::Result<Option<Json>> {
        outbound::payload(self.host, self.lua, self.array_mt, (self.function, what), value)
    }
}

/// Records the request that creates a job. An app's path may contain secrets, so only its route's pattern is kept.
fn note_trace_context(spec: &mut JobSpec, Session { request, kind, .. }: &Session) {
    let job = kind.job();
    spec.cause = request.cause;
    spec.route = match (job, &request.app) {
        (Some(job), _) => job.route.clone(),
        (None, Some(_)) => request.route().map(str::to_owned),
        (None, None) => Some(request.path.clone()),
    };
}

/// Makes `kvdb.job`.
pub(crate) fn context(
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
        table.raw_set("response", outbound::response(host, lua, array_mt, response)?)?;
    }
    Ok(table)
}
