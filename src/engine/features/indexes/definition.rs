//! The definition of an index, as users write it and as it is stored.

use std::fmt;

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::limits::KEY_BYTES_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::path::Path;
use super::rules::Rules;
use crate::values::limits::INDEX_FIELDS_MAX;

const FIELD_BYTES_MAX: usize = 256;

/// The definition of an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// The index covers the keys that begin with this.
    pub prefix: String,
    /// The fields to sort by: `PATH`, `fold(PATH)`, `each(PATH)`, `each(fold(PATH))` or `words(PATH, …)`. To ignore accents:
    /// `unaccent(PATH)`, `each(unaccent(PATH))` or `words(unaccent(PATH, …))`.
    #[schemars(with = "Vec<String>")]
    pub fields: Vec<Field>,
    /// True if no two records may have the same values.
    #[serde(default)]
    pub unique: bool,
    /// True to count, rank and skip in logarithmic time.
    #[serde(default)]
    pub counted: bool,
    /// The version of the rules for paths and words: 1 or 2. Default: an existing index keeps its rules, and a new one gets the newest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<u8>")]
    pub rules: Option<Rules>,
}

/// The layout of a definition in the catalog, which stores the rules separately.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Definition")]
pub(super) struct StoredDefinition {
    prefix: String,
    fields: Vec<Field>,
    unique: bool,
    counted: bool,
    #[serde(skip)]
    rules: Option<Rules>,
}

impl Definition {
    /// Returns true if the two differ at most in `rules`.
    pub fn is_like(&self, other: &Definition) -> bool {
        let Definition { prefix, fields, unique, counted, rules: _ } = other;
        (&self.prefix, &self.fields, &self.unique, &self.counted)
            == (prefix, fields, unique, counted)
    }

    /// Returns true if the first rules cannot express it.
    pub fn needs_second_rules(&self) -> bool {
        self.fields
            .iter()
            .any(|field| field.ignores_accents || !field.paths.iter().all(Path::is_bare))
    }

    /// Returns true if it names no rules, and all rules give it the same entries.
    pub fn ignores_rules(&self) -> bool {
        let is_simple = |field: &Field| {
            // The second rules differ where a path leads through a list.
            let mut inner = field.paths.iter().flat_map(|path| path.names.iter().skip(1));
            field.kind != Kind::Words
                && !inner
                    .any(|name| self.unique || field.is_multiple() || name.parse::<usize>().is_ok())
        };
        self.rules.is_none()
            && !self.needs_second_rules()
            && !self.has_quoted_name()
            && self.fields.iter().all(is_simple)
    }

    pub(super) fn has_quoted_name(&self) -> bool {
        self.fields.iter().flat_map(|field| &field.paths).any(Path::has_quoted_name)
    }

    /// Checks the rules that span several fields.
    pub fn check(&self) -> Result<()> {
        let multiple = self.fields.iter().filter(|field| field.is_multiple()).count();
        let problem = if !(1..=INDEX_FIELDS_MAX).contains(&self.fields.len()) {
            format!("an index has 1 to {INDEX_FIELDS_MAX} fields")
        } else if self.prefix.len() > KEY_BYTES_MAX {
            format!("a prefix is limited to {KEY_BYTES_MAX} bytes")
        } else if multiple > 1 {
            "only one field may be `each` or `words`".to_owned()
        } else if self.unique && self.fields.iter().any(|field| field.kind == Kind::Words) {
            "an index with `words` cannot be unique".to_owned()
        } else if self.rules == Some(Rules::First) && self.needs_second_rules() {
            "`unaccent` and quoted names need rules 2".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::invalid(problem))
    }
}

impl fmt::Display for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields: Vec<_> = self.fields.iter().map(Field::to_string).collect();
        write!(f, "{}* by {}", self.prefix.escape_debug(), fields.join(", "))?;
        let options = [(self.unique, "unique"), (self.counted, "counted")];
        options.iter().filter(|(is_on, _)| *is_on).try_for_each(|(_, name)| write!(f, "; {name}"))
    }
}

/// One field of an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Field {
    pub(super) kind: Kind,
    pub(super) ignores_accents: bool,
    /// Only `words` has several.
    pub(super) paths: Vec<Path>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    Fold,
    Each,
    EachFold,
    Words,
}

/// Each kind, with and without accents, and the text before and after its paths, longest first.
const SYNTAX: [((Kind, bool), &str, &str); 8] = [
    ((Kind::Words, true), "words(unaccent(", "))"),
    ((Kind::EachFold, true), "each(unaccent(", "))"),
    ((Kind::EachFold, false), "each(fold(", "))"),
    ((Kind::Fold, true), "unaccent(", ")"),
    ((Kind::Words, false), "words(", ")"),
    ((Kind::Each, false), "each(", ")"),
    ((Kind::Fold, false), "fold(", ")"),
    ((Kind::Plain, false), "", ""),
];

impl Field {
    /// Returns true if a record can have several values for it.
    pub(super) fn is_multiple(&self) -> bool {
        matches!(self.kind, Kind::Each | Kind::EachFold | Kind::Words)
    }

    pub(super) fn folds(&self) -> bool {
        matches!(self.kind, Kind::Fold | Kind::EachFold | Kind::Words)
    }

    /// Parses a field.
    pub fn parse(text: &str) -> Result<Self> {
        let lower = text.trim().to_ascii_lowercase();
        if lower.starts_with('-') || lower.ends_with(" desc") || lower.ends_with(" asc") {
            return Err(Error::invalid(
                "a field has no direction: write only its path, and query with `reverse`",
            ));
        }
        let field = SYNTAX.iter().find_map(|&((kind, ignores_accents), open, close)| {
            let paths = Path::parse_list(text.trim().strip_prefix(open)?.strip_suffix(close)?)?;
            (paths.len() == 1 || kind == Kind::Words).then_some(Field {
                kind,
                ignores_accents,
                paths,
            })
        });
        match field {
            Some(field) if field.to_string().len() <= FIELD_BYTES_MAX => Ok(field),
            _ => Err(Error::invalid(format!(
                "{:?} is not a field: write a path such as `author.name` or `\"Mass (g)\"`, or fold(PATH), unaccent(PATH), \
                 each(PATH), each(fold(PATH)), each(unaccent(PATH)), words(PATH, …) or words(unaccent(PATH, …)), in at most \
                 {FIELD_BYTES_MAX} bytes",
                text.chars().take(FIELD_BYTES_MAX).collect::<String>()
            ))),
        }
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut syntax =
            SYNTAX.iter().filter(|(kind, ..)| *kind == (self.kind, self.ignores_accents));
        let paths: Vec<_> = self.paths.iter().map(|path| path.text.as_str()).collect();
        syntax.try_for_each(|(_, open, close)| write!(f, "{open}{}{close}", paths.join(", ")))
    }
}

impl TryFrom<String> for Field {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        Field::parse(&text)
    }
}

impl From<Field> for String {
    fn from(field: Field) -> Self {
        field.to_string()
    }
}
