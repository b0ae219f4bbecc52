//! The state that host functions share: what the thread keeps, and the session of the running call.

use std::cell::{Cell, LazyCell, RefCell, RefMut};

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::Key;
use mlua::{Lua, Table};

use super::arguments;
use super::call::PreparedCall;
use super::end_checks::EndChecks;
use super::kept_modules::KeptModules;
use super::limits::Limits;
use super::luau::budget::{Budget, OrMessage};
use super::luau::cache::Cache;
use super::luau::layout::Layout;
use super::luau::raw::Argument;
use super::luau::shapes::Shapes;
use super::luau::stack::{innermost, raise};
use super::profile::Profile;
use super::random::{History, Random};
use super::rejection::Rejections;
use super::session::{Session, writes};
use crate::policy::permission::Permission;
use crate::transaction::Transaction;

/// The functions whose rejections are about the caller's data or rights, as are those of records and indexes. Others get 500.
const WITH_OWN_STATUS: [&str; 7] =
    ["access_token", "delete", "expire", "get", "incr", "list", "set"];

/// The state that host functions share.
pub(crate) struct Host {
    pub(crate) budget: Budget,
    pub(crate) random: Random,
    pub(super) cache: RefCell<Cache>,
    pub(super) kept_modules: KeptModules,
    pub(super) shapes: RefCell<Shapes>,
    pub(super) layout: Cell<Option<Layout>>,
    /// False if scripts must come from the cache of bytecode.
    pub(super) may_compile: Cell<bool>,
    /// `kvdb.req.headers`, for as long as it is empty so that its reads can be observed.
    pub(super) lazy_headers: RefCell<Option<Table>>,
    /// Not in the session, which a function may hold while it reports an error.
    pub(super) end_checks: RefCell<EndChecks>,
    /// True if every rejected read or write raises, and an error status after output fails the call.
    pub(super) is_strict: Cell<bool>,
    pub(crate) rejections: RefCell<Rejections>,
    /// The same goes for what decoding JSON would lose: see `functions/json_origins.rs`.
    pub(super) json_origins: RefCell<Option<Table>>,
    pub(super) profile: RefCell<Option<Profile>>,
    /// Empty between two calls.
    session: RefCell<Option<Box<Session>>>,
}

impl Host {
    pub(super) fn new(limits: Limits) -> Self {
        Host {
            budget: Budget::new(limits),
            random: Random::default(),
            cache: RefCell::default(),
            kept_modules: KeptModules::default(),
            shapes: RefCell::default(),
            layout: Cell::new(None),
            may_compile: Cell::new(true),
            lazy_headers: RefCell::default(),
            end_checks: RefCell::default(),
            is_strict: Cell::new(false),
            rejections: RefCell::default(),
            json_origins: RefCell::default(),
            profile: RefCell::default(),
            session: RefCell::new(None),
        }
    }

    /// Begins a run.
    pub(super) fn begin(&self, call: &PreparedCall, txn: Box<Transaction>, history: History) {
        self.random.begin(call.seed, call.call.entropy, history);
        *self.session.borrow_mut() = Some(Box::new(Session::begin(call, txn)));
    }

    /// Ends the session and returns it.
    pub(super) fn end(&self) -> Option<Box<Session>> {
        self.lazy_headers.take();
        self.json_origins.take();
        self.shapes.borrow_mut().end_call();
        self.session.borrow_mut().take()
    }

    /// The session of the running call. Do not run Lua code while you hold it: a host function that the code
    /// calls could not borrow it.
    pub(crate) fn session(&self) -> mlua::Result<RefMut<'_, Session>> {
        let outside = || mlua::Error::RuntimeError("no call is running".to_owned());
        let session = self.session.try_borrow_mut().map_err(|_| outside())?;
        RefMut::filter_map(session, Option::as_deref_mut).map_err(|_| outside())
    }

    /// Turns an error of the database into a message for the script, or ends the call: see
    /// [`Budget::or_message`].
    pub(super) fn or_message<T>(&self, result: Result<T>) -> mlua::Result<OrMessage<T>> {
        if let Err(error) = &result
            && error.is_index_rejection()
        {
            self.rejections.borrow_mut().by_index = Some(error.clone());
        }
        self.budget.or_message(result)
    }

    /// Makes an error for a mistake of the client, which has the status 400 unless the script catches it.
    pub(crate) fn bad_request(&self, lua: &Lua, message: &str) -> mlua::Error {
        self.rejections.borrow_mut().raised = Some(Error::invalid(message));
        raise(lua, message)
    }

    /// Adds new reads and writes to the call's profile, and also time and steps if a sample is due.
    pub(super) fn sample(&self, lua: &Lua, is_due: bool) {
        let Ok(session) = self.session() else { return };
        let accesses = [session.txn.reads as u64, session.txn.key_writes];
        let place = LazyCell::new(|| innermost(lua));
        let mut profile = self.profile.borrow_mut();
        let profile = profile.get_or_insert_with(|| Profile::new(accesses));
        profile.count_accesses(accesses, || place.clone());
        if is_due {
            profile.sample(place.clone(), self.budget.fuel_used());
        }
    }

    /// The time of the call in milliseconds since 1970. It does not change while the script runs.
    pub(crate) fn now(&self) -> mlua::Result<u64> {
        let mut session = self.session()?;
        (session.observed.inputs.reads_clock, session.observed.inputs.reads_exact_time) =
            (true, true);
        Ok(session.now)
    }

    /// The same in seconds.
    pub(crate) fn seconds(&self) -> mlua::Result<u64> {
        let seconds = self.session()?.now / 1000;
        self.note_change((seconds + 1) * 1000).map(|()| seconds)
    }

    /// Notes that a result depends on the clock, and stays the same until this time.
    pub(crate) fn note_change(&self, at: u64) -> mlua::Result<()> {
        let inputs = &mut self.session()?.observed.inputs;
        (inputs.reads_clock, inputs.changes_at) =
            (true, Some(inputs.changes_at.unwrap_or(at).min(at)));
        Ok(())
    }

    /// The time by which tokens and keys expire. After a fetch it is later than [`Host::now`], so that a token which was issued
    /// meanwhile is valid. The caller must [note](Host::note_change) when its result changes.
    pub(crate) fn expiry_time(&self) -> mlua::Result<u64> {
        self.session().map(|session| session.now.max(session.txn.now()))
    }

    /// Reads the first argument of a function as a key, and checks that the script has this permission for
    /// it.
    pub(super) fn key(
        &self,
        lua: &Lua,
        function: &str,
        key: Argument,
        permission: Permission,
    ) -> mlua::Result<OrMessage<Key>> {
        let name = self.key_text(lua, function, key)?;
        let key = self.session()?.key(name.clone(), permission);
        if writes(permission) {
            // The scripting reference ends with such a write, whose error it ignores.
            let is_by_own_scope = |_: &Error| {
                self.session().is_ok_and(|session| session.only_own_scope_rejects(name, permission))
            };
            self.write_or_message(lua, function, key, is_by_own_scope)
        } else {
            self.read_or_message(lua, function, key)
        }
    }

    /// Only reads that argument.
    pub(super) fn key_text(&self, lua: &Lua, function: &str, key: Argument) -> mlua::Result<Bytes> {
        match key {
            Argument::Text(text) => Ok(self.session()?.txn.intern(&text)),
            Argument::Other(value) => arguments::string(lua, function, 1, &value),
        }
    }

    /// Ends the call with its response. That needs an exception, which costs more than a short script, unless the script returns anyway.
    pub(crate) fn exit(&self, lua: &Lua) -> mlua::Result<()> {
        if self.budget.sampler.is_on()
            || !self.layout.get().is_some_and(|layout| layout.is_last_statement(lua))
        {
            return Err(self.budget.stop());
        }
        self.budget.refund_step();
        Ok(())
    }

    /// As [`Host::or_message`], but raises the message. If the script does not catch it, the response has the error's status.
    pub(crate) fn or_raise<T>(
        &self,
        lua: &Lua,
        function: &str,
        result: Result<T>,
    ) -> mlua::Result<T> {
        if let Err(error) = &result
            && !error.is_index_rejection()
            && (function.starts_with("json.")
                || function.starts_with("index")
                || WITH_OWN_STATUS.contains(&function))
        {
            self.rejections.borrow_mut().raised = Some(error.clone());
        }
        self.or_message(result)?
            .map_err(|message| raise(lua, &format!("`kvdb.{function}`: {message}")))
    }
}
