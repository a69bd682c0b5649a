//! The command line as types. The commands themselves are in `cmd`.

use crate::cmd::server::Server;
use clap::{Args as _, FromArgMatches, Parser, Subcommand};
use cli_common::examples;
use std::ffi::OsString;

/// A Kafka-compatible distributed log: the node and its tools.
#[derive(Parser)]
#[command(name = "thalweg", version, max_term_width = 100, propagate_version = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Args {
    /// Reads a command line that starts a node, without building the other commands: they would take a sixth of its
    /// start. `None` for all else, also for one that asks for help or has a mistake.
    pub(crate) fn of_server(words: &[OsString]) -> Option<Args> {
        let words = words.get(1..).filter(|words| words.first().is_some_and(|word| word == "server"))?;
        let matches = Server::augment_args(clap::Command::new("server")).try_get_matches_from(words).ok()?;
        Some(Args { command: Command::Server(Server::from_arg_matches(&matches).ok()?) })
    }
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run a node: broker and controller
    Server(Server),
    /// Create, list, describe, alter, trim and delete topics
    #[command(subcommand, visible_alias = "topics")]
    Topic(crate::cmd::topic::Topic),
    /// Show and change configs of topics, brokers and groups
    #[command(subcommand, visible_alias = "configs")]
    Config(crate::cmd::config::Config),
    /// Send lines to a topic
    Produce(crate::cmd::produce::Produce),
    /// Read records from topics
    Consume(crate::cmd::consume::Consume),
    Sql(cli_common::sql::ShellArgs),
    /// List, describe, reset and delete groups of consumers
    #[command(subcommand, visible_alias = "groups")]
    Group(crate::cmd::group::Group),
    /// Make a streams application begin anew
    #[command(subcommand)]
    Streams(crate::cmd::streams::Streams),
    /// List and describe transactions, and end those that hang
    #[command(subcommand, visible_alias = "txn", alias = "transactions")]
    Transaction(crate::cmd::transaction::Transaction),
    /// Say who may do what, and why somebody may or may not
    #[command(subcommand, visible_alias = "acls")]
    Acl(crate::cmd::acl::AclCommand),
    /// Say how much a client may do
    #[command(subcommand, visible_alias = "quotas")]
    Quota(crate::cmd::quota::QuotaCommand),
    /// Make, list, renew and end delegation tokens: logins for others, for a time
    #[command(subcommand, visible_alias = "tokens")]
    Token(crate::cmd::token::Token),
    /// Look at a cluster, and move replicas in it
    #[command(subcommand)]
    Cluster(crate::cmd::cluster::Cluster),
    /// Take a running cluster of Apache Kafka over node by node, or give it back
    Takeover(crate::cmd::takeover::Takeover),
    /// Make certificates for a cluster's nodes and users
    #[command(subcommand)]
    Security(crate::cmd::security::Security),
    /// Format, look at and check log dirs on this machine
    #[command(subcommand)]
    Storage(crate::cmd::storage::Storage),
    /// Register, check and compare schemas of records
    #[command(subcommand, visible_alias = "schemas")]
    Schema(crate::cmd::schema::Schema),
    /// Run a schema registry with Confluent's REST API, for any Kafka cluster
    SchemaRegistry(crate::cmd::services::SchemaRegistry),
    /// Run a REST proxy with Confluent's API, for any Kafka cluster
    RestProxy(crate::cmd::services::RestProxy),
    /// Run the web console for any Kafka cluster
    Console(crate::cmd::services::Console),
    SqlServer(cli_common::sql::ServerArgs),
    /// Run the schema registry, the REST proxy and the console as the child of a node
    #[command(hide = true)]
    Services(cli_common::options::LogOptions),
    /// Measure how much a cluster takes and gives, and how long that takes
    #[command(subcommand, alias = "perf")]
    Bench(crate::cmd::bench::Bench),
    /// Look for what is wrong with a cluster and this machine, and say what helps
    Doctor(crate::cmd::doctor::Doctor),
    /// Send a million ride events through a node, read them back and check every one
    #[command(after_help = examples!("thalweg demo --once --records 10000"))]
    Demo(crate::cmd::demo::Demo),
    /// Print the completion of these commands for a shell
    Completion(crate::cmd::shell::Completion),
    /// Print or write man pages
    Man(crate::cmd::shell::Man),
}
