//! The definition of an index, as users write it and as it is stored.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::kv::limits::{INDEX_FIELDS_MAX, KEY_BYTES_MAX};

const FIELD_BYTES_MAX: usize = 256;

/// The definition of an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// The index covers the keys that begin with this.
    pub prefix: String,
    /// The fields to sort by: `PATH`, `fold(PATH)`, `each(PATH)`, `each(fold(PATH))` or `words(PATH, …)`.
    #[schemars(with = "Vec<String>")]
    pub fields: Vec<Field>,
    /// True if no two records may have the same values.
    #[serde(default)]
    pub unique: bool,
    /// True to count, rank and skip in logarithmic time.
    #[serde(default)]
    pub counted: bool,
}

impl Definition {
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
    /// Dotted paths. Only `words` has several.
    pub(super) paths: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    Fold,
    Each,
    EachFold,
    Words,
}

/// The text before and after the paths of each kind, longest first.
const SYNTAX: [(Kind, &str, &str); 5] = [
    (Kind::EachFold, "each(fold(", "))"),
    (Kind::Words, "words(", ")"),
    (Kind::Each, "each(", ")"),
    (Kind::Fold, "fold(", ")"),
    (Kind::Plain, "", ""),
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
        let is_name = |name: &str| {
            !name.is_empty()
                && name.trim() == name
                && !name.contains(|c: char| c.is_control() || "()[]".contains(c))
        };
        let field = SYNTAX.iter().find_map(|(kind, open, close)| {
            let paths = text.trim().strip_prefix(open)?.strip_suffix(close)?;
            Some(Field {
                kind: *kind,
                paths: paths.split(',').map(|path| path.trim().into()).collect(),
            })
        });
        let field = field.filter(|Field { kind, paths }| {
            (paths.len() == 1 || *kind == Kind::Words)
                && paths.iter().flat_map(|path| path.split('.')).all(is_name)
        });
        match field {
            Some(field) if field.to_string().len() <= FIELD_BYTES_MAX => Ok(field),
            _ => Err(Error::invalid(format!(
                "{:?} is not a field: write a path such as `author.name`, or fold(PATH), each(PATH), each(fold(PATH)) or \
                 words(PATH, …), in at most {FIELD_BYTES_MAX} bytes",
                text.chars().take(FIELD_BYTES_MAX).collect::<String>()
            ))),
        }
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut syntax = SYNTAX.iter().filter(|(kind, ..)| *kind == self.kind);
        syntax.try_for_each(|(_, open, close)| write!(f, "{open}{}{close}", self.paths.join(", ")))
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
