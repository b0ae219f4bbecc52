//! Turns the source of a script into a function of the machine, or takes it from the cache.
//!
//! A running compiler cannot be interrupted, so its work must be limited by the length of the source alone.
//! Therefore it inlines no functions and unrolls no loops: a few hundred bytes of functions that call each
//! other could become a hundred megabytes of bytecode. Bytecode above a limit is refused before it is loaded
//! or kept.
//!
//! The compiler recurses over the syntax tree, whose depth only the length of the source bounds. So it runs on a
//! thread with a stack in proportion to that length.

use std::sync::Arc;

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::limits::SCRIPT_SOURCE_BYTES_MAX;
use kvdb_rows::kv::{Script, ScriptName};
use kvdb_rows::text::BYTE_ORDER_MARK;
use mlua::chunk::{ChunkMode, Compiler};
use mlua::{Function, Lua};

use super::budget::is_out_of_memory;
use super::bytecode::longest_string;
use super::compiled;
use super::globals::Loaded;
use super::lexer::{self, Token};
use crate::script::host::Host;
use crate::script::{hints, messages};
use crate::secrets::mask::Secrets;

/// Maximum size of the bytecode of one script, in bytes. Ordinary programs take a small multiple of their
/// source.
pub(in crate::script) const BYTECODE_BYTES_MAX: usize = 4 << 20;

/// Maximum bytecode that a machine without a compiler loads, because loading cannot be interrupted either.
const QUICK_LOAD_BYTES_MAX: usize = 128 << 10;

/// Stack of the compiler for any source, in bytes.
const STACK_BYTES: usize = 4 << 20;
/// Further stack for each byte of source, several times the need. Only the pages in use take memory.
const STACK_BYTES_PER_SOURCE_BYTE: usize = 2048;
/// Maximum number of bytes that the optimiser may copy from constants into interpolated strings.
const INTERPOLATED_BYTES_MAX: usize = 32 << 20;
/// Luau's limit on a string that it concatenates from constants.
const FOLDED_BYTES_MAX: usize = 4096;

/// Luau compiles calls of these functions to an instruction that bypasses the sandbox's own versions, unless the source
/// assigns to them. This statement generates no code, and adds no line.
const NO_FAST_PCALL: &str = "if false then pcall, xpcall = nil end ";

/// Checks that a source compiles, without running it. The error names the line.
pub fn check(name: &ScriptName, source: &str) -> Result<()> {
    checked(name.as_str(), source).map(drop)
}

/// Does the same, and returns the bytecode.
pub(in crate::script) fn checked(name: &str, source: &str) -> Result<Arc<[u8]>> {
    if source.len() > SCRIPT_SOURCE_BYTES_MAX {
        return Err(Error::TooLarge { limit: "a script", max: SCRIPT_SOURCE_BYTES_MAX as u64 });
    }
    let invalid = |error| {
        let message = messages::compiler_message(&error);
        let hint = hints::for_syntax(source, &message).map(|hint| format!(": {hint}"));
        Error::Invalid(messages::with_line(name, &message) + &hint.unwrap_or_default())
    };
    compiled::bytecode(source, || check_size(compile(source).map_err(invalid)?))
}

/// Returns the function of a script. It is compiled and loaded only if the cache does not have it.
pub(in crate::script) fn load(
    host: &Host,
    lua: &Lua,
    name: &ScriptName,
    script: &Script,
) -> Result<Loaded> {
    let id = (script.sha256, name.clone());
    let mut cache = host.cache.borrow_mut();
    if let Some(function) = cache.function(&id) {
        return Ok(function);
    }
    let failed = |error: mlua::Error| {
        if is_out_of_memory(&error) {
            return host.budget.memory_error();
        }
        let script = (name.as_str(), script.source.as_str());
        messages::script_error(lua, std::iter::once(script), &error, &Secrets::default(), None)
    };
    let source = &script.source;
    let bytecode = match host.may_compile.get() {
        true => compiled::bytecode(source, || check_size(compile(source).map_err(failed)?))?,
        false => compiled::ready(&script.sha256)
            .filter(|bytecode| bytecode.len() <= QUICK_LOAD_BYTES_MAX)
            .ok_or_else(|| Error::Overloaded("the script is not loaded".to_owned()))?,
    };
    let function = load_bytecode(lua, name.as_str(), &bytecode)
        .and_then(|function| Loaded::new(lua, function, &bytecode))
        .map_err(failed)?;
    cache.insert(id, bytecode.len(), function.clone());
    Ok(function)
}

/// Compiles a source to bytecode.
pub(in crate::script) fn compile(source: &str) -> mlua::Result<Vec<u8>> {
    let source = source.strip_prefix(BYTE_ORDER_MARK).unwrap_or(source);
    // A first line such as `#!/usr/bin/env lua` is not Lua. Its line break stays: lines are counted.
    let first = if source.starts_with('#') { source.find('\n').unwrap_or(source.len()) } else { 0 };
    let source = source.split_at(first).1;
    let compiled = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .name("compiler".to_owned())
            .stack_size(STACK_BYTES + source.len() * STACK_BYTES_PER_SOURCE_BYTE)
            // mlua's errors cannot cross threads.
            .spawn_scoped(scope, || optimise(source).map_err(|e| messages::compiler_message(&e)))
            .map_err(|error| mlua::Error::MemoryError(error.to_string()))?;
        mlua::Result::Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    compiled.map_err(|message| mlua::Error::SyntaxError { message, incomplete_input: false })
}

/// Compiles with optimisations, unless they could take gigabytes: the optimiser copies a constant string into each
/// interpolation of it.
fn optimise(source: &str) -> mlua::Result<Vec<u8>> {
    let interpolations = source.split_once('`').map_or(0, |(_, rest)| rest.matches('{').count());
    let fits = |longest: usize| {
        interpolations.saturating_mul(longest.max(FOLDED_BYTES_MAX)) <= INTERPOLATED_BYTES_MAX
    };
    let source = &without_native_attributes(source)?;
    if !fits(source.len()) {
        let plain = compile_at(0, source)?;
        if !longest_string(&plain).is_some_and(fits) {
            return Ok(plain);
        }
    }
    // Level 2 inlines calls within calls: the bytecode can grow exponentially with the source.
    compile_at(1, source)
}

/// Compiles at exactly this level. Luau obeys directives such as `--!optimize 2` only before the first statement.
fn compile_at(level: u8, source: &str) -> mlua::Result<Vec<u8>> {
    compiler(level).compile(format!("{NO_FAST_PCALL}{source}")).map_err(|error| {
        // This attempt gives a syntax error its true columns. It has no prefix, so its directives are disabled.
        compiler(0).compile(source.replace("--!", "--?")).err().unwrap_or(error)
    })
}

/// Replaces `@native` and `@[native]` by spaces. They make Luau compile the whole source at level 2, and mean nothing else
/// to an interpreter.
fn without_native_attributes(source: &str) -> mlua::Result<String> {
    let mut text = source.to_owned();
    if !source.contains('@') || !source.contains("native") {
        return Ok(text);
    }
    let mut tokens = lexer::tokens(source).into_iter();
    while let Some((start, _)) = tokens.find(|(_, token)| *token == Token::Sign("@")) {
        let end = match tokens.next() {
            Some((at, Token::Word(word @ "native"))) => Some(at + word.len()),
            Some((_, Token::Sign("["))) => {
                tokens.find(|(_, token)| *token == Token::Sign("]")).map(|(at, _)| at + 1)
            }
            _ => None,
        };
        let attribute = end.and_then(|end| source.get(start..end)).unwrap_or_default();
        let blank: String =
            attribute.bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }).collect();
        text.replace_range(start..start + blank.len(), &blank);
    }
    // Luau's own parser confirms that our lexer has missed none: it rejects an attribute with an unknown name.
    // Other errors are left to the real attempt, because level 0 needs more registers.
    match compile_at(0, &text.replace("native", "nativ0")) {
        Err(error) if error.to_string().contains("'@nativ0'") => Err(mlua::Error::SyntaxError {
            message: messages::compiler_message(&error).replace("nativ0", "native"),
            incomplete_input: false,
        }),
        _ => Ok(text),
    }
}

fn compiler(optimization_level: u8) -> Compiler {
    Compiler::new()
        .set_optimization_level(optimization_level)
        .set_debug_level(1)
        // The compiler must not look up fields of `kvdb` when it loads a script: some change while it runs.
        .add_mutable_global("kvdb")
        // Luau's shortcut for it answers nil for an `Int64`, and never asks our own function.
        .add_disabled_builtin("tonumber")
        // The shortcuts for these would see an empty `kvdb.req.headers`: see `functions/headers.rs`.
        .add_mutable_global("next")
        .add_disabled_builtin("getmetatable")
        .add_disabled_builtin("rawget")
        .add_disabled_builtin("rawset")
        // These would see an empty proxy: see `functions/json_proxy.rs`.
        .add_disabled_builtin("rawlen")
        .add_disabled_builtin("unpack")
        .add_disabled_builtin("table.unpack")
}

/// Refuses bytecode that is too large to load and keep.
pub(in crate::script) fn check_size(bytecode: Vec<u8>) -> Result<Vec<u8>> {
    if bytecode.len() > BYTECODE_BYTES_MAX {
        return Err(Error::TooLarge { limit: "a compiled script", max: BYTECODE_BYTES_MAX as u64 });
    }
    Ok(bytecode)
}

/// Loads bytecode that [`compile`] made. Other bytecode must never get here: Luau does not check it, and
/// hostile bytecode could corrupt memory.
pub(in crate::script) fn load_bytecode(
    lua: &Lua,
    name: &str,
    bytecode: &[u8],
) -> mlua::Result<Function> {
    lua.load(bytecode).set_name(format!("={name}")).set_mode(ChunkMode::Binary).into_function()
}
