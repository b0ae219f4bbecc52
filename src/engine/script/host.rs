//! The state that host functions share: what the thread keeps, and the session of the running call.

use std::cell::{Cell, LazyCell, RefCell, RefMut};

use bytes::Bytes;
use kvdb_core::error::Result;
use kvdb_core::kv::{Key, Permission, Transaction, index};
use mlua::{Lua, Table, Value};

use super::call::PreparedCall;
use super::keeper::Keeper;
use super::limits::Limits;
use super::log::WARNING_PREFIX;
use super::luau::budget::{Budget, OrMessage};
use super::luau::cache::Cache;
use super::luau::layout::Layout;
use super::luau::raw::Argument;
use super::luau::shapes::Shapes;
use super::luau::stack::{innermost, raise, script_line};

use super::profile::Profile;
use super::random::{History, Random};
use super::rejection::Rejections;
use super::session::{Session, writes};
use super::strict::Warnings;
use super::{arguments, numbers};

/// Maximum calls of [`Host::advise`] that make a warning, repeated ones included.
const ADVICE_MAX: u32 = 256;

/// The state that host functions share.
pub(super) struct Host {
    pub(super) budget: Budget,
    pub(super) random: Random,
    pub(super) cache: RefCell<Cache>,
    pub(super) keeper: Keeper,
    pub(super) shapes: RefCell<Shapes>,
    pub(super) layout: Cell<Option<Layout>>,
    /// False if scripts must come from the cache of bytecode.
    pub(super) may_compile: Cell<bool>,
    /// `kvdb.req.headers`, for as long as it is empty so that its reads can be observed.
    pub(super) lazy_headers: RefCell<Option<Table>>,
    /// Not in the session, which a function may hold while it reports an error.
    pub(super) warnings: RefCell<Warnings>,
    pub(super) rejections: RefCell<Rejections>,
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
            keeper: Keeper::default(),
            shapes: RefCell::default(),
            layout: Cell::new(None),
            may_compile: Cell::new(true),
            lazy_headers: RefCell::default(),
            warnings: RefCell::default(),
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
    pub(super) fn session(&self) -> mlua::Result<RefMut<'_, Session>> {
        let outside = || mlua::Error::RuntimeError("no call is running".to_owned());
        let session = self.session.try_borrow_mut().map_err(|_| outside())?;
        RefMut::filter_map(session, Option::as_deref_mut).map_err(|_| outside())
    }

    /// Turns an error of the database into a message for the script, or ends the call: see
    /// [`Budget::or_message`].
    fn or_message<T>(&self, result: Result<T>) -> mlua::Result<OrMessage<T>> {
        if let Err(error) = &result {
            if index::is_rejection(error) {
                self.rejections.borrow_mut().by_index = Some(error.clone());
            } else if self.is_strict() {
                self.rejections.borrow_mut().raised = Some(error.clone());
            }
        }
        self.budget.or_message(result)
    }

    /// As [`Host::or_message`], for the result of a function that reads. Its error is doubtful, because it looks like a
    /// missing key.
    pub(super) fn read_or_message<T>(
        &self,
        lua: &Lua,
        function: &str,
        result: Result<T>,
    ) -> mlua::Result<OrMessage<T>> {
        let result = self.or_message(result)?;
        if let Err(message) = &result {
            let is_strict = self.is_strict();
            let advice = if is_strict {
                ""
            } else {
                ". It returned nil: check its error, or call `kvdb.strict()`"
            };
            self.warn_or_fail(lua, &format!("`kvdb.{function}`: {message}{advice}"))?;
        }
        Ok(result)
    }

    /// As [`Host::or_message`], for the result of a function that writes. Its error is also noted for the script's
    /// author.
    pub(super) fn write_or_message<T>(
        &self,
        lua: &Lua,
        function: &str,
        result: Result<T>,
    ) -> mlua::Result<OrMessage<T>> {
        if let Err(error) = &result {
            if self.is_strict() {
                return self.or_raise(lua, function, result).map(Ok);
            }
            self.session()?.refused_writes.note(lua, function, error);
        }
        self.or_message(result)
    }

    fn is_strict(&self) -> bool {
        self.warnings.borrow().is_strict
    }

    /// Reports a [doubtful operation](super::strict): with an error in strict mode, and otherwise with a warning.
    pub(super) fn warn_or_fail(&self, lua: &Lua, message: &str) -> mlua::Result<()> {
        self.keeper.note_effect(lua);
        if self.is_strict() { Err(raise(lua, message)) } else { self.warn(lua, message) }
    }

    /// Reports a doubtful operation that `kvdb.strict()` allows: with an error in a strict bucket, and otherwise with a warning.
    pub(super) fn advise(&self, lua: &Lua, message: &str) -> mlua::Result<()> {
        self.keeper.note_effect(lua);
        if self.is_strict_bucket() {
            return Err(raise(lua, message));
        }
        self.hint(lua, message)
    }

    /// Logs a warning that is no error in any mode, and has no other effect.
    pub(super) fn hint(&self, lua: &Lua, message: &str) -> mlua::Result<()> {
        if !self.wants_advice() {
            return Ok(());
        }
        self.warnings.borrow_mut().advised += 1;
        self.warning(lua, message)
            .and_then(|line| self.session().map(|mut session| session.log.push_advice(&line)))
    }

    /// Returns false once a loop has caused so many warnings that making more would slow it down.
    pub(super) fn wants_advice(&self) -> bool {
        self.warnings.borrow().advised < ADVICE_MAX
    }

    pub(super) fn is_strict_bucket(&self) -> bool {
        self.warnings.borrow().is_strict_bucket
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

    /// Reports a number that may be a rounded integer.
    pub(super) fn check_exact(&self, lua: &Lua, value: &Value) -> mlua::Result<()> {
        if numbers::may_be_rounded(value) {
            self.warn_or_fail(lua, numbers::ROUNDED)
        } else {
            Ok(())
        }
    }

    /// Logs a warning about the running line.
    pub(super) fn warn(&self, lua: &Lua, message: &str) -> mlua::Result<()> {
        self.warning(lua, message)
            .and_then(|line| self.session().map(|mut session| session.log.push_warning(&line)))
    }

    fn warning(&self, lua: &Lua, message: &str) -> mlua::Result<String> {
        self.keeper.note_effect(lua);
        let mut line =
            format!("{WARNING_PREFIX}{}: {message}", script_line(lua).unwrap_or_default());
        self.session()?.secrets.values.mask_text(&mut line);
        Ok(line)
    }

    /// The time of the call in milliseconds since 1970. It does not change while the script runs.
    pub(super) fn now(&self) -> mlua::Result<u64> {
        let mut session = self.session()?;
        (session.observed.inputs.reads_clock, session.observed.inputs.reads_exact_time) =
            (true, true);
        Ok(session.now)
    }

    /// The same in seconds.
    pub(super) fn seconds(&self) -> mlua::Result<u64> {
        let seconds = self.session()?.now / 1000;
        self.note_change((seconds + 1) * 1000).map(|()| seconds)
    }

    /// Notes that a result depends on the clock, and stays the same until this time.
    pub(super) fn note_change(&self, at: u64) -> mlua::Result<()> {
        let inputs = &mut self.session()?.observed.inputs;
        (inputs.reads_clock, inputs.changes_at) =
            (true, Some(inputs.changes_at.unwrap_or(at).min(at)));
        Ok(())
    }

    /// The time by which tokens and keys expire. After a fetch it is later than [`Host::now`], so that a token which was issued
    /// meanwhile is valid. The caller must [note](Host::note_change) when its result changes.
    pub(super) fn expiry_time(&self) -> mlua::Result<u64> {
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
        let key = self.key_text(lua, function, key)?;
        let key = self.session()?.key(key, permission);
        if writes(permission) {
            self.write_or_message(lua, function, key)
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
    pub(super) fn exit(&self, lua: &Lua) -> mlua::Result<()> {
        if self.budget.sampler.is_on()
            || !self.layout.get().is_some_and(|layout| layout.is_last_statement(lua))
        {
            return Err(self.budget.stop());
        }
        self.budget.refund_step();
        Ok(())
    }

    /// As [`Host::or_message`], but raises the message.
    pub(super) fn or_raise<T>(
        &self,
        lua: &Lua,
        function: &str,
        result: Result<T>,
    ) -> mlua::Result<T> {
        self.or_message(result)?
            .map_err(|message| raise(lua, &format!("`kvdb.{function}`: {message}")))
    }
}
