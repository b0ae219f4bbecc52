//! Enables the fixes that our version of Luau ships behind feature flags.
//!
//! The memory limit makes allocations fail, so every allocation in the VM must be safe to fail. A new version of Luau
//! removes the flags that have become its default, and may add others: review them on each upgrade, and run `make fuzz`.

use std::sync::Once;

use mlua::Lua;

const FLAGS: [&str; 1] = [
    // Without it, the compiler can replace a table's field by a constant although the field is changed later.
    "LuauCompileTableFoldFix",
];

/// Sets the flags. They are global to the process, and must not change while a VM exists.
pub(in crate::script) fn enable() {
    static ENABLED: Once = Once::new();
    ENABLED.call_once(|| {
        for flag in FLAGS {
            assert!(Lua::set_fflag(flag, true).is_ok(), "Luau has no flag `{flag}`");
        }
    });
}
