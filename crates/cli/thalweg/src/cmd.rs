//! One file a command.

pub(crate) mod acl;
pub(crate) mod bench;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod console;
pub(crate) mod consume;
pub(crate) mod demo;
pub(crate) mod doctor;
pub(crate) mod group;
mod no_effect;
pub(crate) mod produce;
pub(crate) mod quota;
pub(crate) mod schema;
pub(crate) mod schema_registry;
pub(crate) mod security;
pub(crate) mod server;
pub(crate) mod shell;
pub(crate) mod sql;
pub(crate) mod storage;
pub(crate) mod streams;
pub(crate) mod takeover;
pub(crate) mod token;
pub(crate) mod topic;
pub(crate) mod transaction;

use crate::args::{Args, Command};
use crate::output::Failure;
use std::pin::Pin;
use std::process::ExitCode;
use telemetry::LogFormat;

/// Runs a command to its end.
pub(crate) fn run(args: Args) -> Result<ExitCode, Failure> {
    match args.command {
        Command::Topic(command) => client_command(command.connection().verbose, topic::run(command)),
        Command::Config(command) => client_command(command.connection().verbose, config::run(command)),
        Command::Group(command) => client_command(command.connection().verbose, group::run(command)),
        Command::Streams(command) => client_command(command.connection().verbose, streams::run(command)),
        Command::Transaction(command) => client_command(command.connection().verbose, transaction::run(command)),
        Command::Acl(command) => client_command(command.connection().verbose, acl::run(command)),
        Command::Quota(command) => client_command(command.connection().verbose, quota::run(command)),
        Command::Token(command) => client_command(command.connection().verbose, token::run(command)),
        Command::Produce(command) => client_command(command.connection.verbose, produce::run(command)),
        Command::Consume(command) => client_command(command.connection.verbose, consume::run(command)),
        Command::Sql(command) => client_command(command.connection.verbose, sql::run(command)),
        Command::Server(command) => server::run(&command).map(|()| ExitCode::SUCCESS),
        Command::Schema(command) => client_command(command.connection().verbose, schema::run(command)),
        Command::SchemaRegistry(command) => schema_registry::run(&command).map(|()| ExitCode::SUCCESS),
        Command::Console(command) => console::run(&command).map(|()| ExitCode::SUCCESS),
        Command::Demo(command) => demo::run(&command).map(|()| ExitCode::SUCCESS),
        Command::Security(command) => security::run(&command).map(|()| ExitCode::SUCCESS),
        Command::Storage(command) => storage::run(command).map(|()| ExitCode::SUCCESS),
        Command::Completion(command) => shell::complete(&command).map(|()| ExitCode::SUCCESS),
        Command::Man(command) => shell::man(&command).map(|()| ExitCode::SUCCESS),
        Command::Bench(command) => client_command(command.connection().verbose, bench::run(command)),
        Command::Doctor(command) => client_command(command.connection.verbose, doctor::run(command)),
        Command::Takeover(command) => client_command(command.connection.verbose, takeover::run(command)),
        Command::Cluster(command) => client_command(command.connection().verbose, cluster::run(command)),
    }
}

/// Runs on one thread: a client command waits for the network, or is as fast as its pipe.
fn client_command(verbose: u8, command: impl Future<Output = Result<(), Failure>>) -> Result<ExitCode, Failure> {
    // Boxed, or the runtime would be compiled once for each command, and each command several times.
    run_to_end(verbose, Box::pin(command))
}

fn run_to_end(
    verbose: u8,
    command: Pin<Box<dyn Future<Output = Result<(), Failure>> + '_>>,
) -> Result<ExitCode, Failure> {
    let level = match verbose {
        0 => "warn",
        1 => "debug",
        _ => "trace",
    };
    telemetry::init_logs(LogFormat::Text, &level.parse().map_err(Failure::said)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::said(format!("cannot start: {error}")))?;
    runtime.block_on(command).map(|()| ExitCode::SUCCESS)
}
