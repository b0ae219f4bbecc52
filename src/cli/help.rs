//! Groups the commands in `kvdb --help` by task. clap can show them only as one list.

use clap::Command;

const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Key commands",
        &[
            "get", "set", "incr", "delete", "list", "watch", "txn", "calls", "load", "lock",
            "locks", "queue",
        ],
    ),
    ("Script and index commands", &["script", "logs", "index", "migrate"]),
    (
        "App commands",
        &[
            "init", "dev", "test", "check", "types", "push", "pull", "pushes", "job", "secret",
            "host",
        ],
    ),
    ("Bucket and access commands", &["bucket", "token"]),
    (
        "Cluster commands",
        &["start", "status", "top", "console", "cluster", "cert", "backup", "restore", "bench"],
    ),
    ("Help commands", &["completions", "man", "help"]),
];

/// Replaces the help of the top command. Its subcommands stay visible to completions, man pages and suggestions.
pub(super) fn grouped(cli: Command) -> Command {
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{}{{all-args}}{{after-help}}",
        groups(cli.clone())
    );
    let help = cli
        .clone()
        .mut_subcommands(|command| command.hide(true))
        .disable_help_subcommand(true)
        .override_usage("kvdb [OPTIONS] <COMMAND>")
        .help_template(template)
        .render_help();
    cli.override_help(help)
}

fn groups(mut cli: Command) -> String {
    // This adds the command `help`.
    cli.build();
    let (header, literal) = (cli.get_styles().get_header(), cli.get_styles().get_literal());
    let width = cli.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut text = String::new();
    for (title, names) in GROUPS {
        text += &format!("{header}{title}:{header:#}\n");
        for command in names.iter().filter_map(|name| cli.find_subcommand(name)) {
            let (name, about) =
                (command.get_name(), command.get_about().cloned().unwrap_or_default());
            text += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::args::Cli;

    #[test]
    fn every_command_is_in_one_group() {
        let mut cli = Cli::command();
        cli.build();
        let mut commands: Vec<&str> = cli.get_subcommands().map(Command::get_name).collect();
        let mut listed: Vec<&str> =
            GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        commands.sort_unstable();
        listed.sort_unstable();
        assert_eq!(commands, listed);
    }

    #[test]
    fn only_the_help_of_the_top_command_has_groups() {
        let help = |line: &str| {
            grouped(Cli::command()).try_get_matches_from(line.split(' ')).unwrap_err().to_string()
        };
        for line in ["kvdb --help", "kvdb -h", "kvdb help"] {
            let text = help(line);
            for part in [
                "Usage: kvdb [OPTIONS] <COMMAND>",
                "Key commands:\n  get  ",
                "\nConnection:\n",
                "\nExit codes:\n",
            ] {
                assert!(text.contains(part), "{line}: {part}\n{text}");
            }
            assert!(!text.contains("Commands:"), "{text}");
        }
        assert!(help("kvdb bucket --help").contains("Commands:\n  create"));
    }
}
