//! The scripts of a call: the called one, and the modules that `require` has run, with what they returned.

use std::sync::Arc;

use kvdb_rows::kv::{Script, ScriptName};
use mlua::{Table, Value};
use smallvec::SmallVec;

use super::messages::Source;

/// Maximum number of modules of a call.
const MODULES_MAX: usize = 64;
/// Maximum number of modules that require each other in a row.
const DEPTH_MAX: usize = 16;

#[derive(Clone)]
struct Module {
    name: ScriptName,
    script: Arc<Script>,
    /// Its result, once it has run.
    result: Option<Value>,
}

/// The numbers of scripts and of built-in modules that a call had loaded at some time.
#[derive(Clone, Copy)]
pub(super) struct Mark(usize, usize);

/// The modules that a call has loaded after a mark.
pub(super) struct Parts {
    scripts: Vec<Module>,
    builtin: Vec<(&'static str, Table)>,
}

impl Parts {
    pub(super) fn contains(&self, name: &str) -> bool {
        is_among(name, &self.scripts, &self.builtin)
    }

    pub(super) fn results(&self) -> impl Iterator<Item = Value> {
        let builtin = self.builtin.iter().map(|(_, table)| Value::Table(table.clone()));
        self.scripts.iter().filter_map(|module| module.result.clone()).chain(builtin)
    }

    pub(super) fn source_bytes(&self) -> usize {
        self.scripts.iter().map(|module| module.script.source.len()).sum()
    }
}

fn is_among(name: &str, scripts: &[Module], builtin: &[(&str, Table)]) -> bool {
    scripts.iter().any(|script| script.name.as_str() == name)
        || builtin.iter().any(|(builtin_name, _)| *builtin_name == name)
}

/// The scripts of a call.
pub(super) struct Modules {
    /// The called script, and then its modules in the order of their first `require`.
    known: SmallVec<Module, 1>,
    /// The running scripts as indexes into `known`, the called one first.
    running: SmallVec<usize, 2>,
    /// The built-in modules that the call has required.
    pub(super) builtin: Vec<(&'static str, Table)>,
}

impl Modules {
    pub(super) fn new(name: ScriptName, script: Arc<Script>) -> Self {
        Modules {
            known: [Module { name, script, result: None }].into(),
            running: [0].into(),
            builtin: Vec::new(),
        }
    }

    /// Name and source of all scripts that took part in the call, for error messages.
    pub(super) fn sources(&self) -> impl Iterator<Item = Source<'_>> + Clone {
        self.known.iter().map(|module| (module.name.as_str(), module.script.source.as_str()))
    }

    /// Finds one of those scripts.
    pub(super) fn script(&self, name: &str) -> Option<Arc<Script>> {
        self.known
            .iter()
            .find(|module| module.name.as_str() == name)
            .map(|module| Arc::clone(&module.script))
    }

    /// The scripts that took part in the call.
    pub(super) fn into_scripts(self) -> impl Iterator<Item = Arc<Script>> {
        self.known.into_iter().map(|module| module.script)
    }

    fn find(&self, name: &ScriptName) -> Option<usize> {
        self.known.iter().position(|module| module.name == *name)
    }

    /// Returns the result of a module that has run, and `None` for one that has not. Fails if it must not
    /// run: because it is running already, or because of a limit.
    pub(super) fn result(&self, name: &ScriptName) -> std::result::Result<Option<Value>, String> {
        let found = self.find(name);
        if let Some(at) = self.running.iter().position(|running| Some(*running) == found) {
            let circle = self.running.iter().skip(at).chain(&found);
            let names = circle.filter_map(|index| self.known.get(*index));
            let names: Vec<&str> = names.map(|module| module.name.as_str()).collect();
            return Err(format!("modules that require each other: {}", names.join(" → ")));
        }
        if self.running.len() > DEPTH_MAX {
            return Err(format!("`{name}` is more than {DEPTH_MAX} modules deep"));
        }
        if found.is_none() && self.known.len() > MODULES_MAX {
            return Err(format!("`{name}` is one more than {MODULES_MAX} modules"));
        }
        Ok(found.and_then(|at| self.known.get(at)?.result.clone()))
    }

    /// Returns true unless the top level of a module is running.
    pub(super) fn is_outermost(&self) -> bool {
        self.running.len() == 1
    }

    pub(super) fn mark(&self) -> Mark {
        Mark(self.known.len(), self.builtin.len())
    }

    /// Returns true if the call had begun to load a module before the mark.
    pub(super) fn was_loaded(&self, Mark(scripts, builtin): Mark, name: &str) -> bool {
        is_among(name, self.known.split_at(scripts).0, self.builtin.split_at(builtin).0)
    }

    pub(super) fn since(&self, Mark(scripts, builtin): Mark) -> Parts {
        Parts {
            scripts: self.known.split_at(scripts).1.to_vec(),
            builtin: self.builtin.split_at(builtin).1.to_vec(),
        }
    }

    /// Returns true if loading these parts would meet no limit, none that is loaded already, and not the called script.
    pub(super) fn has_room_for<'n>(
        &self,
        parts: &Parts,
        mut looked_up: impl Iterator<Item = &'n ScriptName>,
    ) -> bool {
        let mut loaded = self
            .known
            .iter()
            .map(|script| script.name.as_str())
            .chain(self.builtin.iter().map(|builtin_module| builtin_module.0));
        self.known.len() + parts.scripts.len() <= MODULES_MAX
            && !loaded.any(|name| parts.contains(name))
            && !looked_up.any(|name| self.find(name) == Some(0))
    }

    pub(super) fn add(&mut self, parts: &Parts) {
        self.known.extend(parts.scripts.iter().cloned());
        self.builtin.extend_from_slice(&parts.builtin);
    }

    /// Notes that a module begins to run.
    pub(super) fn begin(&mut self, name: &ScriptName, script: Arc<Script>) {
        let at = self.find(name).unwrap_or_else(|| {
            self.known.push(Module { name: name.clone(), script, result: None });
            self.known.len() - 1
        });
        self.running.push(at);
    }

    /// Notes that the module that began last has ended. Without a result it has failed, and can be required
    /// again.
    pub(super) fn end(&mut self, result: Option<Value>) {
        if let Some(module) = self.running.pop().and_then(|at| self.known.get_mut(at)) {
            module.result = result;
        }
    }
}

/// Returns true for the name of a script that is third-party code. Its user cannot fix what the checks find, and may never call it.
pub fn is_vendored(name: &str) -> bool {
    name.starts_with("vendor/")
}
