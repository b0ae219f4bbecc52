//! Direct access to Luau's stack, for the functions that make or read many values.
//!
//! Under a memory limit, mlua makes each string, table and field in a protected call of its own, and moves each result to its
//! reference stack. That costs several times the work itself. [`with_stack`] makes one protected call for all of them.
//!
//! Apart from [`super::layout`], this is the only module that uses Luau's C API. Its interface is safe, because it keeps these rules:
//! - Each method checks that its slots exist and have the right type, and makes room before it pushes.
//! - A borrowed string stays on the stack, because every method that could remove it needs `&mut self`.
//! - Only raw operations are offered. Script code that `work` calls through mlua has frames of its own, and cannot reach these slots.
//!
//! A failed allocation is a C++ exception. It unwinds through the closure, and `with_stack` returns it as an error. Only
//! [`results`] may omit the protected call, and only while there is no memory limit to fail at.

#![expect(unsafe_code, reason = "Luau's C API")]

mod wrappers;

use std::ffi::{CStr, c_int, c_void};
use std::mem::DropGuard;

use mlua::state::RawLua;
use mlua::{
    FromLua, FromLuaMulti, Function, IntoLua, IntoLuaMulti, Lua, MultiValue, Table, Value, ffi,
};

pub(in crate::script) use self::wrappers::{
    PROXY_STATE, to_number, with_check, with_detour, with_hook,
};
use super::fallible::lifting_memory_limit;

/// The stack of a protected call, or of a host function.
pub(crate) struct Stack<'l> {
    lua: &'l Lua,
    state: *mut ffi::lua_State,
    /// The number of slots above the top that are known to exist.
    room: c_int,
}

/// Slots are reserved in steps of this size.
const RESERVED_SLOTS: c_int = 16;

/// A position on the stack, from 1.
#[derive(Clone, Copy)]
pub(crate) struct Slot(c_int);

/// The first three arguments of [`with_stack`].
pub(crate) const FIRST: Slot = Slot(1);
pub(in crate::script) const SECOND: Slot = Slot(2);
pub(in crate::script) const THIRD: Slot = Slot(3);

impl Slot {
    /// The slots above this one.
    pub(in crate::script) fn following(self) -> impl Iterator<Item = Slot> {
        (self.0 + 1..).map(Slot)
    }
}

/// The value in a slot, as far as it can be read without a reference.
pub(in crate::script) enum Peeked<'s> {
    Text(&'s [u8]),
    Number(f64),
    Table,
    Other,
}

/// The progress of an iteration over a table.
#[derive(Default)]
pub(crate) struct Cursor(pub(super) c_int);

/// Runs `work` on a stack that holds the arguments. Returns its result, and the value that it has left on top.
///
/// The call stack has one more frame meanwhile, so `work` must not make errors that name a script's line.
pub(crate) fn with_stack<T, R: FromLuaMulti>(
    lua: &Lua,
    arguments: impl IntoLuaMulti,
    work: impl FnOnce(&mut Stack<'_>) -> mlua::Result<T>,
) -> mlua::Result<(T, R)> {
    let mut result = None;
    // SAFETY: `state` is the running thread, within a frame of its own. Luau is built with exceptions, so an error runs the
    // destructors of `work`.
    let top = unsafe {
        lua.exec_raw(arguments, |state| {
            result = Some(work(&mut Stack { lua, room: 0, state }));
            if ffi::lua_gettop(state) > 1 {
                ffi::lua_replace(state, 1);
                ffi::lua_settop(state, 1);
            }
        })
    };
    // After a failure of `work`, the top value need not be an `R`.
    match result {
        Some(result) => Ok((result?, top?)),
        None => Err(top.err().unwrap_or(mlua::Error::StackError)),
    }
}

/// Calls a function. If it fails, `on_error` runs while the call stack still has the frame that failed. It must not allocate
/// in the VM. There is no other way to find the line of a failed allocation, for which mlua makes no traceback.
pub(in crate::script) fn call_observed<R: FromLuaMulti>(
    lua: &Lua,
    function: &Function,
    on_error: impl FnOnce(),
) -> mlua::Result<R> {
    // SAFETY: the function is the only value on the stack. Luau removes frames only once it has caught the exception.
    unsafe {
        lua.exec_raw(function, |state| {
            let guard = DropGuard::new((), |()| on_error());
            ffi::lua_call(state, 0, ffi::LUA_MULTRET);
            DropGuard::dismiss(guard);
        })
    }
}

/// Bytes that need no allocation unless they are long.
pub(in crate::script) type ShortBytes = smallvec::SmallVec<u8, 96>;

/// An argument of a host function. A string is copied straight from the stack, without a reference to it.
pub(in crate::script) enum Argument {
    Text(ShortBytes),
    Other(Value),
}

impl FromLua for Argument {
    fn from_lua(value: Value, _: &Lua) -> mlua::Result<Self> {
        Ok(match value {
            Value::String(text) => Argument::Text(ShortBytes::from(&*text.as_bytes())),
            other => Argument::Other(other),
        })
    }

    unsafe fn from_stack(index: c_int, lua: &RawLua) -> mlua::Result<Self> {
        // SAFETY: mlua passes a valid index, and the string stays on the stack while it is copied.
        unsafe {
            match text_at(lua.state(), index) {
                Some(text) => Ok(Argument::Text(ShortBytes::from(text))),
                None => Value::from_stack(index, lua).map(Argument::Other),
            }
        }
    }
}

/// Any number of such arguments.
pub(in crate::script) struct Arguments(pub(in crate::script) Vec<Argument>);

impl FromLuaMulti for Arguments {
    fn from_lua_multi(values: MultiValue, _: &Lua) -> mlua::Result<Self> {
        Ok(Arguments(values.into_iter().map(Argument::Other).collect()))
    }

    unsafe fn from_stack_multi(count: c_int, lua: &RawLua) -> mlua::Result<Self> {
        let mut all = Vec::with_capacity(count as usize);
        for index in -count..0 {
            // SAFETY: mlua has put that many values on the stack.
            all.push(unsafe {
                match text_at(lua.state(), index) {
                    // Copies of long strings would evade the memory limit.
                    Some(text) if text.len() <= 64 => Argument::Text(ShortBytes::from(text)),
                    _ => Argument::Other(Value::from_stack(index, lua)?),
                }
            });
        }
        Ok(Arguments(all))
    }
}

/// # Safety
///
/// The index must be valid, and its value must stay on the stack for `'s`.
unsafe fn text_at<'s>(state: *mut ffi::lua_State, index: c_int) -> Option<&'s [u8]> {
    unsafe { (ffi::lua_type(state, index) == ffi::LUA_TSTRING).then(|| string_at(state, index)) }
}

/// # Safety
///
/// As for [`text_at`], and the value must be a string.
unsafe fn string_at<'s>(state: *mut ffi::lua_State, index: c_int) -> &'s [u8] {
    let mut length = 0;
    let start = unsafe { ffi::lua_tolstring(state, index, &raw mut length) };
    unsafe { std::slice::from_raw_parts(start.cast(), length) }
}

/// The results of a host function, which must return them at once.
pub(crate) struct Results(Location);

enum Location {
    /// The values above the first slot, up to the second.
    Stack(Slot, Slot),
    References(MultiValue),
}

/// Returns the values that `work` pushes as the results of the running host function. `bytes` is their approximate size.
///
/// Small values are made directly on the function's own stack, with neither a protected call nor references. So `work` must
/// not cause a Lua error, as by writing to a frozen table: that would end the process.
pub(crate) fn results(
    lua: &Lua,
    bytes: usize,
    work: impl FnOnce(&mut Stack<'_>) -> mlua::Result<()>,
) -> mlua::Result<Results> {
    lifting_memory_limit(lua, bytes, |is_lifted| {
        if is_lifted {
            let mut stack = Stack { lua, room: 0, state: lua.exec_raw_lua(RawLua::state) };
            let below = stack.top();
            work(&mut stack).inspect_err(|_| stack.remove_above(below))?;
            return Ok(Results(Location::Stack(below, stack.top())));
        }
        let mut result = Ok(());
        // SAFETY: as in `with_stack`.
        let values =
            unsafe { lua.exec_raw((), |state| result = work(&mut Stack { lua, room: 0, state })) };
        result.and(values).map(|values| Results(Location::References(values)))
    })
}

/// Runs `work`, which creates only a few small values, and leaves the stack as it was.
pub(in crate::script) fn briefly(
    lua: &Lua,
    work: impl FnOnce(&mut Stack<'_>) -> mlua::Result<()>,
) -> mlua::Result<()> {
    let and_clean = |stack: &mut Stack<'_>| {
        let (below, result) = (stack.top(), work(stack));
        stack.remove_above(below);
        result
    };
    results(lua, 0, and_clean).map(drop)
}

impl Results {
    /// Takes a single result, for a function that has more to do with it.
    pub(in crate::script) fn into_value(self, lua: &Lua) -> mlua::Result<Value> {
        match self.0 {
            Location::References(mut values) => Ok(values.pop_back().unwrap_or_default()),
            Location::Stack(below, top) => {
                let mut stack = Stack { lua, room: 0, state: lua.exec_raw_lua(RawLua::state) };
                stack.value(top).inspect(|_| stack.remove_above(below))
            }
        }
    }
}

impl From<MultiValue> for Results {
    fn from(values: MultiValue) -> Self {
        Results(Location::References(values))
    }
}

impl IntoLuaMulti for Results {
    fn into_lua_multi(self, _: &Lua) -> mlua::Result<MultiValue> {
        match self.0 {
            Location::References(values) => Ok(values),
            Location::Stack(..) => Err(mlua::Error::StackError),
        }
    }

    unsafe fn push_into_stack_multi(self, lua: &RawLua) -> mlua::Result<c_int> {
        // SAFETY: mlua passes the running thread. The count is of values that are on its stack.
        unsafe {
            match self.0 {
                Location::References(values) => values.push_into_stack_multi(lua),
                Location::Stack(Slot(below), Slot(top)) => {
                    assert!(
                        below <= top && top == ffi::lua_gettop(lua.state()),
                        "the stack changed"
                    );
                    Ok(top - below)
                }
            }
        }
    }
}

/// Calls `read` with the name of the script that a frame of the call stack belongs to. Returns `None` for a host function.
pub(in crate::script) fn with_source<T>(
    lua: &Lua,
    level: usize,
    read: impl FnOnce(&str) -> T,
) -> Option<T> {
    let level = c_int::try_from(level).ok()?;
    // SAFETY: with "s", Luau allocates nothing and sets both texts. They live as long as `frame` and the running function.
    lua.exec_raw_lua(|lua| unsafe {
        let mut frame: ffi::lua_Debug = std::mem::zeroed();
        let is_found = ffi::lua_getinfo(lua.state(), level, c"s".as_ptr(), &raw mut frame) != 0;
        let name = (is_found && CStr::from_ptr(frame.what) != c"C")
            .then(|| CStr::from_ptr(frame.short_src));
        Some(read(name?.to_str().ok()?))
    })
}

// SAFETY, for each block below: `state` is valid for as long as the `Stack` exists, and the rules of this module hold.
impl Stack<'_> {
    /// The slot of the last value.
    pub(in crate::script) fn top(&self) -> Slot {
        Slot(unsafe { ffi::lua_gettop(self.state) })
    }

    fn index(&self, slot: Slot) -> c_int {
        assert!((1..=self.top().0).contains(&slot.0), "the slot was removed");
        slot.0
    }

    fn kind(&self, slot: Slot) -> c_int {
        // Luau compares a positive index with the top itself.
        let kind = (slot.0 > 0).then(|| unsafe { ffi::lua_type(self.state, slot.0) });
        kind.filter(|kind| *kind != ffi::LUA_TNONE).expect("the slot was removed")
    }

    fn table(&self, slot: Slot) -> c_int {
        assert!(self.is_table(slot), "the slot holds no table");
        slot.0
    }

    /// A slot that has at least this many values above it.
    fn below(&self, slot: Slot, values: c_int) -> c_int {
        assert!(slot.0 > 0, "the slot was removed");
        self.index(Slot(slot.0 + values)) - values
    }

    /// A table that is below the values that are about to be stored in it.
    fn target(&self, slot: Slot, values: c_int) -> c_int {
        self.table(Slot(self.below(slot, values)))
    }

    fn reserve(&mut self, slots: c_int) {
        if self.room < slots {
            self.room = slots.max(RESERVED_SLOTS);
            unsafe { ffi::lua_rawcheckstack(self.state, self.room) }
        }
        self.room -= slots;
    }

    pub(in crate::script) fn is_table(&self, slot: Slot) -> bool {
        self.kind(slot) == ffi::LUA_TTABLE
    }

    pub(crate) fn is_function(&self, slot: Slot) -> bool {
        self.kind(slot) == ffi::LUA_TFUNCTION
    }

    /// The bytes of a string; `None` for any other value.
    pub(crate) fn text(&self, slot: Slot) -> Option<&[u8]> {
        (self.kind(slot) == ffi::LUA_TSTRING).then(|| unsafe { string_at(self.state, slot.0) })
    }

    pub(in crate::script) fn peek(&self, slot: Slot) -> Peeked<'_> {
        match self.kind(slot) {
            ffi::LUA_TSTRING => Peeked::Text(unsafe { string_at(self.state, slot.0) }),
            ffi::LUA_TNUMBER => Peeked::Number(unsafe { ffi::lua_tonumber(self.state, slot.0) }),
            ffi::LUA_TTABLE => Peeked::Table,
            _ => Peeked::Other,
        }
    }

    pub(in crate::script) fn push_number(&mut self, number: f64) {
        self.reserve(1);
        unsafe { ffi::lua_pushnumber(self.state, number) };
    }

    /// Copies a value out of the stack. That is cheap only for nil, booleans and numbers.
    pub(crate) fn value(&mut self, slot: Slot) -> mlua::Result<Value> {
        if let Peeked::Number(number) = self.peek(slot)
            && f64::from(number as i32).to_bits() == number.to_bits()
        {
            return Ok(Value::Integer(number as i64));
        }
        self.reserve(4);
        unsafe { ffi::lua_pushvalue(self.state, self.index(slot)) };
        self.lua.exec_raw_lua(|lua| unsafe { lua.pop() })
    }

    /// Removes the value in a slot, and all above it.
    pub(crate) fn remove_from(&mut self, slot: Slot) {
        unsafe { ffi::lua_settop(self.state, self.index(slot) - 1) }
    }

    /// Removes the values above a slot, if there are any.
    pub(in crate::script) fn remove_above(&mut self, slot: Slot) {
        unsafe { ffi::lua_settop(self.state, slot.0.min(self.top().0)) }
    }

    pub(crate) fn push(&mut self, value: &Value) -> mlua::Result<()> {
        self.push_reference(value).map(drop)
    }

    /// Pushes a table, a function or a string that Rust refers to.
    pub(in crate::script) fn push_reference(&mut self, value: impl IntoLua) -> mlua::Result<Slot> {
        self.reserve(4);
        self.lua.exec_raw_lua(|lua| unsafe { lua.push(value) })?;
        Ok(self.top())
    }

    /// Pushes the value in a slot again.
    pub(in crate::script) fn push_copy(&mut self, slot: Slot) {
        self.reserve(1);
        unsafe { ffi::lua_pushvalue(self.state, self.index(slot)) }
    }

    pub(crate) fn push_text(&mut self, text: impl AsRef<[u8]>) {
        let text = text.as_ref();
        self.reserve(1);
        unsafe { ffi::lua_pushlstring_(self.state, text.as_ptr().cast(), text.len()) }
    }

    /// Pushes a new table with room for a few items.
    ///
    /// It has no room for fields: that would change the order of `pairs`, and so the text of `kvdb.json.encode`, which
    /// scripts may have hashed or signed.
    pub(crate) fn push_table(&mut self, items: u16) -> Slot {
        self.reserve(1);
        unsafe { ffi::lua_createtable(self.state, items.into(), 0) };
        self.top()
    }

    /// Pushes a new table with room for fields, so that it need not grow while they are set.
    pub(crate) fn push_record(&mut self, fields: usize) -> Slot {
        let fields = u16::try_from(fields).unwrap_or(u16::MAX);
        self.reserve(1);
        unsafe { ffi::lua_createtable(self.state, 0, fields.into()) };
        self.top()
    }

    /// Pops a shape, which is a list of a table and the names of its fields. Replaces `table` and the values above it by a
    /// copy of that table with those values.
    pub(in crate::script) fn pop_shape(&mut self, table: Slot) {
        let shape = self.top();
        let model = self.push_item(shape, 1);
        self.reserve(3);
        unsafe {
            ffi::lua_clonetable(self.state, self.table(model));
            for value in self.below(table, 3) + 1..shape.0 {
                ffi::lua_rawgeti_(self.state, shape.0, value - table.0 + 1);
                ffi::lua_pushvalue(self.state, value);
                ffi::lua_rawset(self.state, -3);
            }
            ffi::lua_replace(self.state, table.0);
            ffi::lua_settop(self.state, table.0);
        }
    }

    /// Pops a value, and puts it into a slot below it.
    pub(in crate::script) fn pop_into(&mut self, slot: Slot) {
        unsafe { ffi::lua_replace(self.state, self.below(slot, 1)) }
    }

    /// Pops a value and, below it, a key, and stores them in a table.
    pub(crate) fn pop_field(&mut self, table: Slot) {
        unsafe { ffi::lua_rawset(self.state, self.target(table, 2)) }
    }

    /// Pops a value, and appends it to a table.
    pub(crate) fn pop_item(&mut self, table: Slot) {
        let table = self.target(table, 1);
        unsafe { ffi::lua_rawseti_(self.state, table, ffi::lua_objlen_(self.state, table) + 1) }
    }

    /// Sets a field to a string.
    pub(crate) fn set_text(&mut self, table: Slot, name: &str, text: impl AsRef<[u8]>) {
        self.push_text(name);
        self.push_text(text);
        self.pop_field(table);
    }

    /// Sets a field to a number.
    pub(crate) fn set_number(&mut self, table: Slot, name: &str, number: u64) {
        self.push_text(name);
        self.push_number(number as f64);
        self.pop_field(table);
    }

    pub(crate) fn set_metatable(&mut self, table: Slot, metatable: Slot) {
        self.push_copy(metatable);
        self.pop_metatable(table);
    }

    /// Pops a table, and makes it the metatable of another.
    pub(in crate::script) fn pop_metatable(&mut self, table: Slot) {
        self.table(self.top());
        unsafe { ffi::lua_setmetatable(self.state, self.target(table, 1)) };
    }

    /// Pops a table, and makes it the globals of a function. Luau may then cache what it finds in the libraries behind it.
    pub(in crate::script) fn pop_environment(&mut self, function: Slot) {
        assert!(function.0 < self.top().0 && self.is_function(function), "no function below");
        unsafe {
            ffi::lua_setsafeenv(self.state, self.table(self.top()), 1);
            ffi::lua_setfenv(self.state, function.0);
        }
    }

    /// The length of a table, without `__len`.
    pub(in crate::script) fn len(&self, table: Slot) -> c_int {
        unsafe { ffi::lua_objlen_(self.state, self.table(table)) }
    }

    /// Pushes the item at an index of a table.
    pub(in crate::script) fn push_item(&mut self, table: Slot, index: c_int) -> Slot {
        self.reserve(1);
        unsafe { ffi::lua_rawgeti_(self.state, self.table(table), index) };
        self.top()
    }

    /// Pushes a field of a table.
    pub(in crate::script) fn push_field(&mut self, table: Slot, name: impl AsRef<[u8]>) -> Slot {
        let table = self.table(table);
        self.push_text(name);
        unsafe { ffi::lua_rawget(self.state, table) };
        self.top()
    }

    /// The same for a name that is on the stack.
    pub(in crate::script) fn push_field_at(&mut self, table: Slot, name: Slot) -> Slot {
        self.push_copy(name);
        unsafe { ffi::lua_rawget(self.state, self.target(table, 1)) };
        self.top()
    }

    /// Pushes the metatable of a table, if it has one.
    pub(in crate::script) fn push_metatable(&mut self, table: Slot) -> Option<Slot> {
        self.reserve(1);
        (unsafe { ffi::lua_getmetatable(self.state, self.table(table)) } != 0).then(|| self.top())
    }

    /// Returns true if a slot holds this table.
    pub(in crate::script) fn holds(&self, slot: Slot, table: &Table) -> bool {
        unsafe { ffi::lua_topointer(self.state, self.index(slot)) == table.to_pointer() }
    }

    pub(super) fn table_address(&self, table: Slot) -> *const c_void {
        unsafe { ffi::lua_topointer(self.state, self.table(table)) }
    }

    /// Pushes the next key and value of a table, in the order of `pairs`. Returns `None` at the end.
    pub(crate) fn push_next(&mut self, table: Slot, cursor: &mut Cursor) -> Option<(Slot, Slot)> {
        self.reserve(2);
        let next = unsafe { ffi::lua_rawiter(self.state, self.table(table), cursor.0) };
        (next >= 0).then(|| {
            cursor.0 = next;
            let top = self.top();
            (Slot(top.0 - 1), top)
        })
    }
}
