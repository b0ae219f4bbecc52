//! Wraps C functions with checks that cost almost nothing in the usual case.

use std::ffi::c_int;

use mlua::{Function, IntoLuaMulti, LightUserData, Lua, Table, ffi};

use super::text_at;
use crate::values::number::EXACT_MAX;

/// Wraps a function of the standard library. If its first argument has this metatable, `hook` is called with that first.
///
/// The original then runs in the wrapper's own frame, so results, errors and fuel stay the same.
pub(in crate::script) fn with_hook(
    lua: &Lua,
    original: &Function,
    metatable: &Table,
    hook: &Function,
) -> mlua::Result<Function> {
    unsafe extern "C-unwind" fn wrapper(state: *mut ffi::lua_State) -> c_int {
        let [original, metatable, hook] = [2, 3, 4].map(ffi::lua_upvalueindex);
        // SAFETY: a C function has room for 20 values, and the upvalues are those of `with_hook`.
        unsafe {
            if ffi::lua_type(state, 1) == ffi::LUA_TTABLE && ffi::lua_getmetatable(state, 1) != 0 {
                let is_hooked = ffi::lua_rawequal(state, -1, metatable) != 0;
                ffi::lua_pop(state, 1);
                if is_hooked {
                    ffi::lua_pushvalue(state, hook);
                    ffi::lua_pushvalue(state, 1);
                    ffi::lua_call(state, 1, 0);
                }
            }
            ffi::lua_tocfunction(state, original).map_or(0, |original| original(state))
        }
    }
    wrap(lua, (original, metatable, hook), 1, wrapper)
}

/// Wraps a C function. `check` first gets a copy of its arguments if there are more than `count`, or if one of them is nil,
/// or is a number that is not below 2^53. Other calls run as in [`with_hook`].
pub(in crate::script) fn with_check(
    lua: &Lua,
    original: &Function,
    count: usize,
    check: &Function,
) -> mlua::Result<Function> {
    unsafe extern "C-unwind" fn wrapper(state: *mut ffi::lua_State) -> c_int {
        let [original, count, check] = [7, 8, 9].map(ffi::lua_upvalueindex);
        // SAFETY: a C function has room for 20 values, of which at most 9 are pushed. The upvalues are those of `with_check`.
        unsafe {
            let top = ffi::lua_gettop(state);
            let is_usual = |index| match ffi::lua_type(state, index) {
                ffi::LUA_TNUMBER => ffi::lua_tonumber(state, index).abs() < EXACT_MAX as f64,
                kind => kind != ffi::LUA_TNIL,
            };
            if f64::from(top) > ffi::lua_tonumber(state, count) || !(1..=top).all(is_usual) {
                let copied = top.min(8);
                ffi::lua_pushvalue(state, check);
                (1..=copied).for_each(|index| ffi::lua_pushvalue(state, index));
                ffi::lua_call(state, copied, 0);
            }
            ffi::lua_tocfunction(state, original).map_or(0, |original| original(state))
        }
    }
    wrap(lua, (original, count, check), 6, wrapper)
}

/// Wraps Luau's `tonumber`. If its argument is a userdata, or its result at least 2^63, `adjust` gets that result and the
/// arguments, and returns the final result.
pub(in crate::script) fn to_number(
    lua: &Lua,
    original: &Function,
    adjust: &Function,
) -> mlua::Result<Function> {
    unsafe extern "C-unwind" fn wrapper(state: *mut ffi::lua_State) -> c_int {
        let [original, adjust] = [1, 2].map(ffi::lua_upvalueindex);
        // SAFETY: a C function has room for 20 values, the upvalues are those of `to_number`, and the original pushes one result.
        unsafe {
            let count = ffi::lua_gettop(state);
            if count == 1
                && let Some(number) = text_at(state, 1).and_then(small_integer)
            {
                ffi::lua_pushnumber(state, number);
                return 1;
            }
            ffi::lua_tocfunction(state, original).map(|original| original(state));
            if ffi::lua_type(state, 1) == ffi::LUA_TUSERDATA
                || ffi::lua_tonumber(state, -1).abs() >= i64::MAX as f64
            {
                ffi::lua_insert(state, 1);
                ffi::lua_pushvalue(state, adjust);
                ffi::lua_insert(state, 1);
                ffi::lua_call(state, count + 1, 1);
            }
            1
        }
    }
    wrap(lua, (original, adjust), 0, wrapper)
}

/// Parses up to 15 digits, which is many times faster than `strtod`.
fn small_integer(text: &[u8]) -> Option<f64> {
    let add =
        |sum: u64, digit: &u8| digit.is_ascii_digit().then(|| sum * 10 + u64::from(digit - b'0'));
    (1..=15).contains(&text.len()).then(|| text.iter().try_fold(0, add))?.map(|sum| sum as f64)
}

/// The key of the only field of a proxy (`functions/json_proxy.rs`). No script can make this value.
pub(in crate::script) const PROXY_STATE: LightUserData = LightUserData(std::ptr::dangling_mut());

/// Wraps a function of the standard library, so that `detour` runs instead if the table that it works on is a proxy. That is
/// the first argument, or the fifth for `table.move`. Other calls run as in [`with_hook`].
pub(in crate::script) fn with_detour(
    lua: &Lua,
    original: &Function,
    detour: &Function,
) -> mlua::Result<Function> {
    unsafe extern "C-unwind" fn wrapper(state: *mut ffi::lua_State) -> c_int {
        let [original, detour] = [5, 6].map(ffi::lua_upvalueindex);
        // SAFETY: a C function has room for 20 values, and the upvalues are those of `with_detour`.
        unsafe {
            let is_proxy = |index| {
                if ffi::lua_type(state, index) != ffi::LUA_TTABLE
                    || ffi::lua_getreadonly(state, index) == 0
                {
                    return false;
                }
                ffi::lua_pushlightuserdata(state, PROXY_STATE.0);
                let kind = ffi::lua_rawget(state, index);
                ffi::lua_pop(state, 1);
                kind != ffi::LUA_TNIL
            };
            if !is_proxy(1) && !is_proxy(5) {
                return ffi::lua_tocfunction(state, original).map_or(0, |original| original(state));
            }
            ffi::lua_pushvalue(state, detour);
            ffi::lua_insert(state, 1);
            ffi::lua_call(state, ffi::lua_gettop(state) - 1, ffi::LUA_MULTRET);
            ffi::lua_gettop(state)
        }
    }
    wrap(lua, (original, detour), 4, wrapper)
}

/// Makes a C function with the name of the first of `values`, which is a C function too. The new function's upvalues are
/// `inherited` upvalues of that original, so that the original can run in its frame, and then `values`.
fn wrap(
    lua: &Lua,
    values: impl IntoLuaMulti,
    inherited: c_int,
    wrapper: ffi::lua_CFunction,
) -> mlua::Result<Function> {
    // SAFETY: the stack has the values. The name lives as long as the original, which the wrapper keeps alive.
    unsafe {
        lua.exec_raw(values, |state| {
            let mut about: ffi::lua_Debug = std::mem::zeroed();
            ffi::lua_getinfo(state, -ffi::lua_gettop(state), c"nu".as_ptr(), &raw mut about);
            assert!(
                ffi::lua_iscfunction(state, 1) != 0 && c_int::from(about.nupvals) <= inherited,
                "the wrapper keeps the upvalues of a C function"
            );
            // Each insertion moves the original up by one slot.
            for number in 1..=inherited {
                if ffi::lua_getupvalue(state, number, number).is_null() {
                    ffi::lua_pushnil(state);
                }
                ffi::lua_insert(state, number);
            }
            ffi::lua_pushcclosurek(state, wrapper, about.name, ffi::lua_gettop(state), None);
        })
    }
}
