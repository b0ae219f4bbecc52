//! Direct access to Luau's stack, for the functions that make or read many values.
//!
//! Under a memory limit, mlua makes each string, table and field in a protected call of its own, and moves each result to its
//! reference stack. That costs several times the work itself. [`with_stack`] makes one protected call for all of them.
//!
//! This is the only module that uses Luau's C API. Its interface is safe, because it keeps these rules:
//! - Each method checks that its slots exist and have the right type, and makes room before it pushes.
//! - A borrowed string stays on the stack, because every method that could remove it needs `&mut self`.
//! - Only raw operations are offered, so no script code runs meanwhile.
//!
//! A failed allocation is a C++ exception. It unwinds through the closure, and `with_stack` returns it as an error.

#![expect(unsafe_code, reason = "Luau's C API")]

use std::ffi::{CStr, c_int};

use mlua::{FromLuaMulti, IntoLuaMulti, Lua, Value, ffi};

/// The stack of a protected call.
pub(super) struct Stack<'l> {
    lua: &'l Lua,
    state: *mut ffi::lua_State,
}

/// A position on the stack, from 1.
#[derive(Clone, Copy)]
pub(super) struct Slot(c_int);

/// The first two arguments of [`with_stack`].
pub(super) const FIRST: Slot = Slot(1);
pub(super) const SECOND: Slot = Slot(2);

/// The progress of an iteration over a table.
#[derive(Default)]
pub(super) struct Cursor(c_int);

/// Runs `work` on a stack that holds the arguments. Returns its result, and the value that it has left on top.
///
/// The call stack has one more frame meanwhile, so `work` must not make errors that name a script's line.
pub(super) fn with_stack<T, R: FromLuaMulti>(
    lua: &Lua,
    arguments: impl IntoLuaMulti,
    work: impl FnOnce(&mut Stack<'_>) -> mlua::Result<T>,
) -> mlua::Result<(T, R)> {
    let mut result = None;
    // SAFETY: `state` is the running thread, within a frame of its own. Luau is built with exceptions, so an error runs the
    // destructors of `work`.
    let top = unsafe {
        lua.exec_raw(arguments, |state| {
            result = Some(work(&mut Stack { lua, state }));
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

/// Calls `read` with the name of the script that a frame of the call stack belongs to. Returns `None` for a host function.
pub(super) fn with_source<T>(lua: &Lua, level: usize, read: impl FnOnce(&str) -> T) -> Option<T> {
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
    fn top(&self) -> Slot {
        Slot(unsafe { ffi::lua_gettop(self.state) })
    }

    fn index(&self, slot: Slot) -> c_int {
        assert!((1..=self.top().0).contains(&slot.0), "the slot was removed");
        slot.0
    }

    fn kind(&self, slot: Slot) -> c_int {
        unsafe { ffi::lua_type(self.state, self.index(slot)) }
    }

    fn table(&self, slot: Slot) -> c_int {
        assert!(self.is_table(slot), "the slot holds no table");
        slot.0
    }

    /// A table that is below the values that are about to be stored in it.
    fn target(&self, slot: Slot, values: c_int) -> c_int {
        self.index(Slot(slot.0 + values));
        self.table(slot)
    }

    fn reserve(&mut self, slots: c_int) {
        unsafe { ffi::lua_rawcheckstack(self.state, slots) }
    }

    pub(super) fn is_table(&self, slot: Slot) -> bool {
        self.kind(slot) == ffi::LUA_TTABLE
    }

    pub(super) fn is_function(&self, slot: Slot) -> bool {
        self.kind(slot) == ffi::LUA_TFUNCTION
    }

    /// The bytes of a string; `None` for any other value.
    pub(super) fn text(&self, slot: Slot) -> Option<&[u8]> {
        (self.kind(slot) == ffi::LUA_TSTRING).then(|| unsafe {
            let mut length = 0;
            let start = ffi::lua_tolstring(self.state, slot.0, &raw mut length);
            std::slice::from_raw_parts(start.cast(), length)
        })
    }

    /// Copies a value out of the stack. That is cheap only for nil, booleans and numbers.
    pub(super) fn value(&mut self, slot: Slot) -> mlua::Result<Value> {
        self.reserve(4);
        unsafe { ffi::lua_pushvalue(self.state, self.index(slot)) };
        self.lua.exec_raw_lua(|lua| unsafe { lua.pop() })
    }

    /// Removes the value in a slot, and all above it.
    pub(super) fn remove_from(&mut self, slot: Slot) {
        unsafe { ffi::lua_settop(self.state, self.index(slot) - 1) }
    }

    pub(super) fn push(&mut self, value: &Value) -> mlua::Result<()> {
        self.reserve(4);
        self.lua.exec_raw_lua(|lua| unsafe { lua.push_value(value) })
    }

    pub(super) fn push_text(&mut self, text: impl AsRef<[u8]>) {
        let text = text.as_ref();
        self.reserve(1);
        unsafe { ffi::lua_pushlstring_(self.state, text.as_ptr().cast(), text.len()) }
    }

    /// Pushes a new table with room for a few items.
    ///
    /// It has no room for fields: that would change the order of `pairs`, and so the text of `kvdb.json.encode`, which
    /// scripts may have hashed or signed.
    pub(super) fn push_table(&mut self, items: u16) -> Slot {
        self.reserve(1);
        unsafe { ffi::lua_createtable(self.state, items.into(), 0) };
        self.top()
    }

    /// Pushes a new table with room for fields, so that it need not grow while they are set.
    pub(super) fn push_record(&mut self, fields: usize) -> Slot {
        let fields = u16::try_from(fields).unwrap_or(u16::MAX);
        self.reserve(1);
        unsafe { ffi::lua_createtable(self.state, 0, fields.into()) };
        self.top()
    }

    /// Pops a value and, below it, a key, and stores them in a table.
    pub(super) fn pop_field(&mut self, table: Slot) {
        unsafe { ffi::lua_rawset(self.state, self.target(table, 2)) }
    }

    /// Pops a value, and appends it to a table.
    pub(super) fn pop_item(&mut self, table: Slot) {
        let table = self.target(table, 1);
        unsafe { ffi::lua_rawseti_(self.state, table, ffi::lua_objlen_(self.state, table) + 1) }
    }

    /// Sets a field to a string.
    pub(super) fn set_text(&mut self, table: Slot, name: &str, text: impl AsRef<[u8]>) {
        self.push_text(name);
        self.push_text(text);
        self.pop_field(table);
    }

    pub(super) fn set_metatable(&mut self, table: Slot, metatable: Slot) {
        let (table, metatable) = (self.table(table), self.table(metatable));
        self.reserve(1);
        unsafe {
            ffi::lua_pushvalue(self.state, metatable);
            ffi::lua_setmetatable(self.state, table);
        }
    }

    /// The length of a table, without `__len`.
    pub(super) fn len(&self, table: Slot) -> c_int {
        unsafe { ffi::lua_objlen_(self.state, self.table(table)) }
    }

    /// Pushes the item at an index of a table.
    pub(super) fn push_item(&mut self, table: Slot, index: c_int) -> Slot {
        self.reserve(1);
        unsafe { ffi::lua_rawgeti_(self.state, self.table(table), index) };
        self.top()
    }

    /// Pushes a field of a table.
    pub(super) fn push_field(&mut self, table: Slot, name: &str) -> Slot {
        let table = self.table(table);
        self.push_text(name);
        unsafe { ffi::lua_rawget(self.state, table) };
        self.top()
    }

    /// Pushes the metatable of a table, if it has one.
    pub(super) fn push_metatable(&mut self, table: Slot) -> Option<Slot> {
        self.reserve(1);
        (unsafe { ffi::lua_getmetatable(self.state, self.table(table)) } != 0).then(|| self.top())
    }

    /// Returns true if two slots hold the same table.
    pub(super) fn is_same_table(&self, a: Slot, b: Slot) -> bool {
        unsafe { ffi::lua_rawequal(self.state, self.table(a), self.table(b)) != 0 }
    }

    /// Pushes the next key and value of a table, in the order of `pairs`. Returns `None` at the end.
    pub(super) fn push_next(&mut self, table: Slot, cursor: &mut Cursor) -> Option<(Slot, Slot)> {
        self.reserve(2);
        let next = unsafe { ffi::lua_rawiter(self.state, self.table(table), cursor.0) };
        (next >= 0).then(|| {
            cursor.0 = next;
            (Slot(self.top().0 - 1), self.top())
        })
    }
}
