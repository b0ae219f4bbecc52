//! Loads a module for `require`: reuses an instance, or evaluates the module and records one.

use std::rc::{Rc, Weak};
use std::sync::Arc;

use kvdb_rows::kv::Script;
use mlua::{Lua, Table, Value};

use super::store::{INSTANCE_BYTES_MAX, Key, OVERHEAD_BYTES};
use super::{COST, DEPENDENCIES, Instance, KeptModules, OBJECTS, ROWS, Recording, is_broken};
use crate::script::host::Host;
use crate::script::kind::CallKind;
use crate::script::luau::fallible::unmetered;
use crate::script::luau::layout::{Layout, is_in_coroutine};

/// A module that the call has not loaded yet.
pub(in crate::script) struct Wanted<'w> {
    pub(in crate::script) name: &'w str,
    pub(in crate::script) given: &'w Value,
    /// `None` for a built-in module.
    pub(in crate::script) script: Option<&'w Arc<Script>>,
}

impl KeptModules {
    /// Notes that `require` returns a module that the call has loaded already.
    pub(in crate::script) fn note_loaded(&self, host: &Host, name: &str) -> mlua::Result<()> {
        let Some(begun) = self.recording.borrow().as_ref().map(|recording| recording.begun) else {
            return Ok(());
        };
        if !host.session()?.modules.was_loaded(begun, name) {
            return Ok(());
        }
        let owner =
            self.in_use.borrow().iter().find(|instance| instance.parts.contains(name)).cloned();
        let needs = owner.iter().flat_map(|owner| {
            owner.needs.iter().filter_map(Weak::upgrade).chain([Rc::clone(owner)])
        });
        let needs: Vec<_> = needs.collect();
        if needs.is_empty() || !needs.iter().all(|needed| needed.snapshot.is_unchanged(false)) {
            self.refuse(DEPENDENCIES, || {
                format!("it requires `{name}`, which is not kept or has changed")
            });
        }
        if let Some(recording) = &mut *self.recording.borrow_mut() {
            recording.needs.retain(|needed| !needs.iter().any(|new| Rc::ptr_eq(needed, new)));
            recording.needs.extend(needs);
        }
        Ok(())
    }

    /// Returns the result of a module, from an instance or by `evaluate`.
    pub(in crate::script) fn load(
        &self,
        host: &Host,
        lua: &Lua,
        wanted: &Wanted<'_>,
        evaluate: impl FnOnce() -> mlua::Result<Value>,
    ) -> mlua::Result<Value> {
        let session = host.session()?;
        let (bucket, is_dry_run) =
            (session.txn.bucket(), matches!(session.kind, CallKind::DryRun(_)));
        // A module that is loaded again has failed before. One in a coroutine could notice that, and a profile shows its lines.
        let is_usual = session.modules.is_outermost()
            && !session.modules.was_loaded(session.modules.mark(), wanted.name)
            && !is_in_coroutine(lua)
            && (is_dry_run || !host.budget.sampler.is_on());
        drop(session);
        let Some(&layout) = self.layout.get().filter(|_| is_usual) else { return evaluate() };
        let key =
            (bucket, wanted.name.into(), wanted.script.map_or([0; 32], |script| script.sha256));
        if !is_dry_run {
            let variants = self.store.borrow_mut().variants(&key);
            for instance in variants {
                if self.reuse(host, lua, &instance, wanted)? {
                    return Ok(instance.result.clone());
                }
            }
            if !self.store.borrow_mut().is_due(&key) {
                return evaluate();
            }
        }
        let (result, instance) = self.record(host, lua, layout, (key, wanted.given), evaluate)?;
        match instance.map(Rc::new) {
            Ok(instance) => {
                if !is_dry_run {
                    self.store.borrow_mut().insert(&instance);
                }
                self.in_use.borrow_mut().push(instance);
            }
            Err(why) if is_dry_run => {
                self.unkept.borrow_mut().push(format!("`{}`: {why}", wanted.name))
            }
            Err(_) => {}
        }
        Ok(result)
    }

    /// Adds an instance to the call, and returns true, if evaluating its module would give the same.
    fn reuse(
        &self,
        host: &Host,
        lua: &Lua,
        instance: &Rc<Instance>,
        wanted: &Wanted<'_>,
    ) -> mlua::Result<bool> {
        let is_ready = |need: &Weak<Instance>| {
            self.in_use.borrow().iter().any(|needed| {
                Rc::as_ptr(needed) == need.as_ptr() && needed.snapshot.is_unchanged(false)
            })
        };
        let mut session = host.session()?;
        if instance.given != *wanted.given
            || !session
                .modules
                .has_room_for(&instance.parts, instance.lookups.iter().map(|(name, _)| name))
            || !(instance.needs.iter().all(is_ready) || is_broken(DEPENDENCIES))
            || !(host.budget.has_room(
                lua,
                instance.fuel,
                instance.peak_bytes.max(instance.retained_bytes),
            ) || is_broken(COST))
        {
            return Ok(false);
        }
        for (name, digest) in &instance.lookups {
            let found = session.txn.script(name).map_err(|error| host.budget.fail(error))?;
            if found.map(|script| script.sha256) != *digest && !is_broken(ROWS) {
                self.store.borrow_mut().remove(instance);
                return Ok(false);
            }
        }
        session.modules.add(&instance.parts);
        drop(session);
        self.store.borrow_mut().note_use(instance);
        self.in_use.borrow_mut().push(Rc::clone(instance));
        if !is_broken(COST) {
            host.budget.hold_memory(lua, instance.retained_bytes)?;
            host.budget.charge(usize::try_from(instance.fuel).unwrap_or(usize::MAX))?;
        }
        Ok(true)
    }

    /// Evaluates a module. Returns its result, and its instance or the reason why it has none.
    fn record(
        &self,
        host: &Host,
        lua: &Lua,
        layout: Layout,
        (key, given): (Key, &Value),
        evaluate: impl FnOnce() -> mlua::Result<Value>,
    ) -> mlua::Result<(Value, Result<Instance, String>)> {
        #[cfg(test)]
        super::RECORDINGS.set(super::RECORDINGS.get() + 1);
        let (begun, fields) =
            host.session().map(|session| (session.modules.mark(), session.fields.clone()))?;
        let hidden = fields
            .as_ref()
            .map(|fields| unmetered(lua, || take_fields(lua, fields)))
            .transpose()?;
        let (lookups, needs) = Default::default();
        self.recording.replace(Some(Recording {
            begun,
            lookups,
            needs,
            refusal: None,
            fields: hidden,
        }));
        let (fuel, used) = (host.budget.fuel_used(), lua.used_memory());
        let result = evaluate();
        let Some(Recording { lookups, needs, refusal, fields: hidden, .. }) = self.recording.take()
        else {
            return result.map(|result| (result, Err(String::new())));
        };
        if let Some((fields, hidden)) = fields.zip(hidden) {
            unmetered(lua, || {
                hidden.for_each(|name: Value, value: Value| fields.raw_set(name, value))
            })?;
        }
        let result = result?;
        if let Some(why) = refusal.or_else(|| changed_dependency(&needs)) {
            return Ok((result, Err(why)));
        }
        let (parts, shared) = (host.session()?.modules.since(begun), self.shared.borrow());
        let known = |address| {
            shared.contains(&address)
                || needs.iter().any(|needed| needed.snapshot.contents.objects.contains(&address))
        };
        let peak_bytes = host.budget.peak_bytes(lua).saturating_sub(used);
        let snapshot = unmetered(lua, || {
            layout.record(lua, parts.results().collect(), &known, INSTANCE_BYTES_MAX)
        })?;
        let (contents, source_bytes) = (&snapshot.contents, parts.source_bytes());
        if let Some(what) = contents.opaque.filter(|_| !is_broken(OBJECTS)) {
            return Ok((result, Err(format!("it holds {what}"))));
        }
        if contents.object_bytes + contents.string_bytes > INSTANCE_BYTES_MAX {
            return Ok((result, Err(format!("it holds over {} KiB", INSTANCE_BYTES_MAX >> 10))));
        }
        let instance = Instance {
            key,
            given: given.clone(),
            result: result.clone(),
            fuel: host.budget.fuel_used() - fuel,
            // The constants of a loaded script belong to no call.
            retained_bytes: contents.object_bytes
                + contents.string_bytes.saturating_sub(source_bytes),
            peak_bytes,
            kept_bytes: OVERHEAD_BYTES
                + 2 * contents.object_bytes
                + contents.string_bytes
                + 32 * contents.objects.len()
                + 3 * source_bytes,
            needs: needs.iter().map(Rc::downgrade).collect(),
            parts,
            lookups,
            snapshot,
        };
        Ok((result, Ok(instance)))
    }
}

/// Names a module that the recorded one has changed. Luau also caches the length of a list in its table.
fn changed_dependency(needs: &[Rc<Instance>]) -> Option<String> {
    let changed = needs
        .iter()
        .find(|needed| !needed.snapshot.is_unchanged(false) && !is_broken(DEPENDENCIES))?;
    Some(format!(
        "it changes `{}`, or first takes the length of one of its lists, while it is loaded",
        changed.key.1
    ))
}

/// Moves the fields of a table to a new one.
fn take_fields(lua: &Lua, fields: &Table) -> mlua::Result<Table> {
    let copy = lua.create_table()?;
    fields.for_each(|name: Value, value: Value| copy.raw_set(name, value))?;
    fields.clear().map(|()| copy)
}
