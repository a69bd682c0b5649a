//! `thalweg completion` and `thalweg man`: generate shell completions and man pages.

use crate::cmd::args::Args as Root;
use clap::{Args, CommandFactory, ValueEnum};
use cli_common::examples;
use cli_common::output::{self, Failure};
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
pub(crate) fn complete(command: &CompletionArgs) -> Result<(), Failure> {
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
    folder: Option<PathBuf>,
}

/// Writes the man pages.
pub(crate) fn write_man_pages(command: &ManArgs) -> Result<(), Failure> {
    let Some(dir) = &command.folder else {
        let mut page = Vec::new();
        clap_mangen::Man::new(Root::command()).render(&mut page)?;
        return Ok(io::stdout().lock().write_all(&page)?);
    };
    let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Root::command(), dir));
    written.map_err(|error| Failure::msg(format!("cannot write to {}: {error}", dir.display())))?;
    output::print_line(format_args!("wrote man pages to {}", dir.display()))
}
