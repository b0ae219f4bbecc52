//! Everything that relies on the private memory layout of Luau or mlua.
//!
//! `Cargo.toml` pins both versions, and each VM [verifies](Layout::verify) the layouts against values that it knows. No script
//! runs on a VM that fails this check. Tests also run without a [`Layout`]: then modules are not kept and every step goes
//! through mlua, which is slower but the same.

#![expect(unsafe_code, reason = "the private layouts of Luau and mlua")]

use std::collections::HashSet;
use std::ffi::{c_int, c_void};
use std::mem::MaybeUninit;

use mlua::{Function, Lua, Table, Value, Variadic, ffi};

use super::bytecode::LONG;
use super::raw::{Cursor, PROXY_STATE, Peeked, Slot, Stack};

// These are the beginnings of the structures in Luau's `lobject.h` and `lstate.h`.

#[repr(C)]
struct TValue(*const UpVal, c_int, c_int);

#[repr(C)]
struct Node {
    value: TValue,
    key: *const TString,
    _rest_of_key: c_int,
    /// The key's type is in the low four bits of the first byte.
    key_type_and_next: [u8; 4],
}

#[repr(C)]
struct TString {
    _header_and_hash: [u32; 5],
    length: u32,
    bytes: [u8; 0],
}

#[repr(C)]
struct LuaTable {
    /// These change in a garbage collection, or are a cache that no script can observe.
    _volatile: [u8; 4],
    shape: Shape,
    /// The last length of the array, which decides what `#` returns if there are gaps; or the last free node.
    hint: c_int,
    parts: Parts,
}

#[derive(Clone, Copy, PartialEq)]
#[repr(C)]
struct Shape {
    readonly_and_safeenv: [u8; 2],
    log2_nodes: u8,
    node_mask: u8,
    items: u32,
}

#[derive(Clone, Copy, PartialEq)]
#[repr(C)]
struct Parts {
    metatable: *const c_void,
    array: *const TValue,
    nodes: *const Node,
}

#[repr(C)]
struct UpVal {
    _header: usize,
    value: *const TValue,
    closed: TValue,
}

#[repr(C)]
struct Closure {
    _header_environment_and_code: [usize; 4],
    upvalues: [TValue; 0],
}

#[repr(C)]
struct State([usize; 4], *const CallInfo);

#[repr(C)]
struct CallInfo {
    registers: *const TValue,
    function: *const TValue,
    _top_and_code: [usize; 2],
    next_instruction: *const u32,
    wanted_results: c_int,
}

/// The opcodes with which a function ends.
const CLOSE_UPVALUES: u8 = 11;
const RETURN: u8 = 22;
const CALL: u8 = 21;
/// A call with a second word. Without a native compiler, the VM sets that word to `SEALED` before it makes the call.
const CALL_WITH_FEEDBACK: u8 = 87;
const SEALED: u32 = u32::MAX;

unsafe extern "C" {
    /// Unlike a comparison of slices, it may read the padding of values.
    fn memcmp(a: *const c_void, b: *const c_void, bytes: usize) -> c_int;
}

/// Makes values whose bytes show whether the structures above are right.
const PROBE: &str = "local wanted, cell = ..., 0
cell = 1.5
local _, _, _ = wanted(3)
wanted(0)
local list, short = setmetatable(table.create(4, 2.5), {}), table.create(4, 2.5)
list.a, list.b, short[2], short[3], short[4] = 3.5, 3.5, nil
return list, getmetatable(list), short, function() return cell end, #short";

/// Proof that a VM has the expected layouts.
#[derive(Clone, Copy)]
pub(in crate::script) struct Layout(());

impl Layout {
    /// Checks a new VM. A wrong offset reads another field of the same object, and no pointer is followed before it is confirmed.
    pub(super) fn verify(
        lua: &Lua,
        load: impl FnOnce(&str) -> mlua::Result<Function>,
    ) -> mlua::Result<Option<Self>> {
        let probe = load(PROBE)?;
        let last_instruction = std::cell::Cell::new(None);
        let wanted = lua.create_function(move |lua, expected: c_int| {
            // SAFETY: the thread is larger than `State`. Its frame is read only if it lies in the thread's array of frames.
            let is_right = lua.exec_raw_lua(|lua| unsafe {
                let (state, words) = (lua.state().cast::<State>(), lua.state().cast::<usize>());
                let frames = *words.add(8)..*words.add(7);
                frames.len() < 1 << 16
                    && frames.contains(&(*state).1.addr())
                    && (*(*state).1).wanted_results == expected
                    && {
                        // No other field of the caller's frame advances by a few instructions from one call to the next.
                        let next = (*(*state).1.sub(1)).next_instruction.addr();
                        last_instruction
                            .replace(Some(next))
                            .is_none_or(|last| (last + 4..last + 32).contains(&next))
                    }
            });
            is_right.then_some(()).ok_or(mlua::Error::StackError)
        })?;
        let Ok((list, metatable, short, function)) =
            probe.call::<(Table, Table, Table, Function)>(wanted)
        else {
            return Ok(None);
        };
        list.set_readonly(true);
        // SAFETY: both objects are alive, and as large as the structures. Each condition confirms the pointer that the next follows.
        let is_right = unsafe {
            let (table, cell) =
                (&*list.to_pointer().cast::<LuaTable>(), upvalue(function.to_pointer(), 0));
            let is = |value: *const TValue, number: f64| {
                *value.cast::<f64>() == number && (*value).2 == ffi::LUA_TNUMBER
            };
            let shape =
                Shape { readonly_and_safeenv: [1, 0], log2_nodes: 1, node_mask: 1, items: 4 };
            (table.shape, table.parts.metatable) == (shape, metatable.to_pointer())
                && is(table.parts.array, 2.5)
                && (0..2).map(|at| &*table.parts.nodes.add(at)).all(|node| {
                    is(&raw const node.value, 3.5)
                        && c_int::from(node.key_type_and_next[0] & 15) == ffi::LUA_TSTRING
                        && (*node.key).length == 1
                        && matches!(text(node.key), b"a" | b"b")
                })
                && (*short.to_pointer().cast::<LuaTable>()).hint == -1
                && (ffi::LUA_TTHREAD + 1..32).contains(&(*cell).2)
                && (*(*cell).0).value == &raw const (*(*cell).0).closed
                && is((*(*cell).0).value, 1.5)
                && *heap_size(lua.exec_raw_lua(|lua| lua.state())) == lua.used_memory()
        };
        Ok(is_right.then_some(Layout(())))
    }

    /// Returns true if the caller of the running host function takes at most one result.
    pub(in crate::script) fn wants_one_result(self, lua: &Lua) -> bool {
        // SAFETY: the layout is verified, and a running thread always has a frame.
        lua.exec_raw_lua(|lua| {
            matches!(unsafe { (*(*lua.state().cast::<State>()).1).wanted_results }, 0 | 1)
        })
    }

    /// Returns true if the top level of the script has called the running host function, and returns right after it.
    pub(in crate::script) fn is_last_statement(self, lua: &Lua) -> bool {
        // SAFETY: the layout is verified. The script's frame is next to that of `raw::call_observed`, and its code ends
        // with `RETURN`.
        !is_in_coroutine(lua)
            && lua.exec_raw_lua(|lua| unsafe {
                let frame = (*lua.state().cast::<State>()).1;
                // Operators and loops also call functions, but take a fixed number of results.
                ffi::lua_stackdepth(lua.state()) == 3 && (*frame).wanted_results <= 0 && {
                    let next = (*frame.sub(1)).next_instruction;
                    *next.add(usize::from(*next as u8 == CLOSE_UPVALUES)) as u8 == RETURN
                }
            })
    }

    /// Passes the next fields of a table to `take` without pushing them, for as long as their names are strings, their values
    /// are strings or numbers, and it returns true. `take` must not use the VM.
    pub(in crate::script) fn take_plain_fields<E>(
        self,
        stack: &Stack<'_>,
        (table, cursor): (Slot, &mut Cursor),
        mut take: impl FnMut(&[u8], Peeked<'_>) -> Result<bool, E>,
    ) -> Result<(), E> {
        // SAFETY: the layout is verified. The stack keeps the table alive, and nothing changes it meanwhile.
        unsafe {
            let LuaTable { shape, parts, .. } = &*stack.table_address(table).cast::<LuaTable>();
            let nodes = std::slice::from_raw_parts(parts.nodes, 1 << shape.log2_nodes);
            // A cursor counts the items of the array, and then the nodes.
            let passed = (cursor.0 as usize).checked_sub(shape.items as usize);
            for node in nodes.iter().skip(passed.unwrap_or(nodes.len())) {
                let value = &raw const node.value;
                let is_taken = match (c_int::from(node.key_type_and_next[0] & 15), node.value.2) {
                    (_, ffi::LUA_TNIL) => true,
                    (ffi::LUA_TSTRING, ffi::LUA_TSTRING) => {
                        take(text(node.key), Peeked::Text(text(*value.cast())))?
                    }
                    (ffi::LUA_TSTRING, ffi::LUA_TNUMBER) => {
                        take(text(node.key), Peeked::Number(*value.cast()))?
                    }
                    _ => false,
                };
                if !is_taken {
                    break;
                }
                cursor.0 += 1;
            }
        }
        Ok(())
    }

    /// Asks `step` before the interrupt that mlua has set, with the memory in use. If it returns true, the step is done.
    /// `step` must neither panic nor use the VM.
    pub(super) fn precede_interrupt<F: Fn(usize) -> bool + 'static>(self, lua: &Lua, step: F) {
        struct Meter<F>(F, *const usize, ffi::lua_InterruptFunction);
        unsafe extern "C-unwind" fn interrupt<F: Fn(usize) -> bool>(
            state: *mut ffi::lua_State,
            gc: c_int,
        ) {
            // mlua ignores the interrupts of the collector too, which are the only ones while a VM is closed.
            if gc >= 0 {
                return;
            }
            // SAFETY: the main thread's data is the meter, which lives as long as the VM. So does the allocator's count.
            unsafe {
                let thread_data = ffi::lua_getthreaddata(state);
                let data = if thread_data.is_null() {
                    ffi::lua_getthreaddata(ffi::lua_mainthread(state))
                } else {
                    thread_data
                };
                let Meter(step, heap, slow) = &*data.cast::<Meter<F>>();
                if !step(**heap) {
                    slow(state, gc);
                }
            }
        }
        // SAFETY: mlua does not use the data of threads, and the VM owns the meter, whose address never changes.
        let meter = lua.exec_raw_lua(|lua| unsafe {
            let (main, callbacks) =
                (ffi::lua_mainthread(lua.state()), ffi::lua_callbacks(lua.state()));
            let meter = std::rc::Rc::new(Meter(step, heap_size(main), (*callbacks).interrupt?));
            ffi::lua_setthreaddata(main, std::rc::Rc::as_ptr(&meter).cast_mut().cast());
            (*callbacks).interrupt = Some(interrupt::<F>);
            Some(meter)
        });
        lua.set_app_data(meter);
    }

    /// Records all objects that the roots reach, except those that are `known`. It stops at `bytes_max`.
    pub(in crate::script) fn record(
        self,
        lua: &Lua,
        roots: Vec<Value>,
        known: &dyn Fn(usize) -> bool,
        bytes_max: usize,
    ) -> mlua::Result<Snapshot> {
        let (anchor, contents) = (lua.create_table()?, Contents::default());
        let mut walk = Walk { contents, known, bytes_max };
        // SAFETY: the layout is verified. The frame holds the anchor and the roots, and the walk runs no script code.
        unsafe { lua.exec_raw::<()>((&anchor, Variadic::from(roots)), |state| walk.run(state))? };
        Ok(Snapshot { anchor, contents: walk.contents })
    }
}

/// An instruction of a function that is on the stack. It must not outlive the running host function.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Instruction(*const u32);

impl Instruction {
    /// The call that the function at a level is making. `None` if that is no Lua function, or if an operator has called.
    pub(super) fn pending_call(lua: &Lua, level: usize) -> Option<Self> {
        lua.inspect_stack(level, |frame| frame.source().what != "C")
            .filter(|is_lua| *is_lua && level > 0)?;
        // SAFETY: the VM's layout is verified. The frame exists, and as a Lua function it has run an instruction.
        let (last, wanted) = lua.exec_raw_lua(|lua| unsafe {
            let frame = (*lua.state().cast::<State>()).1.sub(level);
            (Instruction((*frame).next_instruction.sub(1)), (*frame.add(1)).wanted_results)
        });
        // No instruction begins with `SEALED`, so a word precedes it.
        let (call, expected) = match last.word() {
            SEALED => (last.after(-1), CALL_WITH_FEEDBACK),
            _ => (last, CALL),
        };
        // The second word of another instruction never has both the opcode and the count.
        let [operation, _, _, count] = call.word().to_le_bytes();
        (operation == expected && c_int::from(count) - 1 == wanted).then_some(call)
    }

    pub(super) fn word(self) -> u32 {
        // SAFETY: the code is our own compiler's, whose jumps stay within a function, and whose paths all end with a return.
        unsafe { *self.0 }
    }

    /// The instruction that follows this one in the code.
    pub(super) fn next(self) -> Self {
        self.after(1 + i32::from(LONG.contains(&self.word().to_le_bytes()[0])))
    }

    /// The word at a distance. The caller may only follow the flow of the code.
    pub(super) fn after(self, words: i32) -> Self {
        Instruction(self.0.wrapping_offset(words as isize))
    }
}

/// The function in a register and its first argument, if that is a number, and if both wait for the pending call at a level.
pub(super) fn waiting_call(
    lua: &Lua,
    level: usize,
    register: usize,
) -> Option<(*const c_void, f64)> {
    let pending = usize::from(Instruction::pending_call(lua, level)?.word().to_le_bytes()[1]);
    // SAFETY: both frames exist. The position of the called function confirms the registers, and those below it are in use.
    lua.exec_raw_lua(|lua| unsafe {
        let frame = (*lua.state().cast::<State>()).1.sub(level);
        let is_waiting = register + 1 < pending
            && (*frame).registers.wrapping_add(pending) == (*frame.add(1)).function;
        let function = is_waiting.then(|| (*frame).registers.add(register))?;
        ((*function).2 == ffi::LUA_TFUNCTION && (*function.add(1)).2 == ffi::LUA_TNUMBER)
            .then(|| ((*function).0.cast(), *function.add(1).cast::<f64>()))
    })
}

/// Returns true if the running code belongs to a coroutine.
pub(in crate::script) fn is_in_coroutine(lua: &Lua) -> bool {
    // SAFETY: mlua passes the running thread.
    lua.exec_raw_lua(|lua| unsafe { ffi::lua_mainthread(lua.state()) != lua.state() })
}

/// mlua's allocator has this count at the start of its state.
unsafe fn heap_size(state: *mut ffi::lua_State) -> *const usize {
    let mut data = std::ptr::null_mut();
    // SAFETY: the caller passes a live thread.
    unsafe { ffi::lua_getallocf(state, &raw mut data) };
    data.cast()
}

unsafe fn text<'t>(string: *const TString) -> &'t [u8] {
    // SAFETY: the caller passes a string that lives for `'t`.
    unsafe {
        std::slice::from_raw_parts((&raw const (*string).bytes).cast(), (*string).length as usize)
    }
}

unsafe fn upvalue(closure: *const c_void, index: usize) -> *const TValue {
    // SAFETY: the caller passes a Lua function that has this upvalue.
    unsafe { (&raw const (*closure.cast::<Closure>()).upvalues).cast::<TValue>().add(index) }
}

/// The bytes of everything that can change in a graph of objects. Equal values would not do: a table that was filled and
/// cleared has another order in `pairs`.
pub(in crate::script) struct Snapshot {
    /// It keeps each object alive, so that the addresses stay valid, and no other object gets one of them.
    anchor: Table,
    pub(in crate::script) contents: Contents,
}

#[derive(Default)]
pub(in crate::script) struct Contents {
    /// The addresses of the objects.
    pub(in crate::script) objects: HashSet<usize>,
    /// The approximate size of the strings, and that of the other objects.
    pub(in crate::script) string_bytes: usize,
    pub(in crate::script) object_bytes: usize,
    /// The first object whose changes would go unnoticed.
    pub(in crate::script) opaque: Option<&'static str>,
    tables: Vec<(*mut LuaTable, Shape, c_int, Parts)>,
    spans: Vec<(*const u8, usize)>,
    bytes: Vec<MaybeUninit<u8>>,
}

impl Snapshot {
    /// Returns true if no object has changed. Taking a length changes a table's hint; with `resets_hints` that is undone.
    pub(in crate::script) fn is_unchanged(&self, resets_hints: bool) -> bool {
        // This panics if the VM has been closed.
        assert!(!self.anchor.to_pointer().is_null());
        let (Contents { tables, spans, bytes, .. }, mut copy) = (&self.contents, 0);
        // SAFETY: the anchor keeps the tables and closures alive. A span is read only after the tables have shown that they
        // still have their parts. The only write makes a table equal to a state that it has had.
        unsafe {
            let is_same = tables.iter().all(|&(table, shape, hint, parts)| {
                ((*table).shape, (*table).parts) == (shape, parts)
                    && (resets_hints || (*table).hint == hint)
            }) && spans.iter().all(|&(start, length)| {
                copy += length;
                memcmp(start.cast(), bytes.as_ptr().add(copy - length).cast(), length) == 0
            });
            if is_same && resets_hints {
                tables.iter().for_each(|&(table, _, hint, _)| (*table).hint = hint);
            }
            is_same
        }
    }
}

/// Visits objects through Luau's API. The anchor in slot 1 is also the list of those that are left to visit.
struct Walk<'w> {
    contents: Contents,
    known: &'w dyn Fn(usize) -> bool,
    bytes_max: usize,
}

// SAFETY, for each method: the caller passes a running thread whose frame has the anchor in slot 1. A C function has room for
// 20 more values, of which at most 4 are pushed. Objects are read only while the anchor holds them, and with a verified layout.
impl Walk<'_> {
    unsafe fn run(&mut self, state: *mut ffi::lua_State) {
        unsafe {
            while ffi::lua_gettop(state) > 1 {
                self.reach(state);
            }
            let mut visited = 0;
            while (visited as usize) < self.contents.objects.len() && !self.is_full() {
                visited += 1;
                match ffi::lua_rawgeti_(state, 1, visited) {
                    ffi::LUA_TSTRING => {
                        self.contents.string_bytes += 24 + ffi::lua_objlen(state, 2)
                    }
                    ffi::LUA_TTABLE => self.table(state),
                    ffi::LUA_TFUNCTION => self.function(state),
                    ffi::LUA_TTHREAD => self.refuse("a coroutine"),
                    _ => self.refuse("an int64 or another userdata"),
                }
                ffi::lua_settop(state, 1);
            }
        }
    }

    fn is_full(&self) -> bool {
        self.contents.string_bytes + self.contents.object_bytes > self.bytes_max
    }

    fn refuse(&mut self, what: &'static str) {
        self.contents.opaque.get_or_insert(what);
    }

    /// Pops a value, and adds it to the anchor if it is a new object.
    unsafe fn reach(&mut self, state: *mut ffi::lua_State) {
        unsafe {
            let (kind, address) = (ffi::lua_type(state, -1), ffi::lua_topointer(state, -1));
            if kind == ffi::LUA_TLIGHTUSERDATA && address == PROXY_STATE.0 {
                self.refuse("decoded JSON with a long number");
            }
            let objects = &mut self.contents.objects;
            if kind >= ffi::LUA_TSTRING
                && !(self.known)(address.addr())
                && objects.insert(address.addr())
            {
                ffi::lua_rawseti_(state, 1, objects.len() as c_int);
            } else {
                ffi::lua_pop(state, 1);
            }
        }
    }

    unsafe fn copy(&mut self, start: *const u8, length: usize) {
        if length > 0 {
            self.contents.spans.push((start, length));
            self.contents
                .bytes
                .extend_from_slice(unsafe { std::slice::from_raw_parts(start.cast(), length) });
        }
    }

    unsafe fn table(&mut self, state: *mut ffi::lua_State) {
        unsafe {
            let table = ffi::lua_topointer(state, 2).cast::<LuaTable>().cast_mut();
            let (shape, parts) = ((*table).shape, (*table).parts);
            let (array_bytes, nodes) =
                (shape.items as usize * size_of::<TValue>(), 1_usize << shape.log2_nodes);
            self.contents.object_bytes += 16 + array_bytes + nodes * size_of::<Node>();
            if self.is_full() {
                return;
            }
            self.contents.tables.push((table, shape, (*table).hint, parts));
            self.copy(parts.array.cast(), array_bytes);
            let mut start = parts.nodes.cast::<u8>();
            for node in (0..nodes).map(|at| parts.nodes.add(at)) {
                // The collector marks the key of a nil value as dead, at any time. That can only change the order of fields that are added later.
                if (*node).value.2 == ffi::LUA_TNIL
                    && c_int::from((*node).key_type_and_next[0] & 15) >= ffi::LUA_TSTRING
                {
                    let key_type = (&raw const (*node).key_type_and_next).cast::<u8>();
                    self.copy(start, key_type.offset_from_unsigned(start));
                    start = key_type.add(1);
                }
            }
            self.copy(start, parts.nodes.add(nodes).cast::<u8>().offset_from_unsigned(start));
            if ffi::lua_getmetatable(state, 2) != 0 {
                self.reach(state);
            }
            let mut cursor = ffi::lua_rawiter(state, 2, 0);
            while cursor >= 0 {
                self.reach(state);
                self.reach(state);
                cursor = ffi::lua_rawiter(state, 2, cursor);
            }
        }
    }

    unsafe fn function(&mut self, state: *mut ffi::lua_State) {
        unsafe {
            let is_native = ffi::lua_iscfunction(state, 2) != 0;
            if is_native {
                self.refuse("an iterator");
            }
            self.contents.object_bytes += size_of::<Closure>();
            ffi::lua_getfenv(state, 2);
            self.reach(state);
            for index in (0_u8..u8::MAX).take_while(|index| {
                !ffi::lua_getupvalue(state, 2, c_int::from(*index) + 1).is_null()
            }) {
                self.contents.object_bytes += size_of::<TValue>();
                let held = upvalue(ffi::lua_topointer(state, 2), index.into());
                // A local that is assigned anywhere has a cell. Others are copied into the closure, and cannot change.
                if !is_native && (*held).2 != ffi::lua_type(state, -1) {
                    let cell = (*held).0;
                    match (*cell).value == &raw const (*cell).closed {
                        true => self.copy((*cell).value.cast(), size_of::<TValue>()),
                        false => self.refuse("a local of a coroutine"),
                    }
                }
                self.reach(state);
            }
        }
    }
}
