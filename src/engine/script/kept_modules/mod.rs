//! Keeps evaluated modules from one call to the next, so that no script can tell.
//!
//! An [`Instance`] is everything that one outermost `require` has created. When in doubt, the module is evaluated again:
//!
//! 1. **Inputs.** Its top level has called only [pure](super::luau::binding::pure_function) host functions, and has not warned.
//! 2. **Objects.** A [`Snapshot`] has the bytes of all that it reaches. They are compared after every call, however that ended.
//! 3. **Dependencies.** The earlier modules that it has required are instances too. They were unchanged before and after its top
//!    level, and it is reused only after those same instances, while they are still unchanged.
//! 4. **Rows.** It belongs to one bucket. Each lookup of a script is repeated, also one that has found nothing.
//! 5. **Cost.** A call that reuses it pays the recorded steps and memory. If they would not fit, the module is evaluated.
//! 6. **Bounds.** [`store`] limits the memory, and the attempts to record a module that cannot be kept.

pub(super) mod load;
mod store;

#[cfg(test)]
use std::cell::Cell;
use std::cell::{OnceCell, RefCell};
use std::collections::HashSet;
use std::rc::{Rc, Weak};

use kvdb_rows::kv::{Script, ScriptName};
use mlua::{Lua, Table, Value};

use self::store::{Key, Store};
use super::luau::layout::{Layout, Snapshot};
use super::luau::stack::script_line;
use super::modules::{Mark, Parts};

/// The numbers of the rules above. A test breaks each, to show that it would notice.
const INPUTS: u8 = 1;
const OBJECTS: u8 = 2;
const DEPENDENCIES: u8 = 3;
const ROWS: u8 = 4;
const COST: u8 = 5;

#[cfg(test)]
thread_local! {
    pub(super) static BROKEN_RULE: Cell<u8> = const { Cell::new(0) };
    pub(super) static RECORDINGS: Cell<u64> = const { Cell::new(0) };
}

fn is_broken(_rule: u8) -> bool {
    #[cfg(test)]
    return BROKEN_RULE.get() == _rule;
    #[cfg(not(test))]
    false
}

/// The modules that one VM keeps.
#[derive(Default)]
pub(super) struct KeptModules {
    /// The VM's own objects, which scripts cannot change.
    shared: RefCell<HashSet<usize>>,
    /// Unset in a VM that keeps nothing.
    layout: OnceCell<Layout>,
    store: RefCell<Store>,
    /// The instances of the running call.
    in_use: RefCell<Vec<Rc<Instance>>>,
    recording: RefCell<Option<Recording>>,
    /// For a dry run: the modules that cannot be kept, each with the reason.
    unkept: RefCell<Vec<String>>,
}

struct Instance {
    key: Key,
    /// The argument of `require`, which the module gets as `...`, and the result.
    given: Value,
    result: Value,
    parts: Parts,
    lookups: Vec<Lookup>,
    needs: Vec<Weak<Instance>>,
    snapshot: Snapshot,
    fuel: u64,
    /// The memory that it holds in a call, the most that its evaluation took, and all that keeping it takes.
    retained_bytes: usize,
    peak_bytes: usize,
    kept_bytes: usize,
}

/// The name of a script, and its digest if it exists.
type Lookup = (ScriptName, Option<[u8; 32]>);

struct Recording {
    begun: Mark,
    lookups: Vec<Lookup>,
    needs: Vec<Rc<Instance>>,
    refusal: Option<String>,
    /// A copy of the session's `fields`, which is empty meanwhile so that reading `kvdb.var` needs a host function.
    fields: Option<Table>,
}

impl KeptModules {
    /// Notes the objects that a new VM offers to all scripts.
    pub(super) fn share(&self, lua: &Lua, layout: Layout, roots: Vec<Value>) -> mlua::Result<()> {
        self.layout.get_or_init(|| layout);
        self.shared.replace(layout.record(lua, roots, &|_| false, usize::MAX)?.contents.objects);
        Ok(())
    }

    /// Forgets everything, before the VM is closed.
    pub(super) fn clear(&self) {
        self.store.take();
    }

    pub(super) fn kept_bytes(&self) -> usize {
        self.store.borrow().bytes()
    }

    /// Notes that the running line does something that a kept module would skip.
    pub(super) fn note_effect(&self, lua: &Lua) {
        self.refuse(INPUTS, || {
            let place = script_line(lua).unwrap_or_else(|| "its top level".to_owned());
            format!(
                "{place} has an input or an effect while it is loaded: move that into a function"
            )
        });
    }

    #[inline]
    fn refuse(&self, rule: u8, why: impl FnOnce() -> String) {
        if let Some(recording) = &mut *self.recording.borrow_mut()
            && !is_broken(rule)
        {
            recording.refusal.get_or_insert_with(why);
        }
    }

    /// Notes an error that a script has caught. Its text may show the script that has called `require`, the depth of that call,
    /// or a masked secret. Only the errors with which libraries probe for a function or a module are known to show none.
    pub(super) fn note_caught(&self, message: &[u8], is_of_host: bool) {
        let is_probe = || match is_of_host {
            true => message.len() < 256 && memchr::memmem::find(message, b"overflow").is_none(),
            false => message == b"attempt to call a nil value",
        };
        if self.recording.borrow().is_some() && !is_probe() {
            self.refuse(INPUTS, || "it catches an error while it is loaded".to_owned());
        }
    }

    pub(super) fn note_failure(&self) {
        self.refuse(ROWS, || "it requires a module that fails".to_owned());
    }

    pub(super) fn note_lookup(&self, name: &ScriptName, script: Option<&Script>) {
        if let Some(Recording { lookups, .. }) = &mut *self.recording.borrow_mut() {
            lookups.push((name.clone(), script.map(|script| script.sha256)));
        }
    }

    /// Returns a field of `kvdb` that the call had read before the recording began.
    pub(super) fn hidden_field(&self, name: &[u8]) -> mlua::Result<Option<Table>> {
        let fields =
            self.recording.borrow().as_ref().and_then(|recording| recording.fields.clone());
        fields.map_or(Ok(None), |fields| fields.raw_get(mlua::BString::from(name)))
    }

    /// Drops the instances that the call has changed. For a dry run, returns the modules that cannot be kept.
    pub(super) fn end_call(&self, is_dry_run: bool) -> Vec<String> {
        let mut unkept = self.unkept.take();
        for instance in self.in_use.borrow_mut().drain(..) {
            if instance.snapshot.is_unchanged(true) || is_broken(OBJECTS) {
                continue;
            }
            match is_dry_run {
                true => unkept.push(format!(
                    "`{}`: the call has changed one of its tables or locals",
                    instance.key.1
                )),
                false => self.store.borrow_mut().remove(&instance),
            }
        }
        unkept
    }
}
