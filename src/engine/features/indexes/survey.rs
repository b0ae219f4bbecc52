//! Tries a definition on records, to warn of an index that would be ready and yet see nothing.

use bytes::Bytes;
use kvdb_rows::kv::record::Record;

use super::catalog::Index;
use super::definition::{Definition, Field};
use super::entries::Parsed;
use super::path::Path;
use super::rules::Rules;

/// The findings of an index in some records.
pub struct Survey {
    index: Index,
    /// The same index under the newest rules.
    upgraded: Index,
    records: u64,
    /// The paths at which no record has had a value, and whether the newest rules would have found one.
    empty: Vec<(Field, Path, bool)>,
}

impl Survey {
    /// Begins without records.
    pub fn new(definition: &Definition, rules: Rules) -> Self {
        let paths = |field: &Field| {
            field.paths.iter().map(|path| (field.clone(), path.clone(), false)).collect::<Vec<_>>()
        };
        Survey {
            index: Index::new("", definition, rules),
            upgraded: Index::new("", definition, Rules::Second),
            records: 0,
            empty: definition.fields.iter().flat_map(paths).collect(),
        }
    }

    /// Adds a record that the index covers. Returns false if the index skips it, and fails with the reason if the index
    /// rejects it. Duplicates and TTLs are not considered.
    pub fn check(&mut self, key: &[u8], value: &Bytes) -> Result<bool, String> {
        let record =
            Record { version: 0, expires_at: None, content_type: None, value: value.clone() };
        let parsed = Parsed::new(key, &record);
        self.add(&parsed);
        parsed.entries(&self.index).map(|entries| !entries.is_skipped)
    }

    pub(super) fn add(&mut self, parsed: &Parsed<'_>) {
        self.records += 1;
        self.empty.retain_mut(|(field, path, needs_upgrade)| {
            *needs_upgrade |= parsed.has_value(&self.upgraded, field, path);
            !parsed.has_value(&self.index, field, path)
        });
    }

    /// Forgets the paths that may just be optional.
    pub(super) fn keep_certain(&mut self) {
        self.empty.retain(|(.., needs_upgrade)| *needs_upgrade);
    }

    /// A sentence for each path without values, to follow the index's name.
    pub fn warnings(&self) -> Vec<String> {
        let warning = |(_, path, needs_upgrade): &(Field, Path, bool)| {
            let remedy = match needs_upgrade {
                true => {
                    "its rules do not reach it. Set `rules = 2` in app.toml, or create it with `--rules 2`"
                }
                false => {
                    "unless the field is optional, check its spelling and case. A path through a list needs `each`, and a name with a dot needs double quotes"
                }
            };
            format!(
                "finds no value at `{}` (records checked: {}): {remedy}",
                path.text, self.records
            )
        };
        self.empty.iter().filter(|_| self.records > 0).map(warning).collect()
    }
}
