//! Creates, rebuilds, drops and lists indexes, and switches to those of a pushed app.

use std::collections::{BTreeMap, BTreeSet};

use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::keyspace::{Table, prefix_end};
use kvdb_rows::kv::record::Record;

use super::build::{advance, read};
use super::catalog::{Catalog, Index, IndexInfo, IndexName, IndexState, State};
use super::definition::Definition;
use super::entries::Parsed;
use super::rules::Rules;
use super::survey::Survey;
use super::text::UNICODE;
use super::tree::Tree;
use crate::transaction::Transaction;
use crate::values::limits::INDEXES_MAX;
use crate::values::response::Response;

/// Maximum indexes whose rows wait for deletion. They make the catalog larger, which every write reads.
const GARBAGE_MAX: usize = 256;
/// Maximum records on which a definition is tried.
const SURVEYED_MAX: usize = 1000;

/// A change of an index.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Starts a build, unless the index has this definition already. It replaces the index once it is complete.
    Create(IndexName, Definition),
    /// The same, but it waits for the push of an app that declares it.
    Stage(IndexName, Definition),
    /// One of the two above, for the index of an export.
    Import {
        name: IndexName,
        definition: Definition,
        /// True if it waits for a push.
        is_staged: bool,
        /// The rules, unless the definition names others.
        rules: Rules,
    },
    /// Builds the index again, beside the one in use.
    Rebuild(IndexName),
    /// Removes the index. Of one in `app.toml`, it removes only an unfinished replacement.
    Drop(IndexName),
}

impl Change {
    /// The response is the [`IndexInfo`] of the requested version, or empty for a drop.
    pub(crate) fn run(&self, txn: &mut Transaction) -> Result<Response> {
        let before = txn.catalog()?.unwrap_or_default();
        let number = Catalog::update(txn, |catalog, txn| match self {
            Change::Create(name, definition) => {
                catalog.request(txn, &name.0, definition, false, None).map(Some)
            }
            Change::Stage(name, definition) => {
                catalog.request(txn, &name.0, definition, true, None).map(Some)
            }
            Change::Import { name, definition, is_staged, rules } => {
                catalog.request(txn, &name.0, definition, *is_staged, Some(*rules)).map(Some)
            }
            Change::Rebuild(name) => {
                let index = catalog
                    .active(&name.0)
                    .or(catalog.pending(&name.0))
                    .ok_or_else(|| missing(name))?
                    .clone();
                let is_staged = index.is_staged && !index.is_active();
                catalog.start(txn, Index { is_staged, ..index }).map(Some)
            }
            Change::Drop(name) => {
                let is_droppable =
                    |index: &Index| index.name == name.0 && !(index.in_app && index.is_active());
                if !catalog.indexes.iter().any(is_droppable) {
                    return Err(if catalog.active(&name.0).is_some() {
                        is_declared(&name.0)
                    } else {
                        missing(name)
                    });
                }
                catalog.remove(is_droppable);
                Ok(None)
            }
        })?;
        let info = Catalog::list(txn)?.into_iter().find(|info| Some(info.version) == number);
        let Some(info) = info else { return Ok(Response::text("")) };
        Response::json(&IndexInfo {
            warnings: warnings(txn, &info, before.active(&info.name))?,
            ..info
        })
    }
}

/// Tries an index on its first records. `old` is the version that was active before the request.
fn warnings(txn: &Transaction, info: &IndexInfo, old: Option<&Index>) -> Result<Vec<String>> {
    let prefix = &info.definition.prefix;
    let end = prefix_end(prefix.as_bytes());
    let (rows, _) = read(txn, Table::Key, prefix.as_bytes(), end.as_deref(), SURVEYED_MAX)?;
    if rows.is_empty()
        && (prefix.ends_with('*') || old.is_some_and(|old| old.definition.prefix != *prefix))
    {
        return Ok(vec![format!(
            "covers nothing: no key begins with {prefix:?}. A prefix is literal text, without `*`"
        )]);
    }
    let mut survey = Survey::new(&info.definition, info.rules);
    for (key, row) in rows {
        survey.add(&Parsed::new(&key, &Record::decode(&row)?));
    }
    // Otherwise each push would repeat the warning about an optional field.
    if old.is_some_and(|old| old.number == info.version) {
        survey.keep_certain();
    }
    Ok(survey.warnings())
}

fn missing(name: &IndexName) -> Error {
    Error::not_found(Missing::Index, &name.0)
}

fn is_declared(name: &str) -> Error {
    Error::Conflict(format!("app.toml declares index `{name}`: change it there, and push"))
}

impl Catalog {
    /// Describes all indexes, by name and version.
    pub fn list(txn: &mut Transaction) -> Result<Vec<IndexInfo>> {
        let catalog = txn.catalog()?.unwrap_or_default();
        let mut infos: Vec<_> =
            catalog.indexes.iter().map(|index| describe(txn, index)).collect::<Result<_>>()?;
        infos.sort_by(|a, b| (&a.name, a.version).cmp(&(&b.name, b.version)));
        Ok(infos)
    }

    /// The version of a name that is not active. There is at most one.
    fn pending(&self, name: &str) -> Option<&Index> {
        self.indexes.iter().find(|index| index.name == name && !index.is_active())
    }

    /// Returns the number of the version with this definition, and starts its build if there is none.
    fn request(
        &mut self,
        txn: &mut Transaction,
        name: &str,
        definition: &Definition,
        is_staged: bool,
        default_rules: Option<Rules>,
    ) -> Result<u32> {
        let rules = definition
            .rules
            .or(default_rules)
            .unwrap_or_else(|| self.default_rules(name, definition));
        let wanted = Definition { rules: Some(rules), ..definition.clone() };
        wanted.check()?;
        let is_usable =
            |index: &Index| index.satisfies(&wanted) && !matches!(index.state, State::Failed(_));
        match self.active(name).map(|active| (is_usable(active), active.in_app, active.number)) {
            Some((true, _, number)) => {
                // Otherwise an earlier request would still replace it.
                self.remove(|index| index.name == name && !is_usable(index));
                return Ok(number);
            }
            Some((false, true, _)) if !is_staged => return Err(is_declared(name)),
            _ => {}
        }
        match self.pending(name).filter(|index| is_usable(index) && index.is_staged == is_staged) {
            Some(pending) => Ok(pending.number),
            None => self.start(txn, Index { is_staged, ..Index::new(name, definition, rules) }),
        }
    }

    /// The rules of a definition that names none.
    fn default_rules(&self, name: &str, definition: &Definition) -> Rules {
        let mut versions = self.active(name).into_iter().chain(self.pending(name));
        // A renamed index keeps its rules too.
        let is_same = |index: &&Index| index.satisfies(definition);
        let renamed = || self.indexes.iter().find(is_same).filter(|_| self.active(name).is_none());
        match versions.find(is_same).or_else(renamed) {
            Some(same) => same.rules,
            None if definition.needs_second_rules() || definition.has_quoted_name() => {
                Rules::Second
            }
            None => self.rules_of(name).unwrap_or(Rules::Second),
        }
    }

    /// Starts a build, in place of any unfinished one. It takes the first step at once, which completes a small index.
    fn start(&mut self, txn: &mut Transaction, index: Index) -> Result<u32> {
        self.remove(|other| other.name == index.name && !other.is_active());
        // A push may replace all indexes of an app by others, so staged ones are counted apart.
        let is_peer = |other: &&Index| (other.is_staged && !other.is_active()) == index.is_staged;
        let names: BTreeSet<_> =
            self.indexes.iter().filter(is_peer).chain([&index]).map(|index| &index.name).collect();
        if names.len() > INDEXES_MAX {
            return Err(Error::Quota { what: "indexes", max: INDEXES_MAX as u64 });
        }
        // The highest number would have no end of its range.
        if self.garbage.len() >= GARBAGE_MAX || self.last_number >= u32::MAX - 1 {
            return Err(Error::Overloaded(
                "too many dropped indexes are still being deleted".to_owned(),
            ));
        }
        self.last_number += 1;
        let state = State::Building { next: index.definition.prefix.clone().into(), scanned: 0 };
        self.indexes.push(Index {
            number: self.last_number,
            unicode: UNICODE.to_owned(),
            state,
            ..index
        });
        advance(self, txn, self.last_number, 1)?;
        Ok(self.last_number)
    }
}

fn describe(txn: &Transaction, index: &Index) -> Result<IndexInfo> {
    let (state, scanned, error) = match &index.state {
        State::Building { scanned, .. } | State::Checking { scanned, .. } => {
            (IndexState::Building, Some(*scanned), None)
        }
        State::Built => (IndexState::Staged, None, None),
        State::Active => (IndexState::Ready, None, None),
        State::Failed(why) => (IndexState::Failed, None, Some(why.clone())),
    };
    Ok(IndexInfo {
        name: index.name.clone(),
        version: index.number,
        definition: index.definition.clone(),
        state,
        in_app: index.in_app,
        scanned,
        entries: (index.definition.counted && error.is_none())
            .then(|| Tree(index).total(txn))
            .transpose()?,
        skipped: if error.is_none() { index.skipped(txn)? } else { 0 },
        error,
        unicode: index.unicode.clone(),
        rules: index.rules,
        warnings: Vec::new(),
    })
}

/// The definitions of the active indexes that `app.toml` declares, or else of the others.
pub fn declared(txn: &mut Transaction, in_app: bool) -> Result<BTreeMap<String, Definition>> {
    let catalog = txn.catalog()?.unwrap_or_default();
    let indexes =
        catalog.indexes.iter().filter(|index| index.is_active() && index.in_app == in_app);
    Ok(indexes.map(|index| (index.name.clone(), index.definition.clone())).collect())
}

/// Activates the indexes of a pushed app, and drops those that only the previous app had. Fails unless all are complete.
pub fn switch(txn: &mut Transaction, wanted: &BTreeMap<String, Definition>) -> Result<()> {
    Catalog::update(txn, |catalog, txn| {
        let rules: Vec<_> = wanted
            .iter()
            .map(|(name, definition)| catalog.default_rules(name, definition))
            .collect();
        catalog
            .remove(|index| (index.in_app || index.is_staged) && !wanted.contains_key(&index.name));
        for ((name, definition), rules) in wanted.iter().zip(rules) {
            let number = catalog.request(txn, name, definition, true, Some(rules))?;
            // A rebuild of the same definition belongs to the app too.
            let versions = catalog.indexes.iter_mut().filter(|index| index.name == *name);
            versions.for_each(|index| {
                (index.in_app, index.definition.rules) = (true, definition.rules)
            });
            let why = match catalog
                .indexes
                .iter()
                .find(|index| index.number == number)
                .map(|index| &index.state)
            {
                Some(State::Active) => continue,
                Some(State::Failed(why)) => format!("cannot be built: {why}"),
                Some(State::Building { .. } | State::Checking { .. }) | None => {
                    "is not built yet: stage it and wait, as `kvdb push` does".to_owned()
                }
                Some(State::Built) => {
                    catalog.set_state(number, State::Active);
                    continue;
                }
            };
            return Err(Error::IndexNotReady(format!("index `{name}` {why}")));
        }
        match catalog.indexes.iter().filter(|index| index.is_active()).count() {
            0..=INDEXES_MAX => Ok(()),
            _ => Err(Error::Quota { what: "indexes", max: INDEXES_MAX as u64 }),
        }
    })
}
