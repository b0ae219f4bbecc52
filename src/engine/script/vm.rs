//! Runs calls on a Luau machine that the thread keeps.
//!
//! The machine is replaced after an error that the script could not catch, and after a number of calls. The
//! bytecode of its scripts stays, in `luau/compiled.rs`.

use std::cell::Cell;
use std::rc::Rc;

use kvdb_rows::error::{Error, Result};
use mlua::{Lua, Value};

use super::call::{Handoff, PreparedCall, Report};
use super::host::Host;
use super::kind::CallKind;
use super::limits::{Limits, Watchdog};
use super::luau::budget::is_out_of_memory;
use super::luau::globals::Loaded;
use super::luau::sandbox::{Extension, Sandbox};
use super::luau::{compile, raw};
use super::messages;
use super::random::History;
use super::rejection::{Rejection, with_message};
use super::session::Session;
use super::suspension::rerun::{self, Review};
use crate::transaction::Transaction;

/// Number of calls after which a machine is replaced, so that nothing accumulates in it.
const RUNS_MAX: u64 = if kvdb_rows::IN_UNIT_TESTS { 10_000 } else { 100_000 };
/// Garbage after a call that is worth a full collection, in bytes.
const GARBAGE_BYTES_MAX: usize = 1 << 20;

/// Runs scripts. Each thread has its own, with a machine and a cache of compiled scripts.
pub struct Vm {
    host: Rc<Host>,
    machine: Option<Instance>,
    extension: Option<Extension>,
    #[cfg(test)]
    vms_made: u64,
}

struct Instance {
    sandbox: Sandbox,
    /// Memory in use after the last full collection.
    idle_bytes: Cell<usize>,
    runs: u64,
}

impl Vm {
    /// Makes a machine with these limits for each call.
    pub fn new(limits: Limits) -> Result<Self> {
        Self::extended(limits, None)
    }

    /// The same for a thread that must not wait. A call fails if no other machine has compiled its scripts yet.
    /// A call that meets its low limits runs again elsewhere, so it needs no profile here.
    pub fn without_compiler(limits: Limits) -> Result<Self> {
        Self::new(limits).inspect(|vm| {
            vm.host.may_compile.set(false);
            vm.host.budget.sampler.ignores_limits.set(true);
        })
    }

    pub(super) fn extended(limits: Limits, extension: Option<Extension>) -> Result<Self> {
        let mut vm = Vm {
            extension,
            host: Rc::new(Host::new(limits)),
            machine: None,
            #[cfg(test)]
            vms_made: 0,
        };
        vm.prepare()?;
        Ok(vm)
    }

    /// Runs one call. The report returns the transaction with the writes to commit. There are none if the
    /// script failed, aborted, or asked for a status of 400 or above without `kvdb.commit()`.
    pub fn run(
        &mut self,
        call: &PreparedCall,
        txn: Transaction,
        watchdog: Rc<dyn Watchdog>,
    ) -> Report {
        // The transaction is large, and moves many times during a run.
        rerun::until_settled(&call.call, Box::new(txn), |txn, history| {
            self.run_once(call, txn, history, Rc::clone(&watchdog))
        })
    }

    fn run_once(
        &mut self,
        call: &PreparedCall,
        mut txn: Box<Transaction>,
        history: History,
        watchdog: Rc<dyn Watchdog>,
    ) -> (Report, Review) {
        // A trigger continues the transaction of another call, with its notes.
        let is_trigger = call.call.kind.trigger().is_some();
        txn.features.coordinated.take_if(|_| !is_trigger);
        let not_run = |txn, error| (Report::not_run(txn, error), Review::default());
        if let Err(error) = self.prepare() {
            return not_run(txn, error);
        }
        let Some(machine) = &mut self.machine else {
            return not_run(txn, Error::Internal("no machine".to_owned()));
        };
        let lua = &machine.sandbox.lua;
        let function = match compile::load(&self.host, lua, &call.call.name, &call.script) {
            Ok(function) => function,
            Err(error) => return not_run(txn, error),
        };
        match txn.is_strict() {
            Ok(is_strict) => self.host.is_strict.set(is_strict || is_trigger),
            Err(error) => return not_run(txn, error),
        }
        machine.runs += 1;
        self.host.begin(call, txn, history);
        let (report, review, broken) = machine.run(&self.host, call, &function, watchdog);
        drop(function);
        if broken || machine.runs >= RUNS_MAX {
            self.host.cache.take();
            self.host.kept_modules.clear();
            self.host.shapes.take();
            self.machine = None;
        }
        (report, review)
    }

    /// Makes a machine if there is none.
    fn prepare(&mut self) -> Result<()> {
        if self.machine.is_none() {
            let internal = |error| Error::Internal(format!("script machine: {error}"));
            let sandbox = Sandbox::new(&self.host, self.extension.as_ref()).map_err(internal)?;
            sandbox.lua.gc_collect().map_err(internal)?;
            let idle_bytes = Cell::new(sandbox.lua.used_memory());
            self.machine = Some(Instance { sandbox, idle_bytes, runs: 0 });
            #[cfg(test)]
            {
                self.vms_made += 1;
            }
        }
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn forget_layout(&self) {
        assert!(self.host.layout.take().is_some());
    }

    #[cfg(test)]
    pub(super) fn vms_made(&self) -> u64 {
        self.vms_made
    }

    #[cfg(test)]
    pub(super) fn kept_bytes(&self) -> usize {
        self.host.kept_modules.kept_bytes()
    }

    #[cfg(test)]
    pub(super) fn cached(&self) -> usize {
        self.host.cache.borrow().len()
    }

    #[cfg(test)]
    pub(super) fn cached_bytes(&self) -> usize {
        self.host.cache.borrow().bytes()
    }
}

impl Instance {
    /// Runs the function of a script. Also returns the review of its requests, and true if the machine must be replaced.
    fn run(
        &self,
        host: &Host,
        call: &PreparedCall,
        function: &Loaded,
        watchdog: Rc<dyn Watchdog>,
    ) -> (Report, Review, bool) {
        let lua = &self.sandbox.lua;
        let used = lua.used_memory();
        host.budget.begin(watchdog, used);
        if matches!(call.call.kind, CallKind::DryRun(_)) {
            host.budget.sampler.request();
            host.sample(lua, true);
        }
        let ended = self.call(host, function, used + host.budget.limits().memory_bytes);
        let ended = ended.map_err(|error| host.budget.classify(lua, error));
        let cost = host.budget.cost(lua.used_memory());
        let fatal = host.budget.end();
        let Some(mut session) = host.end() else {
            unreachable!("the session of a running call is only taken here");
        };
        // The watchdog or a missing row stops a script as cleanly as `kvdb.exit` does.
        let is_fatal = fatal
            .as_ref()
            .is_some_and(|error| !matches!(error, Error::Overloaded(_) | Error::NotInMemory));
        let broken = is_fatal || ended.as_ref().is_err_and(is_out_of_memory);
        let ended = ended.map(|value| {
            if !session.response.has_ended() {
                host.end_checks.borrow_mut().note_returned(&call.call.name, &value);
            }
        });
        let ended = outcome(host, lua, &mut session, fatal, ended);
        let handoff = session.response.handoff.as_ref();
        let checked = host.end_checks.borrow_mut().finish(session.txn.key_writes > 0);
        // A suspended call runs again.
        let ended =
            if matches!(handoff, Some(Handoff::Suspend(_))) { ended } else { ended.and(checked) };
        let review = Review::of(&session.earlier.fetches, &host.random, handoff);
        let broken = broken | session.fields.take().is_some_and(|fields| fields.clear().is_err());
        if let Some(profile) = host.profile.borrow_mut().as_mut() {
            session.modules.sources().for_each(|source| profile.move_implicit_return(source));
        }
        let mut report = session.finish(call, ended, cost, &host.random);
        report.unkept_modules =
            host.kept_modules.end_call(matches!(call.call.kind, CallKind::DryRun(_)));
        if let Some(profile) = host.profile.take() {
            report.lines = profile.finish(report.result.as_mut().err());
        }
        (report, review, broken | self.collect_garbage(host, lua).is_err())
    }

    /// Runs the function with new globals and the memory limit.
    fn call(
        &self,
        host: &Host,
        function: &Loaded,
        memory_limit: usize,
    ) -> mlua::Result<(Value, Value)> {
        let lua = &self.sandbox.lua;
        lua.set_memory_limit(memory_limit)?;
        let ended = self.sandbox.globals.run(lua, function, |function| {
            raw::call_observed(lua, function, || host.budget.note_uncaught(lua))
        });
        lua.set_memory_limit(0)?;
        ended
    }

    /// Collects garbage if the call left much of it. Kept modules make a collection longer, so they also make it rarer.
    fn collect_garbage(&self, host: &Host, lua: &Lua) -> mlua::Result<()> {
        if lua.used_memory()
            > self.idle_bytes.get() + GARBAGE_BYTES_MAX + host.kept_modules.kept_bytes() / 4
        {
            lua.gc_collect()?;
            self.idle_bytes.set(lua.used_memory());
        }
        Ok(())
    }
}

/// The error of a call, unless its script ended well.
fn outcome(
    host: &Host,
    lua: &Lua,
    session: &mut Session,
    fatal: Option<Error>,
    ended: mlua::Result<()>,
) -> Result<()> {
    let rejections = host.rejections.take();
    match (fatal, ended) {
        (Some(fatal), _) => Err(host.budget.with_location(fatal)),
        (None, Err(error)) if !session.response.has_ended() => {
            if is_out_of_memory(&error) {
                Err(host.budget.with_location(host.budget.memory_error()))
            } else if session.met_invalid_text && has_invalid_text(session) {
                Err(Error::invalid("the request has text that is not UTF-8"))
            } else {
                let (sources, table) = (session.modules.sources(), session.table_error.as_deref());
                // A secret may be a part of any word, so the masked message cannot tell the cause.
                let cause = rejections.cause_of(&messages::uncaught_text(&error, table));
                let error =
                    messages::script_error(lua, sources, &error, &session.secrets.values, table);
                Err(with_own_status(cause, session, error))
            }
        }
        _ => Ok(()),
    }
}

/// Replaces a Lua error by the rejection that has caused it: a taken name or a missing permission is no failure of the script.
fn with_own_status(cause: Option<Rejection>, session: &mut Session, error: Error) -> Error {
    let message = error.to_string();
    match cause.map(|cause| cause.masked(&session.secrets.values)) {
        // The visitors of an app learn nothing about its source.
        Some(Rejection::Raised(rejection)) if session.request.app.is_some() => {
            session.log.push_warning(&message);
            rejection
        }
        Some(Rejection::Raised(rejection)) => with_message(rejection, message),
        Some(Rejection::ByIndex(rejection)) => rejection,
        None => error,
    }
}

/// Returns true if the client of an app has sent a path, a parameter or a body that is not UTF-8.
fn has_invalid_text(Session { request, vars, .. }: &Session) -> bool {
    let path: Vec<u8> = percent_encoding::percent_decode_str(&request.path).collect();
    let values = vars.values().chain(request.fields.iter().map(|field| &field.value));
    let mut texts = values.map(|value| &value[..]).chain([&path[..], &request.body[..]]);
    request.app.is_some() && texts.any(|text| std::str::from_utf8(text).is_err())
}
