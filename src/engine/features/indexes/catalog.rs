//! The catalog: one row that lists a bucket's indexes with their states, and its triggers.
//!
//! Rows carry an index's number, which is never reused. So a name can have two versions: the active one, and its
//! replacement, which is built beside it.

use std::fmt;

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::{Row, Table};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::definition::{Definition, Field, StoredDefinition};
use super::rules::Rules;
use super::text::{Folding, UNICODE};
use crate::features::triggers::definition::Triggers;

const NAME_BYTES_MAX: usize = 64;
/// The layout of a catalog that is followed by the rules of each index: those in effect, and those in its definition.
const WITH_RULES: u8 = 5;
/// The layout that is written: the catalog is followed by those rules and by the triggers.
const WITH_TRIGGERS: u8 = 7;
/// In a stored catalog without either, this suffix of `unicode` stands for the second rules.
const SECOND_RULES: &str = " rules 2";

/// A valid name of an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexName(pub(super) String);

impl IndexName {
    /// Checks a name.
    pub fn parse(name: &str) -> Result<Self> {
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        match (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_legal) {
            true => Ok(IndexName(name.to_owned())),
            false => Err(Error::invalid(format!(
                "the name of an index has 1 to {NAME_BYTES_MAX} letters, digits, `_` and `-`"
            ))),
        }
    }

    /// The name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The indexes of a bucket.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Catalog {
    /// The last number that an index was given.
    pub(super) last_number: u32,
    pub(super) indexes: Vec<Index>,
    /// The indexes whose rows are being deleted: the number of each, and its next row.
    pub(super) garbage: Vec<(u32, Row)>,
    #[serde(skip)]
    pub triggers: Triggers,
}

/// One version of an index.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Index {
    pub(super) number: u32,
    pub(super) name: String,
    #[serde(with = "StoredDefinition")]
    pub(super) definition: Definition,
    /// The rules in effect, which the definition need not name.
    #[serde(skip)]
    pub(super) rules: Rules,
    pub(super) unicode: String,
    /// True if `app.toml` declares it.
    pub(super) in_app: bool,
    /// True if a push activates it, rather than the end of its build.
    pub(super) is_staged: bool,
    pub(super) state: State,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum State {
    /// Only the keys before `next` have entries.
    Building { next: Bytes, scanned: u64 },
    /// Complete, and waiting for a push.
    Built,
    /// Queries use it, and it rejects the writes that it cannot index.
    Active,
    /// It has no rows, and stays only to report the reason.
    Failed(String),
    /// All keys have entries, but those from `next` on may have duplicates. Needs [`kvdb_rows::version::UNIQUE_SCANS`].
    Checking { next: Bytes, scanned: u64 },
}

/// The state of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum IndexState {
    /// The leader is indexing the existing records.
    Building,
    /// It is complete, and waits for the push of its app.
    Staged,
    /// Queries use it.
    Ready,
    /// The build has failed.
    Failed,
}

impl fmt::Display for IndexState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

/// An index with its state. While an index is being replaced, its name appears twice.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct IndexInfo {
    /// The name.
    pub name: String,
    /// Identifies this build of the index.
    pub version: u32,
    /// The definition.
    pub definition: Definition,
    /// The state.
    pub state: IndexState,
    /// True if `app.toml` declares it.
    pub in_app: bool,
    /// During a build: the number of records that it has read.
    pub scanned: Option<u64>,
    /// Of a counted index: the number of entries.
    pub entries: Option<u64>,
    /// The number of records that have no entry, because they or a field have the wrong type.
    pub skipped: u64,
    /// The reason why the build has failed.
    pub error: Option<String>,
    /// The version of Unicode with which it was built.
    pub unicode: String,
    /// The rules in effect. Default: 1.
    #[serde(default, skip_serializing_if = "Rules::is_first")]
    #[schemars(with = "u8")]
    pub rules: Rules,
    /// In the response to a change: signs that the definition does not fit the records.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl Catalog {
    /// The row of the catalog. The other rows of its table begin with an index's number.
    pub fn row() -> Row {
        Row { table: Table::Index, name: Bytes::new() }
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>> {
        let rules: Vec<_> =
            self.indexes.iter().map(|index| (index.rules, index.definition.rules)).collect();
        encoding::encode_as(WITH_TRIGGERS, &(self, rules, &self.triggers))
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Self> {
        type AllRules = Vec<(Rules, Option<Rules>)>;
        let (mut catalog, rules): (Self, Option<AllRules>) = match encoding::layout(row) {
            Some(WITH_TRIGGERS) => {
                let (catalog, rules, triggers) =
                    encoding::decode_as("catalog", WITH_TRIGGERS, row)?;
                (Catalog { triggers, ..catalog }, Some(rules))
            }
            _ => encoding::decode_extended("catalog", WITH_RULES, row)?,
        };
        for (index, rules) in catalog.indexes.iter_mut().zip(rules.unwrap_or_default()) {
            (index.rules, index.definition.rules) = rules;
        }
        for index in
            catalog.indexes.iter_mut().filter(|index| index.unicode.ends_with(SECOND_RULES))
        {
            index.unicode.truncate(index.unicode.len() - SECOND_RULES.len());
            index.rules = Rules::Second;
        }
        Ok(catalog)
    }

    /// The rules of the active index with this name.
    pub fn rules_of(&self, name: &str) -> Option<Rules> {
        self.active(name).map(|index| index.rules)
    }

    /// Returns true if an index is being built or deleted.
    pub fn has_work(&self) -> bool {
        !self.garbage.is_empty() || self.indexes.iter().any(Index::is_building)
    }

    pub(super) fn active(&self, name: &str) -> Option<&Index> {
        self.indexes.iter().find(|index| index.name == name && index.is_active())
    }

    /// Returns true if another version of an active index is being built, or waits for a push.
    pub(super) fn is_being_replaced(&self, index: &Index) -> bool {
        let replaces = |other: &Index| {
            (other.is_building() || other.state == State::Built)
                && (other.name == index.name
                    || self.renamed_by(other).is_some_and(|old| old.number == index.number))
        };
        index.is_active() && self.indexes.iter().any(replaces)
    }

    /// The app's index to which a staged one only gives a new name.
    fn renamed_by(&self, staged: &Index) -> Option<&Index> {
        let is_same = |old: &&Index| {
            old.in_app && old.is_active() && old.definition.is_like(&staged.definition)
        };
        self.indexes
            .iter()
            .find(is_same)
            .filter(|_| staged.is_staged && self.active(&staged.name).is_none())
    }

    /// Removes the matching indexes, and schedules the deletion of their rows.
    pub(super) fn remove(&mut self, matches: impl Fn(&Index) -> bool) {
        let removed = self.indexes.extract_if(.., |index| matches(index));
        self.garbage.extend(
            removed
                .filter(|index| !matches!(index.state, State::Failed(_)))
                .map(|index| index.first_row()),
        );
    }

    pub(super) fn set_state(&mut self, number: u32, state: State) {
        let Some(index) = self.indexes.iter_mut().find(|index| index.number == number) else {
            return;
        };
        let name = index.name.clone();
        index.state = state;
        match index.state {
            State::Failed(_) => self.garbage.push(index.first_row()),
            State::Active => self.remove(|other| other.name == name && other.number != number),
            State::Building { .. } | State::Checking { .. } | State::Built => {}
        }
    }
}

impl Index {
    /// An index that is in no catalog yet.
    pub(super) fn new(name: &str, definition: &Definition, rules: Rules) -> Self {
        let (name, definition, unicode) = (name.to_owned(), definition.clone(), UNICODE.to_owned());
        Index {
            number: 0,
            name,
            definition,
            rules,
            unicode,
            in_app: false,
            is_staged: false,
            state: State::Built,
        }
    }

    /// Returns true if this version is what a definition asks for.
    pub(super) fn satisfies(&self, wanted: &Definition) -> bool {
        self.definition.is_like(wanted) && wanted.rules.is_none_or(|rules| rules == self.rules)
    }

    pub(super) fn folding(&self, field: &Field) -> Folding {
        Folding { rules: self.rules, ignores_accents: field.ignores_accents }
    }

    pub(super) fn is_building(&self) -> bool {
        matches!(self.state, State::Building { .. } | State::Checking { .. })
    }

    pub(super) fn is_active(&self) -> bool {
        self.state == State::Active
    }

    /// Returns true if its entries may differ from those that this binary would compute.
    pub(super) fn is_outdated(&self) -> bool {
        self.unicode != UNICODE && self.definition.fields.iter().any(|field| field.folds())
    }

    /// Returns true if the entries of a key must be kept current.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        key.starts_with(self.definition.prefix.as_bytes())
            && match &self.state {
                State::Building { next, .. } => *key < **next,
                State::Checking { .. } | State::Built | State::Active => true,
                State::Failed(_) => false,
            }
    }

    /// The beginning of the names of all its rows.
    pub(super) fn prefix(&self) -> Vec<u8> {
        self.number.to_be_bytes().into()
    }

    fn first_row(&self) -> (u32, Row) {
        (self.number, Row { table: Table::Index, name: self.prefix().into() })
    }
}
