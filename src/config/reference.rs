//! The reference of options, as `kvdb start --print-config` prints it and `deploy/kvdb.toml` holds it.

use clap::Args;

use super::options::{Config, MEANINGS, Options};

/// The options whose values are never printed.
const SECRETS: [&str; 3] = ["cluster_secret", "other_cluster_secret", "admin_key"];

impl Config {
    /// This configuration as a file that `--config` reads, with the meaning of each option, and without
    /// secrets.
    #[must_use]
    pub fn reference(&self) -> String {
        let values = toml::Table::try_from(self).unwrap_or_default();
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
        text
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
