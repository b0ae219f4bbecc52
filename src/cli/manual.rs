//! `kvdb completions` and `kvdb man`: made from the same definitions as `--help`.

use std::path::PathBuf;

use clap::{Command, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;

use super::terminal::error::CliError;
use super::terminal::io::print;

#[derive(Debug, Subcommand)]
pub(super) enum Manual {
    /// Print a script that makes a shell complete the command line.
    #[command(after_help = "\
Examples:
  kvdb completions bash >~/.local/share/bash-completion/completions/kvdb
  kvdb completions fish >~/.config/fish/completions/kvdb.fish
  kvdb completions zsh >DIR/_kvdb             DIR is in $fpath, and before compinit")]
    Completions {
        /// The shell.
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Print the manual page of a command.
    #[command(after_help = "\
Examples:
  kvdb man script put | man -l -
  kvdb man --dir ~/.local/share/man/man1      then `man kvdb` finds them")]
    Man {
        /// The command; without one, the page of kvdb itself.
        command: Vec<String>,
        /// Write the pages of all commands into this directory.
        #[arg(long, conflicts_with = "command")]
        dir: Option<PathBuf>,
    },
}

impl Manual {
    pub(super) fn print(self, mut cli: Command) -> Result<(), CliError> {
        match self {
            Manual::Completions { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut cli, "kvdb", &mut script);
                print(&script)
            }
            Manual::Man { dir: Some(dir), .. } => {
                let written = std::fs::create_dir_all(&dir)
                    .and_then(|()| clap_mangen::generate_to(cli, &dir));
                written.map_err(|error| CliError::Other(format!("{}: {error}", dir.display())))
            }
            Manual::Man { command, dir: None } => print_page(cli, &command),
        }
    }
}

fn print_page(mut cli: Command, words: &[String]) -> Result<(), CliError> {
    // Only a built command knows its full name and the options that it inherits.
    cli.build();
    let mut command = &cli;
    for word in words {
        let unknown = || CliError::Usage(format!("there is no command `{}`", words.join(" ")));
        command = command.find_subcommand(word).ok_or_else(unknown)?;
    }
    let mut page = Vec::new();
    let rendered = Man::new(command.clone()).render(&mut page);
    rendered.map_err(|error| CliError::Other(format!("the page: {error}")))?;
    print(&page)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use crate::cli::args::Cli;

    #[test]
    fn every_command_has_a_page_with_its_name_and_its_examples() {
        let dir = tempfile::tempdir().unwrap();
        clap_mangen::generate_to(Cli::command(), dir.path()).unwrap();
        let page = |name| std::fs::read_to_string(dir.path().join(name)).unwrap();
        assert!(page("kvdb.1").contains("kvdb\\-watch(1)"));
        let put = page("kvdb-script-put.1");
        assert!(put.contains("hello.lua") && put.contains("run\\-as"), "{put}");
    }
}
