//! Makes the tables of decoded objects by copying a table with the same names.
//!
//! A table that grows is rehashed several times, and one with reserved room has another order of `pairs`. A copy of one that has
//! grown is quick and has the same order, so no script can tell. The cache holds no values, and costs a call no steps or memory.

use std::collections::BTreeMap;

use mlua::{Lua, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::fallible::unmetered;
use super::raw::{Slot, Stack, with_stack};

/// It follows each name in a list of names. UTF-8 never has this byte.
pub(in crate::script) const NAME_END: u8 = 0xff;
/// The fields of a shape, and the bytes of their names.
pub(in crate::script) const FIELDS_MAX: usize = 64;
pub(in crate::script) const NAMES_BYTES_MAX: usize = 1024;
const SHAPES_MAX: usize = 128;
/// A full cache starts again after this many misses. Filling it costs little beside those.
const MISSES_MAX: usize = 64 * SHAPES_MAX;

/// The shapes of one VM, by the hash of their names.
#[derive(Default)]
pub(in crate::script) struct Shapes {
    known: BTreeMap<u64, (Box<[u8]>, Value)>,
    /// Recent misses. A shape is kept at its second, so that objects whose names are IDs do not fill the cache.
    missed: Vec<u64>,
    misses: usize,
    /// The names of a shape that is to be kept.
    wanted: Option<Box<[u8]>>,
}

impl Shapes {
    /// Replaces the placeholder `table`, and the values above it, by a table in which they have these names.
    pub(in crate::script) fn build(
        &mut self,
        stack: &mut Stack<'_>,
        table: Slot,
        names: &[u8],
    ) -> mlua::Result<()> {
        let hash = xxh3_64(names);
        if let Some((_, shape)) =
            self.known.get(&hash).filter(|(known_names, _)| **known_names == *names)
        {
            return stack.push(shape).map(|()| stack.pop_shape(table));
        }
        self.misses += 1;
        self.missed.resize(8 * SHAPES_MAX, 0);
        let missed = self.missed.get_mut(hash as usize % (8 * SHAPES_MAX));
        let is_repeated = missed.is_some_and(|missed| std::mem::replace(missed, hash) == hash);
        if is_repeated && self.known.len() < SHAPES_MAX && !self.known.contains_key(&hash) {
            self.wanted.get_or_insert_with(|| names.into());
        }
        stack.push_table(0);
        stack.pop_into(table);
        add_fields(stack, table, names);
        Ok(())
    }

    /// Keeps a shape that the last text has missed. This waits for the text's end, because a lifted memory limit cannot be raised.
    pub(in crate::script) fn learn(&mut self, lua: &Lua) -> mlua::Result<()> {
        let Some(names) = self.wanted.take() else { return Ok(()) };
        let push = |stack: &mut Stack<'_>| {
            push_shape(stack, &names);
            Ok(())
        };
        let ((), shape) = unmetered(lua, || with_stack(lua, (), push))?;
        self.known.insert(xxh3_64(&names), (names, shape));
        Ok(())
    }

    /// Shapes are dropped only between calls, or a call would gain their memory.
    pub(in crate::script) fn end_call(&mut self) {
        if self.misses > MISSES_MAX && self.known.len() >= SHAPES_MAX {
            *self = Shapes::default();
        }
    }
}

fn each(names: &[u8]) -> impl Iterator<Item = &[u8]> {
    names
        .split_inclusive(|byte| *byte == NAME_END)
        .filter_map(|name| name.strip_suffix(&[NAME_END]))
}

/// Pops the values above a table, and stores them under these names.
pub(in crate::script) fn add_fields(stack: &mut Stack<'_>, table: Slot, names: &[u8]) {
    for (name, value) in each(names).zip(table.following()) {
        stack.push_text(name);
        stack.push_copy(value);
        stack.pop_field(table);
    }
    table.following().take(names.len().min(1)).for_each(|first| stack.remove_from(first));
}

/// Pushes the list that [`Stack::pop_shape`] takes.
fn push_shape(stack: &mut Stack<'_>, names: &[u8]) {
    let (list, model) = (stack.push_table(0), stack.push_table(0));
    each(names).for_each(|_| stack.push_number(0.0));
    add_fields(stack, model, names);
    stack.pop_item(list);
    for name in each(names) {
        stack.push_text(name);
        stack.pop_item(list);
    }
}
