//! `thalweg completion` and `thalweg man`: generate shell completions and man pages.

mod reference;

use crate::cmd::args::Args as Root;
use clap::{Args, CommandFactory, ValueEnum};
use cli_common::examples;
use cli_common::output::{self, Failure};
use reference::CommandHelp;
use std::io::{self, Write};
use std::path::PathBuf;

#[derive(Args)]
#[command(after_help = examples!(
    "thalweg completion bash > thalweg.bash",
    "thalweg completion zsh > _thalweg",
    "thalweg completion fish > thalweg.fish",
))]
pub(crate) struct CompletionArgs {
    /// The shell
    #[arg(value_enum)]
    shell: Shell,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Prints the completion script for a shell.
pub(crate) fn print_completion_script(command: &CompletionArgs) -> Result<(), Failure> {
    let shell = match command.shell {
        Shell::Bash => clap_complete::Shell::Bash,
        Shell::Zsh => clap_complete::Shell::Zsh,
        Shell::Fish => clap_complete::Shell::Fish,
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Root::command(), "thalweg", &mut script);
    Ok(io::stdout().lock().write_all(&script)?)
}

#[derive(Args)]
#[command(after_help = examples!("thalweg man > thalweg.1", "thalweg man man1"))]
pub(crate) struct ManArgs {
    /// Directory to write one page per command to [default: print the main page]
    dir: Option<PathBuf>,
    /// Print the help of all commands as one Markdown page
    #[arg(long, conflicts_with = "dir")]
    markdown: bool,
}

/// Writes the man pages.
pub(crate) fn write_man_pages(command: &ManArgs) -> Result<(), Failure> {
    if command.markdown {
        return Ok(io::stdout()
            .lock()
            .write_all(markdown_reference().as_bytes())?);
    }

    let Some(dir) = &command.dir else {
        let mut page = Vec::new();
        clap_mangen::Man::new(Root::command()).render(&mut page)?;
        return Ok(io::stdout().lock().write_all(&page)?);
    };

    let written =
        std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Root::command(), dir));
    written.map_err(|error| Failure::msg(format!("cannot write to {}: {error}", dir.display())))?;
    output::print_line(format_args!("wrote man pages to {}", dir.display()))
}

/// Returns the CLI reference page of the user guide, in Markdown.
fn markdown_reference() -> String {
    let mut root = Root::command().disable_help_subcommand(true);
    root.build();

    let mut commands = Vec::new();
    collect_help(&mut commands, &root);
    reference::render(&commands)
}

/// Appends the help of `command` and of each of its subcommands.
fn collect_help(commands: &mut Vec<CommandHelp>, command: &clap::Command) {
    let name = command.get_bin_name().unwrap_or(command.get_name());
    // A fixed width keeps the page independent of the terminal.
    let help = command.clone().term_width(100).render_long_help();
    commands.push(CommandHelp {
        name: name.to_owned(),
        text: help.to_string(),
    });

    for subcommand in command.get_subcommands() {
        if !subcommand.is_hide_set() {
            collect_help(commands, subcommand);
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn cli_reference_is_up_to_date() {
        let page = std::fs::read_to_string(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../../docs/book/cli.md"
        ));
        let is_current = page.expect("the page should exist") == super::markdown_reference();
        assert!(
            is_current,
            "docs/book/cli.md is stale: run `cargo xtask book`"
        );
    }
}
