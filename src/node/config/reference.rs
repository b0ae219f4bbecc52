//! The reference of options, as `kvdb start --print-config` prints it and `deploy/kvdb.toml` holds it.

use clap::Args;
use kvdb_rows::error::{Error, Result};
use serde_json::{Map, Value};

use super::options::{Config, MEANINGS, Options};

/// The options whose values are never printed.
const SECRETS: [&str; 4] =
    ["cluster_secret", "other_cluster_secret", "admin_key", "previous_admin_key"];

impl Config {
    /// This configuration as a file that `--config` reads, with the meaning of each option, and without
    /// secrets.
    pub fn reference(&self) -> Result<String> {
        let values = self.as_toml().map_err(|error| {
            Error::invalid(format!("the configuration cannot be written as TOML: {error}"))
        })?;
        let flags = Options::augment_args(clap::Command::new("start"));
        let mut text = String::new();
        for (field, env, meaning) in MEANINGS {
            let name = field.replace('_', "-");
            for line in meaning.lines() {
                text += &format!("#{line}\n");
            }
            text += &allowed_values(&flags, field);
            text += &format!("# Environment: {env}\n");
            text += &match values.get(&name) {
                Some(_) if SECRETS.contains(field) => format!("# {name} is set, and not shown\n\n"),
                Some(value) => format!("{name} = {value}\n\n"),
                None => format!("# {name} is not set\n\n"),
            };
        }
        Ok(text)
    }

    fn as_toml(&self) -> serde_json::Result<toml::Table> {
        let mut values: Map<String, Value> = serde_json::from_value(serde_json::to_value(self)?)?;
        values.retain(|_, value| !value.is_null());
        // TOML's integers are signed. Its largest one is as good as any higher limit.
        let too_large = values.values_mut().filter(|value| value.is_u64() && !value.is_i64());
        too_large.for_each(|value| *value = i64::MAX.into());
        serde_json::from_value(values.into())
    }
}

/// A line for each value that an option allows; empty for an option that takes any number or text.
fn allowed_values(flags: &clap::Command, field: &str) -> String {
    let flag = flags.get_arguments().find(|flag| flag.get_id() == field);
    let values = flag.map(clap::Arg::get_possible_values).unwrap_or_default();
    let line = |value: &clap::builder::PossibleValue| {
        Some(format!("# - {}: {}\n", value.get_name(), value.get_help()?))
    };
    values.iter().filter_map(line).collect()
}
