//! The `thalweg-sql` executable, which contains everything that runs SQL or a streams application.
//!
//! It is a separate executable so that the broker (`thalweg`) does not have to link or load the libraries that SQL and
//! streams depend on. `thalweg sql`, `thalweg sql-server`, `thalweg server --sql` and the web console all start this
//! executable.

mod console_statement;
mod server;
mod shell;
mod standalone_login;
mod surge_demo;

use clap::{Parser, Subcommand};
use cli_common::options::LogOptions;
use cli_common::runtime::{client_command, exit_code};
use cli_common::sql::{ServerArgs, ShellArgs};
use std::process::ExitCode;

/// The SQL shell and server of Thalweg. You can also run them as `thalweg sql` and `thalweg sql-server`.
#[derive(Parser)]
#[command(name = "thalweg-sql", version, max_term_width = 100, styles = cli_common::style::HELP_STYLES)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Sql(ShellArgs),
    SqlServer(ServerArgs),
    /// Run the SQL server as a child process of a node
    #[command(hide = true)]
    Supervised(LogOptions),
    /// Run one statement for the console
    #[command(hide = true)]
    ConsoleStatement,
    /// Run the surge pricing application for `thalweg demo --surge`
    #[command(hide = true)]
    SurgeDemo(surge_demo::SurgeDemoArgs),
}

fn main() -> ExitCode {
    cli_common::allocator::configure();

    exit_code(match Args::parse().command {
        Command::Sql(args) => client_command(args.connection.verbose, shell::run(args)),
        Command::SqlServer(args) => server::run_standalone(&args),
        Command::Supervised(log) => server::run_supervised(&log),
        Command::ConsoleStatement => client_command(0, console_statement::run()),
        Command::SurgeDemo(args) => client_command(0, surge_demo::run(&args)),
    })
}
