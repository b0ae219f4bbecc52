//! Reads what `--help` says of a command, as far as command lines depend on it. Descriptions may change.

use std::collections::{BTreeMap, BTreeSet};

/// How far options are indented; what is indented further belongs to the option above it.
const OPTION_INDENT_MAX: usize = 6;

/// The sections that list options.
const OPTIONS: [&str; 2] = ["Options:", "Connection:"];

/// A command.
#[derive(Debug, Default)]
pub(crate) struct Help {
    pub(crate) subcommands: BTreeSet<String>,
    /// Its arguments without a name, in order: `true` where one is required.
    pub(crate) arguments: Vec<bool>,
    /// Its options by their names, dashes included.
    pub(crate) options: BTreeMap<String, Flag>,
}

/// An option of a command.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Flag {
    /// `false` for a switch.
    pub(crate) takes_value: bool,
    /// Its environment variable.
    pub(crate) variable: Option<String>,
    pub(crate) default: Option<String>,
    /// The only values that it takes; empty where it takes any.
    pub(crate) values: BTreeSet<String>,
}

impl Help {
    /// Reads the text that a command prints.
    pub(crate) fn parse(text: &str) -> Self {
        let mut help = Help::default();
        let mut section = "";
        let mut option: Vec<&str> = Vec::new();
        for line in text.lines() {
            let indent = line.len() - line.trim_start().len();
            if let Some(usage) = line.strip_prefix("Usage: ") {
                help.arguments = arguments(usage);
            } else if indent == 0 && !line.is_empty() {
                section = line;
            } else if section.to_lowercase().ends_with("commands:") && indent == 2 {
                help.subcommands.extend(line.split_whitespace().next().map(str::to_owned));
            } else if OPTIONS.contains(&section) {
                if indent <= OPTION_INDENT_MAX && line.trim_start().starts_with('-') {
                    help.add_option(&option);
                    option.clear();
                }
                option.push(line.trim());
            }
        }
        help.add_option(&option);
        help
    }

    fn add_option(&mut self, lines: &[&str]) {
        let text = lines.join(" ");
        let mut words = text.split_whitespace().skip_while(|word| !word.starts_with("--"));
        let Some(name) = words.next() else { return };
        let values = lines.iter().filter_map(|line| line.strip_prefix("- "));
        let flag = Flag {
            takes_value: words.next().is_some_and(|word| word.starts_with('<')),
            variable: between(&text, "[env: ", "]")
                .map(|text| text.trim_end_matches('=').to_owned()),
            default: between(&text, "[default: ", "]").map(str::to_owned),
            values: values.filter_map(|line| Some(line.split(':').next()?.to_owned())).collect(),
        };
        // A switch may gain an optional value, as in `--strict[=<BOOL>]`.
        self.options.insert(name.split('[').next().unwrap_or(name).to_owned(), flag);
    }

    /// Lists the parts of this released command that today's command lacks or has otherwise.
    pub(crate) fn missing_in(&self, today: &Help) -> Vec<String> {
        let mut missing: Vec<String> = Vec::new();
        let subcommands = self.subcommands.difference(&today.subcommands);
        missing.extend(subcommands.map(|name| format!("the command `{name}`")));
        // An argument may become optional, and a new one must be.
        let was_required = self.arguments.iter().chain(std::iter::repeat(&false));
        let needs_more = today.arguments.iter().zip(was_required).any(|(now, then)| *now && !then);
        if needs_more || today.arguments.len() < self.arguments.len() {
            missing.push(format!("its arguments: {:?} {:?}", self.arguments, today.arguments));
        }
        for (name, flag) in &self.options {
            match today.options.get(name) {
                None => missing.push(name.clone()),
                Some(today) if !flag.holds_in(today) => {
                    missing.push(format!("{name}\n  then: {flag:?}\n  now: {today:?}"));
                }
                Some(_) => {}
            }
        }
        missing
    }
}

impl Flag {
    /// Today's option may take more values, unless it took any.
    fn holds_in(&self, today: &Flag) -> bool {
        let any_now = today.values.is_empty();
        let values = any_now
            || !self.takes_value
            || (!self.values.is_empty() && self.values.is_subset(&today.values));
        let rest = |flag: &Flag| (flag.takes_value, flag.variable.clone(), flag.default.clone());
        values && rest(self) == rest(today)
    }
}

/// The arguments without a name in a line such as `kvdb incr [OPTIONS] <BUCKET> <KEY> [BY]`.
fn arguments(usage: &str) -> Vec<bool> {
    let words = usage.split_whitespace().filter(|word| word.starts_with(['<', '[']));
    words.filter(|word| *word != "[OPTIONS]").map(|word| word.starts_with('<')).collect()
}

fn between<'a>(text: &'a str, open: &str, close: &str) -> Option<&'a str> {
    Some(text.split_once(open)?.1.split_once(close)?.0)
}
