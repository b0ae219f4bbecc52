//! Warns about rows and fields that an index would not see.

use kvdb_engine::features::indexes::{Definition, IndexState, Rules, Survey};

use super::rows::Row;
use crate::cli::client::{Client, ClientError, retry};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::note;

/// The findings for one index.
pub(super) struct Coverage {
    name: String,
    definition: Definition,
    survey: Survey,
    has_accepted: bool,
    /// The number of skipped rows, and the line of the first.
    skipped: Option<(u64, u64)>,
    /// The line of the first rejected row, and the reason.
    rejected: Option<(u64, String)>,
}

impl Coverage {
    /// Begins one for each usable index of a bucket, if the caller may list them.
    pub(super) async fn of_bucket(
        client: &Client,
        bucket: &str,
        is_dry_run: bool,
    ) -> Result<Vec<Self>, CliError> {
        let indexes = match retry(async || client.indexes(bucket).await).await {
            Ok(indexes) => indexes,
            Err(ClientError::Refused { status: 401 | 403, .. }) if is_dry_run => {
                note(
                    "warning: the rows are not checked against indexes: listing those needs the secret key, or the role `indexes` or `deploy`",
                );
                Vec::new()
            }
            Err(error) if error.is_retryable() => return Err(error.into()),
            // The next request reports any other problem.
            Err(_) => Vec::new(),
        };
        let usable = indexes.into_iter().filter(|info| info.state != IndexState::Failed);
        Ok(usable.map(|info| Coverage::new(info.name, info.definition, info.rules)).collect())
    }

    fn new(name: String, definition: Definition, rules: Rules) -> Self {
        let survey = Survey::new(&definition, rules);
        Coverage { name, definition, survey, has_accepted: false, skipped: None, rejected: None }
    }

    pub(super) fn add(&mut self, rows: &[Row]) {
        let prefix = self.definition.prefix.as_bytes();
        for row in rows.iter().filter(|row| row.key.starts_with(prefix)) {
            match self.survey.check(&row.key, &row.value) {
                Ok(true) => self.has_accepted = true,
                Ok(false) => self.skipped.get_or_insert((0, row.line)).0 += 1,
                Err(why) => {
                    self.rejected.get_or_insert((row.line, why));
                }
            }
        }
    }

    pub(super) fn warnings(&self, is_dry_run: bool) -> Vec<String> {
        let mut found = self.survey.warnings();
        if let Some((count, line)) = self.skipped {
            found.push(format!("skips {count} of the rows, first line {line}: the value is not a valid JSON object, or a field has the wrong type"));
        }
        if let Some((line, why)) = &self.rejected {
            found.push(format!("rejects line {line}: {why}"));
        }
        if is_dry_run && self.definition.unique && self.has_accepted {
            found.push("is unique, which a dry run does not check: the load stops at the first duplicate, and an empty text counts as a value".to_owned());
        }
        found.iter().map(|text| format!("warning: index `{}` {text}", self.name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_covered_rows_that_an_index_misses_cause_a_warning() {
        for (key, value, expected) in [
            ("u:1", r#"{"email":"a"}"#, ""),
            ("other", "7", ""),
            ("u:1", r#"{"Email":"a"}"#, "no value at `email`"),
            ("u:1", "7", "skips 1 of the rows, first line 2"),
            ("u:1", r#"{"email":["a"]}"#, "rejects line 2"),
        ] {
            let definition = r#"{"prefix":"u:","fields":["email"],"unique":true}"#;
            let mut index = Coverage::new(
                "i".to_owned(),
                serde_json::from_str(definition).unwrap(),
                Rules::Second,
            );
            index.add(&[Row::new(2, key, value)]);
            let text = index.warnings(false).concat();
            assert!(text.contains(expected) && text.is_empty() == expected.is_empty(), "{text}");
        }
    }
}
