//! CLI commands, one per module.

pub(crate) mod acl;
pub(crate) mod apply;
pub(crate) mod args;
pub(crate) mod bench;
pub(crate) mod cluster;
pub(crate) mod completion_and_man;
pub(crate) mod config;
pub(crate) mod consume;
pub(crate) mod debug;
pub(crate) mod demo;
pub(crate) mod dev;
pub(crate) mod doctor;
mod environment;
pub(crate) mod group;
pub(crate) mod http_services;
pub(crate) mod kafka_tool;
pub(crate) mod kubernetes;
mod local_cluster;
pub(crate) mod migration;
pub(crate) mod mirror;
pub(crate) mod produce;
pub(crate) mod profile;
pub(crate) mod quota;
pub(crate) mod read_file;
pub(crate) mod schema;
pub(crate) mod security;
pub(crate) mod server;
pub(crate) mod storage;
pub(crate) mod streams;
pub(crate) mod token;
pub(crate) mod topic;
pub(crate) mod transaction;
mod unimplemented_configs;
pub(crate) mod user;
pub(crate) mod version;

use crate::cmd::args::{Args, Command};
use cli_common::output::Failure;
use cli_common::runtime::client_command;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;

/// Runs a command to completion. `words` is the command line that `args` was parsed from.
pub(crate) fn run(args: Args, words: &[OsString]) -> Result<(), Failure> {
    match args.command {
        Command::Topic(command) => {
            client_command(command.connection().verbose, topic::run(command))
        }
        Command::Config(command) => {
            client_command(command.connection().verbose, config::run(command))
        }
        Command::Group(command) => {
            client_command(command.connection().verbose, group::run(command))
        }
        Command::Streams(command) => {
            client_command(command.connection().verbose, streams::run(command))
        }
        Command::Transaction(command) => {
            client_command(command.connection().verbose, transaction::run(command))
        }
        Command::User(command) => client_command(command.connection().verbose, user::run(command)),
        Command::Acl(command) => client_command(command.connection().verbose, acl::run(command)),
        Command::Mirror(command) => {
            client_command(command.connection().verbose, mirror::run(command))
        }
        Command::Quota(command) => {
            client_command(command.connection().verbose, quota::run(command))
        }
        Command::Apply(command) => client_command(command.connection.verbose, apply::run(command)),
        Command::Token(command) => {
            client_command(command.connection().verbose, token::run(command))
        }
        Command::Produce(command) => {
            client_command(command.connection.verbose, produce::run(command))
        }
        Command::Consume(command) => {
            client_command(command.connection.verbose, consume::run(command))
        }
        Command::Sql(_) | Command::SqlServer(_) => exec_sql(&words[1..]),
        Command::Server(command) => server::run(&command),
        Command::Schema(command) => {
            client_command(command.connection().verbose, schema::run(command))
        }
        Command::SchemaRegistry(command) => command.run(),
        Command::RestProxy(command) => command.run(),
        Command::Console(command) => command.run(),
        Command::Services(log) => http_services::run_supervised(&log),
        Command::Dev(command) => dev::run(&command),
        Command::Demo(command) => demo::run(&command),
        Command::Security(command) => security::run(&command),
        Command::KafkaTool(command) => {
            client_command(command.connection.verbose, kafka_tool::run(command))
        }
        Command::ReadFile(command) => read_file::run(&command),
        Command::Kubernetes(command) => kubernetes::run(&command),
        Command::Storage(command) => storage::run(command),
        Command::Completion(command) => completion_and_man::print_completion_script(&command),
        Command::Man(command) => completion_and_man::write_man_pages(&command),
        Command::Bench(command) => {
            client_command(command.connection().verbose, bench::run(command))
        }
        Command::Doctor(command) => {
            client_command(command.connection.verbose, doctor::run(command))
        }
        Command::Debug(debug::DebugCommand::Bundle(args)) => {
            client_command(args.connection.verbose, debug::run(args))
        }
        Command::Profile(command) => profile::run(command),
        Command::Version(command) => {
            client_command(command.connection.verbose, version::run(command))
        }
        Command::Migrate(command) => {
            client_command(command.connection.verbose, migration::run(command))
        }
        Command::Cluster(command) => {
            client_command(command.connection().verbose, cluster::run(command))
        }
    }
}

/// Replaces this process with `thalweg-sql`. Returns only if that fails.
fn exec_sql(args: &[OsString]) -> Result<(), Failure> {
    let executable = cli_common::sql::executable_path()?;
    let error = std::process::Command::new(&executable).args(args).exec();
    Err(Failure::msg(format!(
        "cannot run {}: {error}",
        executable.display()
    )))
}
