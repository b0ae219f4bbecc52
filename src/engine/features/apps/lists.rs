//! Finds lists where `app.toml` documents a table. They are accepted by the position of their items, which nobody expects.

use kvdb_rows::error::{Error, Result};
use serde_json::Value;

/// The sections whose entries are tables.
const SECTIONS: [&str; 6] = ["callable", "cache", "endpoints", "indexes", "jobs", "triggers"];

/// Checks the settings of a push before they are decoded, and returns warnings. `name = ["owner"]` is an error, because it would
/// let everyone run the script with the owner's permissions.
pub fn check_lists(config: &Value) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for section in SECTIONS {
        let entries = config.get(section).and_then(Value::as_object).into_iter().flatten();
        for (name, items) in entries.filter_map(|(name, entry)| Some((name, entry.as_array()?))) {
            let name = name.escape_default();
            let first = items.first().and_then(Value::as_str);
            if section == "callable" && first.is_some_and(|first| first != "caller") {
                return Err(Error::invalid(format!(
                    "`callable.{name}` is a list, which does not name its callers. To admit only named tokens, write \
                     `{name} = {{ tokens = [\"NAME\"] }}`. To let everyone run it with the owner's permissions, write \
                     `{name} = {{ run_as = \"owner\" }}`. To admit only the owner, remove it from [callable]"
                )));
            }
            let effect =
                if section == "callable" { ", and does not restrict its callers" } else { "" };
            warnings.push(format!(
                "`{section}.{name}` is a list, which is read by position{effect}: write a table with the names of its settings"
            ));
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_that_seems_to_name_callers_is_an_error_and_any_other_a_warning() {
        for list in [json!(["owner"]), json!(["owner", true]), json!(["checkout"])] {
            let error = check_lists(&json!({"callable": {"wipe": list}})).unwrap_err().to_string();
            assert!(
                error.contains("wipe = { tokens = [") && error.contains("wipe = { run_as"),
                "{error}"
            );
        }
        for section in SECTIONS {
            for list in [json!([]), json!(["caller", true])] {
                assert_eq!(
                    check_lists(&json!({section: {"x": list}})).unwrap().len(),
                    1,
                    "{section}"
                );
            }
            assert!(
                check_lists(&json!({section: {"x": {"tokens": ["owner"]}}})).unwrap().is_empty()
            );
        }
        assert!(check_lists(&json!({"origins": ["owner"], "callable": 7})).unwrap().is_empty());
    }
}
