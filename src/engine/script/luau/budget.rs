//! The meter of a call. It counts steps and memory, and ends the call at its limits.
//!
//! Luau calls [`Budget::tick`] at each function call, loop iteration and step of pattern matching. A host
//! function reports its own work with [`Budget::charge`]. Both count steps, which is deterministic, and both
//! ask the [`Watchdog`] every few steps, which is not.
//!
//! The meter is kept in Rust, where no script can reach it. A limit raises a Lua error, and a script can
//! catch that with `pcall`. But the call stays stopped: the next step raises the error again, and so does
//! every host function. The limit is the result of the call, whatever the script returns.
//!
//! The machine refuses memory at its limit without looking for garbage. So the meter collects garbage before:
//! each time that the script has used half of the memory that was left.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use kvdb_rows::error::{Error, Result};
use mlua::{Lua, VmState};

use super::sampler::Sampler;
use super::stack;
use crate::script::limits::{Cost, Limits, Watchdog};

/// Steps from one call of the watchdog to the next while the heap is small.
const WATCHDOG_STEPS: i64 = 64;
/// With a heap of this size, a single operation such as a concatenation can take milliseconds.
const LARGE_HEAP_BYTES: usize = 1 << 20;
/// So with a large heap, a step counts for this many until the next call of the watchdog.
const LARGE_HEAP_WEIGHT: i64 = 16;
/// Part of the memory limit that a script gets at least from one collection of garbage to the next.
const COLLECT_PART_MIN: usize = 64;
/// Bytes that a library function handles in about the time of one step.
const BYTES_PER_STEP: usize = 1024;
/// Size up to which a caught host error does not count as memory, in bytes.
const SMALL_ERROR_BYTES: usize = 2048;
/// No heap has this size.
const NO_STEP: (usize, i64) = (0, 1);
/// Luau's message for an error handler that failed. If a script raises this text, a traceback follows it.
const HANDLER_FAILED: &str = "error in error handling";

#[cfg(test)]
thread_local! {
    /// Counts the calls of [`Budget::stop`], each of which costs an exception.
    pub(in crate::script) static STOPS: Cell<u64> = const { Cell::new(0) };
}

/// A result, or the error message that the script gets.
pub(in crate::script) type OrMessage<T> = std::result::Result<T, String>;

/// The meter of the running call.
pub(crate) struct Budget {
    limits: Limits,
    /// Steps that are left.
    fuel: Cell<u64>,
    /// Steps until the next call of the watchdog.
    until_watchdog: Cell<i64>,
    /// The steps that one step counts for, set for expensive patterns.
    step_weight: Cell<i64>,
    /// The memory in use at the last step, and the weight of that step. While both stay, [`Budget::try_tick`] suffices.
    last_step: Cell<(usize, i64)>,
    /// Memory in use when the call began, less that of the kept modules which it uses.
    idle_bytes: Cell<usize>,
    /// Highest memory in use that a step saw.
    peak_bytes: Cell<usize>,
    /// Memory in use at which garbage is collected.
    collect_bytes: Cell<usize>,
    /// Total size of the large host errors that the script has caught.
    error_bytes: Cell<usize>,
    /// True once the call has ended, by its own choice or by an error: nothing may run any more.
    stopped: Cell<bool>,
    /// The error that ended the call.
    fatal: RefCell<Option<Error>>,
    /// The line of the script at which the call failed.
    place: RefCell<Option<String>>,
    watchdog: RefCell<Option<Rc<dyn Watchdog>>>,
    pub(in crate::script) sampler: Sampler,
}

impl Budget {
    pub(in crate::script) fn new(limits: Limits) -> Self {
        Budget {
            limits,
            fuel: Cell::new(u64::MAX),
            until_watchdog: Cell::new(WATCHDOG_STEPS),
            step_weight: Cell::new(1),
            last_step: Cell::new(NO_STEP),
            idle_bytes: Cell::new(0),
            peak_bytes: Cell::new(0),
            collect_bytes: Cell::new(usize::MAX),
            error_bytes: Cell::new(0),
            stopped: Cell::new(false),
            fatal: RefCell::new(None),
            place: RefCell::new(None),
            watchdog: RefCell::new(None),
            sampler: Sampler::default(),
        }
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Starts the meter for a call.
    pub(in crate::script) fn begin(&self, watchdog: Rc<dyn Watchdog>, idle_bytes: usize) {
        self.fuel.set(self.limits.fuel);
        self.until_watchdog.set(WATCHDOG_STEPS);
        self.step_weight.set(1);
        self.last_step.set(NO_STEP);
        self.idle_bytes.set(idle_bytes);
        self.peak_bytes.set(idle_bytes);
        self.collect_bytes.set(idle_bytes + self.limits.memory_bytes / 2);
        self.error_bytes.set(0);
        self.sampler.reset();
        self.stopped.set(false);
        *self.fatal.borrow_mut() = None;
        *self.place.borrow_mut() = None;
        *self.watchdog.borrow_mut() = Some(watchdog);
    }

    /// The resources that the call has used. `used_bytes` is the memory in use now.
    pub(in crate::script) fn cost(&self, used_bytes: usize) -> Cost {
        let peak = self.peak_bytes.get().max(used_bytes);
        Cost { fuel: self.fuel_used(), memory_bytes: peak.saturating_sub(self.idle_bytes.get()) }
    }

    pub(in crate::script) fn fuel_used(&self) -> u64 {
        self.limits.fuel.saturating_sub(self.fuel.get())
    }

    /// The highest memory in use that the call has seen.
    pub(in crate::script) fn peak_bytes(&self, lua: &Lua) -> usize {
        self.peak_bytes.get().max(lua.used_memory())
    }

    /// Returns true if the call could take this many more steps and bytes.
    pub(in crate::script) fn has_room(&self, lua: &Lua, fuel: u64, bytes: usize) -> bool {
        fuel <= self.fuel.get()
            && lua.used_memory() + bytes <= self.idle_bytes.get() + self.limits.memory_bytes
    }

    /// Counts memory against the call that was in use before it began.
    pub(in crate::script) fn hold_memory(&self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        for level in [&self.idle_bytes, &self.collect_bytes] {
            level.set(level.get().saturating_sub(bytes));
        }
        self.last_step.set(NO_STEP);
        let limit = lua.set_memory_limit(0)?;
        lua.set_memory_limit(limit.saturating_sub(bytes).max(1)).map(drop)
    }

    /// Returns true if the profile wants a sample now. The caller must take it.
    pub(in crate::script) fn is_sample_due(&self) -> bool {
        self.sampler.is_on() && self.sampler.take(self.fuel_used())
    }

    /// Stops the meter, and returns the error that ended the call, if one did.
    pub(in crate::script) fn end(&self) -> Option<Error> {
        self.fuel.set(u64::MAX);
        self.sampler.reset();
        self.stopped.set(false);
        *self.watchdog.borrow_mut() = None;
        self.fatal.borrow_mut().take()
    }

    /// Counts one step if that needs no check, and then returns true. It is several times quicker than a call of [`Budget::tick`].
    #[inline]
    pub(in crate::script) fn try_tick(&self, used: usize) -> bool {
        let ((last_used, weight), fuel) = (self.last_step.get(), self.fuel.get());
        let until_watchdog = self.until_watchdog.get().saturating_sub(weight);
        let is_plain = used == last_used
            && fuel > 0
            && until_watchdog > 0
            && !self.stopped.get()
            && !self.sampler.is_on();
        if is_plain {
            self.fuel.set(fuel - 1);
            self.until_watchdog.set(until_watchdog);
        }
        is_plain
    }

    /// Counts one step of the script. Luau calls this as its interrupt.
    pub(in crate::script) fn tick(&self, lua: &Lua) -> mlua::Result<VmState> {
        self.check_running()?;
        let used = lua.used_memory();
        self.peak_bytes.set(self.peak_bytes.get().max(used));
        let large = used > self.idle_bytes.get() + LARGE_HEAP_BYTES;
        let weight = self.step_weight.get().max(if large { LARGE_HEAP_WEIGHT } else { 1 });
        self.last_step.set((used, weight));
        if used > self.collect_bytes.get() {
            // The next iteration of a loop may reach the same size, and needs another collection.
            self.last_step.set(NO_STEP);
            self.collect_garbage(lua).inspect_err(|_| self.note_location(lua))?;
        }
        self.spend(1, weight).inspect_err(|_| self.note_location(lua))?;
        Ok(VmState::Continue)
    }

    /// Collects garbage, and asks the watchdog afterwards, as this takes time.
    fn collect_garbage(&self, lua: &Lua) -> mlua::Result<()> {
        // mlua clears the interrupted frame to raise an error, so the script must not continue.
        lua.gc_collect().map_err(|_| self.out_of_memory())?;
        let (used, max) = (lua.used_memory(), self.limits.memory_bytes);
        let left = (self.idle_bytes.get() + max).saturating_sub(used);
        self.collect_bytes.set(used + (left / 2).max(max / COLLECT_PART_MIN));
        self.until_watchdog.set(0);
        Ok(())
    }

    /// Notes the line of an error that the script has not caught: it may be a failed allocation.
    pub(in crate::script) fn note_uncaught(&self, lua: &Lua) {
        if !self.stopped.get() {
            self.note_location(lua);
        }
    }

    /// Notes the line of a script that is failing, for the message of a limit. Only the first line counts.
    fn note_location(&self, lua: &Lua) {
        self.place.replace_with(|place| place.take().or_else(|| stack::script_line(lua)));
    }

    /// Adds the line of the script to the error of a limit.
    pub(in crate::script) fn with_location(&self, error: Error) -> Error {
        match (error, self.place.take()) {
            (Error::ScriptLimit { limit, max }, Some(place)) => {
                Error::ScriptLimit { limit, max: format!("{max}, reached in {place}") }
            }
            (error, _) => error,
        }
    }

    /// Fails if the call has ended. Every host function begins with this.
    pub(in crate::script) fn check_running(&self) -> mlua::Result<()> {
        if self.stopped.get() { Err(stopped_error()) } else { Ok(()) }
    }

    /// Counts steps for work of a host function.
    #[inline]
    pub(crate) fn charge(&self, steps: usize) -> mlua::Result<()> {
        self.spend(steps as u64, i64::try_from(steps).unwrap_or(i64::MAX))
    }

    /// Counts steps for bytes that a host function handles.
    #[inline]
    pub(crate) fn charge_bytes(&self, bytes: usize) -> mlua::Result<()> {
        self.charge(1 + bytes / BYTES_PER_STEP)
    }

    /// Counts a caught host error against the memory limit. Its text lives outside of the VM until a garbage
    /// collection, which it does nothing to trigger.
    pub(in crate::script) fn charge_error(&self, error: &mlua::Error) -> mlua::Result<()> {
        let bytes = self.error_bytes.get() + error_bytes(error).saturating_sub(SMALL_ERROR_BYTES);
        self.error_bytes.set(bytes);
        if is_out_of_memory(error) || bytes > self.limits.memory_bytes {
            return Err(self.out_of_memory());
        }
        Ok(())
    }

    /// Makes the watchdog's turn come earlier while a pattern is matched whose steps take long. `work` is the
    /// number of bytes that one step may look at.
    pub(in crate::script) fn weigh_steps(&self, work: usize) {
        let weight = i64::try_from(work >> 16).unwrap_or(i64::MAX);
        self.step_weight.set(weight.clamp(1, WATCHDOG_STEPS));
        self.last_step.set(NO_STEP);
    }

    #[cold]
    fn out_of_fuel(&self) -> mlua::Error {
        self.fuel.set(0);
        self.fail(Error::ScriptLimit { limit: "fuel", max: format!("{} steps", self.limits.fuel) })
    }

    #[inline]
    fn spend(&self, fuel: u64, steps: i64) -> mlua::Result<()> {
        self.fuel.set(self.fuel.get().checked_sub(fuel).ok_or_else(|| self.out_of_fuel())?);
        let left = self.until_watchdog.get().saturating_sub(steps);
        if left > 0 {
            self.until_watchdog.set(left);
            return Ok(());
        }
        self.until_watchdog.set(WATCHDOG_STEPS);
        self.check_watchdog()
    }

    #[inline(never)]
    fn check_watchdog(&self) -> mlua::Result<()> {
        self.sampler.watch(self.fuel_used(), &self.limits);
        let watchdog = self.watchdog.borrow().clone();
        match watchdog.map_or(Ok(()), |watchdog| watchdog.check()) {
            Ok(()) => Ok(()),
            Err(error) => Err(self.fail(error)),
        }
    }

    /// Ends the call with an error that the script cannot catch. Only the first such error counts.
    pub(crate) fn fail(&self, error: Error) -> mlua::Error {
        self.stopped.set(true);
        // The line that met a limit gets the cost since the last sample.
        if self.sampler.is_on() {
            self.sampler.request();
        }
        self.fatal.borrow_mut().get_or_insert(error);
        stopped_error()
    }

    /// Ends the call without an error, for `kvdb.exit` and similar functions.
    pub(crate) fn stop(&self) -> mlua::Error {
        #[cfg(test)]
        STOPS.set(STOPS.get() + 1);
        self.stopped.set(true);
        stopped_error()
    }

    /// Lets the next step be free.
    pub(in crate::script) fn refund_step(&self) {
        self.fuel.set(self.fuel.get().saturating_add(1));
    }

    /// Ends the call because it has no memory left.
    pub(in crate::script) fn out_of_memory(&self) -> mlua::Error {
        self.fail(self.memory_error())
    }

    /// The error for a call that exceeded its memory.
    pub(in crate::script) fn memory_error(&self) -> Error {
        Error::ScriptLimit { limit: "memory", max: format!("{} bytes", self.limits.memory_bytes) }
    }

    /// Checks the error of a host function: ends the call if there is no memory left, and notes the line of the
    /// script if the call has met a limit.
    pub(in crate::script) fn check_limits(&self, lua: &Lua, error: mlua::Error) -> mlua::Error {
        let error = self.classify(lua, error);
        let error = if is_out_of_memory(&error) { self.out_of_memory() } else { error };
        if self.fatal.borrow().is_some() {
            self.note_location(lua);
        }
        error
    }

    /// Turns a failure of mlua's error handler near the limit into a memory error: Luau does not report its cause. A broken
    /// `__tostring` makes the handler fail too, but it cannot run out of memory while less than a third is in use.
    pub(in crate::script) fn classify(&self, lua: &Lua, error: mlua::Error) -> mlua::Error {
        let is_near_limit = || {
            let peak = self.peak_bytes.get().max(lua.used_memory());
            let peak = peak.saturating_sub(self.idle_bytes.get());
            3 * peak + LARGE_HEAP_BYTES > self.limits.memory_bytes
        };
        match error {
            mlua::Error::RuntimeError(text) if text == HANDLER_FAILED && is_near_limit() => {
                mlua::Error::MemoryError(text)
            }
            error => error,
        }
    }

    /// Turns an error of the database into a message for the script if the script can do something about it.
    /// Any other error ends the call.
    pub(crate) fn or_message<T>(&self, result: Result<T>) -> mlua::Result<OrMessage<T>> {
        match result {
            Ok(value) => Ok(Ok(value)),
            Err(
                error @ (Error::Invalid(_)
                | Error::IndexRejected { .. }
                | Error::Forbidden(_)
                | Error::PreconditionFailed(_)
                | Error::Conflict(_)
                | Error::Lease(..)
                | Error::Duplicate { .. }
                | Error::Quota { .. }),
            ) => Ok(Err(error.to_string())),
            Err(error) => Err(self.fail(error)),
        }
    }
}

/// Returns true if the machine had no memory left, even if other errors are wrapped around that one.
pub(in crate::script) fn is_out_of_memory(error: &mlua::Error) -> bool {
    match error {
        // A stack that cannot grow has met the limit, or has 16 MB of values in one frame.
        mlua::Error::MemoryError(_) | mlua::Error::StackError => true,
        mlua::Error::CallbackError { cause, .. } | mlua::Error::WithContext { cause, .. } => {
            is_out_of_memory(cause)
        }
        _ => false,
    }
}

fn error_bytes(error: &mlua::Error) -> usize {
    match error {
        mlua::Error::CallbackError { cause, traceback } => error_bytes(cause) + traceback.len(),
        mlua::Error::RuntimeError(text) => text.len(),
        _ => 0,
    }
}

fn stopped_error() -> mlua::Error {
    mlua::Error::RuntimeError("the script has ended".to_owned())
}
