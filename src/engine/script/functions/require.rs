//! `require`: runs another script of the bucket as a module, and returns its result.
//!
//! The source of a module is read in the transaction of the call, so that a call never mixes two versions of
//! its code. A module runs once per call, with globals of its own, and every further `require` gets the same
//! result. It runs within the limits of the call and with the caller's permissions. The options of its upload
//! (`readonly`, `run_as`) count only if it is called itself.
//!
//! A module costs steps by the length of its source, even if it is in the cache. So the steps of a call do
//! not depend on the machine that runs it, nor on whether that has [kept](crate::script::kept_modules) the module.

use std::rc::Rc;
use std::sync::Arc;

use kvdb_rows::error::{Error, Missing};
use kvdb_rows::kv::{Script, ScriptName};
use mlua::{Function, Lua, Table, Value};

use crate::script::arguments::{lua_string, string_or_none};
use crate::script::hints;
use crate::script::host::Host;
use crate::script::kept_modules::load::Wanted;
use crate::script::luau::allowed::is_library;
use crate::script::luau::binding::pure_function;
use crate::script::luau::compile;
use crate::script::luau::globals::{Globals, Loaded};
use crate::script::luau::stack::{raise, with_caller};
use crate::script::modules::is_vendored;
use crate::script::value::type_name;

/// Bytes of source that compile in about the time of one step.
const SOURCE_BYTES_PER_STEP: usize = 16;

/// Makes `require`.
pub(in crate::script) fn require(
    lua: &Lua,
    host: &Rc<Host>,
    globals: &Globals,
) -> mlua::Result<Function> {
    let globals = globals.clone();
    pure_function(lua, host, move |host, lua, given: Value| {
        match given
            .as_string()
            .filter(|name| name.as_bytes().starts_with(ScriptName::BUILTIN.as_bytes()))
        {
            Some(name) => builtin_module(host, lua, &globals.builtin, &name.as_bytes()),
            None => script_module(host, lua, &globals, given),
        }
    })
}

fn script_module(host: &Host, lua: &Lua, globals: &Globals, given: Value) -> mlua::Result<Value> {
    let mut name = module_name(host, lua, &given)?;
    host.budget.charge(1)?;
    let known = |name: &ScriptName| {
        host.kept_modules.note_loaded(host, name.as_str())?;
        let result = host.session()?.modules.result(name);
        result.inspect_err(|_| host.kept_modules.note_failure()).map_err(|error| raise(lua, &error))
    };
    if let Some(result) = known(&name)? {
        return Ok(result);
    }
    // A module may append to its name to require a part of itself, so a relative path would not do.
    let is_relative = given.as_string().is_some_and(|text| text.as_bytes().starts_with(b"."));
    let given = if is_relative { lua_string(lua, name.as_str())? } else { given };
    let mut script = find(host, &name)?;
    if script.is_none()
        && let Some(init) = init_of(host, &name)?
    {
        if let Some(result) = known(&init)? {
            return Ok(result);
        }
        (script, name) = (find(host, &init)?, init);
    }
    let script = match script {
        Some(script) => script,
        None if is_library(name.as_str()) => return globals.shared.raw_get(name.as_str()),
        None => return Err(missing(lua, &name)),
    };
    let evaluate = || {
        let function = load(host, lua, &name, &script)?;
        host.session()?.modules.begin(&name, Arc::clone(&script));
        let result = globals.run(lua, &function, |function| function.call(&given));
        let result = result.map(|result| match result {
            Value::Nil => Value::Boolean(true),
            result => result,
        });
        host.session()?.modules.end(result.as_ref().ok().cloned());
        result
    };
    let wanted = Wanted { name: name.as_str(), given: &given, script: Some(&script) };
    host.kept_modules
        .load(host, lua, &wanted, evaluate)
        .inspect_err(|_| host.kept_modules.note_failure())
}

/// Returns the call's own copy of a built-in module.
fn builtin_module(host: &Host, lua: &Lua, modules: &[Table], name: &[u8]) -> mlua::Result<Value> {
    let missing =
        || raise(lua, &format!("the built-in modules are {}", Host::BUILTIN_MODULES.join(", ")));
    let (name, original) = Host::BUILTIN_MODULES
        .into_iter()
        .zip(modules)
        .find(|(builtin, _)| builtin.as_bytes() == name)
        .ok_or_else(missing)?;
    host.kept_modules.note_loaded(host, name)?;
    if let Some((_, copy)) =
        host.session()?.modules.builtin.iter().find(|(builtin, _)| *builtin == name)
    {
        return Ok(Value::Table(copy.clone()));
    }
    host.kept_modules.load(host, lua, &Wanted { name, given: &Value::Nil, script: None }, || {
        let copy = lua.create_table()?;
        original.for_each(|name: Value, function: Value| copy.raw_set(name, function))?;
        host.session()?.modules.builtin.push((name, copy.clone()));
        Ok(Value::Table(copy))
    })
}

/// Resolves `./x` and `../x`, and takes `a.b` for `a/b` unless a script has that name. A script under `vendor/` finds the
/// others there by their own names, but only if nothing else has that name.
fn module_name(host: &Host, lua: &Lua, name: &Value) -> mlua::Result<ScriptName> {
    let Some(text) = string_or_none(name) else {
        let got = type_name(name);
        let expected = "the name of a script of this bucket";
        return Err(raise(lua, &format!("`require` takes {expected}, not a {got}")));
    };

    let is_relative = text.starts_with("./") || text.starts_with("../");
    let text = if is_relative { resolve(lua, &text)? } else { text };
    let name = ScriptName::parse(&text).map_err(|error| raise(lua, &error.to_string()))?;
    let exists = |name: &ScriptName| {
        Ok::<_, mlua::Error>(find(host, name)?.is_some() || init_of(host, name)?.is_some())
    };
    if is_relative || is_library(&text) {
        return Ok(name);
    }
    let path = text.replace('.', "/");
    if path != text
        && let Ok(nested) = ScriptName::parse(&path)
        && find(host, &name)?.is_none()
        && exists(&nested)?
    {
        return Ok(nested);
    }
    if with_caller(lua, is_vendored)
        && let Ok(vendored) = ScriptName::parse(&format!("vendor/{path}"))
        && !exists(&name)?
        && exists(&vendored)?
    {
        return Ok(vendored);
    }
    Ok(name)
}

/// Resolves a path against the script that contains the `require`, which need not be the running module.
fn resolve(lua: &Lua, path: &str) -> mlua::Result<String> {
    let outside = || raise(lua, &format!("{path:?} is outside of the bucket's scripts"));
    with_caller(lua, |script| relative_name(script, path)).ok_or_else(outside)
}

/// Resolves a path against a script's name; `None` if it leaves the bucket's scripts.
pub(in crate::script) fn relative_name(script: &str, path: &str) -> Option<String> {
    let mut name = String::with_capacity(script.len() + path.len() + 1);
    name.push_str(script.trim_end_matches(|c| c != '/'));
    for part in path.split(['/']) {
        match part {
            "." => {}
            ".." => name.truncate(name.strip_suffix('/')?.trim_end_matches(|c| c != '/').len()),
            part => name.extend([part, "/"]),
        }
    }
    name.pop();
    Some(name)
}

/// Reads a module.
fn find(host: &Host, name: &ScriptName) -> mlua::Result<Option<Arc<Script>>> {
    let script = host.session()?.txn.script(name).map_err(|error| host.budget.fail(error))?;
    host.kept_modules.note_lookup(name, script.as_deref());
    Ok(script)
}

/// Returns `NAME/init`, if there is such a script.
fn init_of(host: &Host, name: &ScriptName) -> mlua::Result<Option<ScriptName>> {
    let Ok(init) = ScriptName::parse(&format!("{name}/init")) else { return Ok(None) };
    Ok(find(host, &init)?.map(|_| init))
}

fn missing(lua: &Lua, name: &ScriptName) -> mlua::Error {
    let missing = Error::not_found(Missing::Script, name.as_str());
    let has_extension =
        [".lua", ".luau"].iter().any(|extension| name.as_str().ends_with(extension));
    let hint = match hints::built_in(name.as_str()) {
        _ if has_extension => "; leave out the extension".to_owned(),
        Some(library) => format!("; use `{library}`, which needs no `require`"),
        None => hints::why_absent(name.as_str()).map(|why| format!("; {why}")).unwrap_or_default(),
    };
    raise(lua, &format!("{missing}{hint}"))
}

/// Makes a function of a module.
fn load(host: &Host, lua: &Lua, name: &ScriptName, script: &Script) -> mlua::Result<Loaded> {
    host.budget.charge(script.source.len() / SOURCE_BYTES_PER_STEP)?;
    compile::load(host, lua, name, script).map_err(|error| match error {
        Error::Script { message, .. } => raise(lua, &message),
        error => host.budget.fail(error),
    })
}
