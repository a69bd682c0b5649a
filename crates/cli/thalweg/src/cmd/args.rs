//! Command-line argument types. The commands are implemented in `cmd`.

use crate::cmd::dev::DevArgs;
use crate::cmd::server::ServerArgs;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use cli_common::examples;
use std::ffi::OsString;

/// A Kafka-compatible distributed log: the node and its tools.
#[derive(Parser)]
#[command(
    name = "thalweg",
    version,
    max_term_width = 100,
    propagate_version = true
)]
#[command(styles = cli_common::style::HELP_STYLES)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Args {
    /// Parses any command line. A value from a fixed list, such as `read_committed`, can be in any case.
    pub(crate) fn parse_words(words: &[OsString]) -> Result<Args, clap::Error> {
        let mut command = ignoring_case(Args::command());
        let matches = command.try_get_matches_from_mut(words)?;
        Args::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
    }

    /// Parses a `thalweg server` or `thalweg dev` command line without building clap's definitions of the other
    /// subcommands, because building them would take a sixth of the node's startup time. Returns `None` for any other
    /// command, a help request or invalid arguments.
    pub(crate) fn parse_server_args(words: &[OsString]) -> Option<Args> {
        fn parse<T: clap::Args>(name: &'static str, words: &[OsString]) -> Option<T> {
            let command = T::augment_args(clap::Command::new(name));
            let matches = command.try_get_matches_from(words).ok()?;
            T::from_arg_matches(&matches).ok()
        }

        let words = words.get(1..)?;
        let command = match words.first()?.to_str()? {
            "server" => Command::Server(parse("server", words)?),
            "dev" => Command::Dev(parse("dev", words)?),
            _ => return None,
        };
        Some(Args { command })
    }
}

fn ignoring_case(command: clap::Command) -> clap::Command {
    command.mut_subcommands(ignoring_case).mut_args(|arg| {
        let has_choices = arg.get_action().takes_values() && !arg.get_possible_values().is_empty();
        arg.ignore_case(has_choices)
    })
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run a local cluster with the console, schema registry, REST proxy and SQL, for development and tests
    Dev(DevArgs),
    /// Run a node: broker and controller
    Server(ServerArgs),
    /// Create, list, describe, alter, trim and delete topics
    #[command(subcommand, visible_alias = "topics")]
    Topic(crate::cmd::topic::TopicCommand),
    /// Show and change configs of topics, brokers and groups
    #[command(subcommand, visible_alias = "configs")]
    Config(crate::cmd::config::ConfigCommand),
    /// Send lines of text to a topic as records
    Produce(crate::cmd::produce::ProduceArgs),
    /// Read records from topics
    Consume(crate::cmd::consume::ConsumeArgs),
    Sql(cli_common::sql::ShellArgs),
    /// List, describe, reset and delete consumer groups
    #[command(subcommand, visible_alias = "groups")]
    Group(crate::cmd::group::GroupCommand),
    /// Reset a streams application
    #[command(subcommand)]
    Streams(crate::cmd::streams::StreamsCommand),
    /// List and describe transactions, and abort hanging ones
    #[command(subcommand, visible_alias = "txn", alias = "transactions")]
    Transaction(crate::cmd::transaction::TransactionCommand),
    /// Create, list and delete users, and change their passwords
    #[command(subcommand, visible_alias = "users")]
    User(crate::cmd::user::UserCommand),
    /// Manage ACLs and explain authorization decisions
    #[command(subcommand, visible_alias = "acls")]
    Acl(crate::cmd::acl::AclCommand),
    /// Mirror another cluster with its offsets, and cut over to this one
    #[command(subcommand, visible_alias = "mirrors")]
    Mirror(crate::cmd::mirror::MirrorCommand),
    /// Manage client quotas
    #[command(subcommand, visible_alias = "quotas")]
    Quota(crate::cmd::quota::QuotaCommand),
    /// Create and update the topics, users, ACLs and quotas that a file declares
    Apply(crate::cmd::apply::ApplyArgs),
    /// Create, list, renew and expire delegation tokens
    #[command(subcommand, visible_alias = "tokens")]
    Token(crate::cmd::token::TokenCommand),
    /// Inspect a cluster and reassign replicas
    #[command(subcommand)]
    Cluster(crate::cmd::cluster::ClusterCommand),
    /// Migrate a running Apache Kafka cluster node by node, or roll back
    Migrate(crate::cmd::migration::MigrationArgs),
    /// Set up a secure cluster, and issue certificates
    #[command(subcommand)]
    Security(crate::cmd::security::SecurityCommand),
    /// Format, inspect and check log directories on this machine
    #[command(subcommand)]
    Storage(crate::cmd::storage::StorageCommand),
    /// Register, check and compare record schemas
    #[command(subcommand, visible_alias = "schemas")]
    Schema(crate::cmd::schema::SchemaCommand),
    /// Run a schema registry with Confluent's REST API, for any Kafka cluster
    SchemaRegistry(crate::cmd::http_services::SchemaRegistry),
    /// Run a REST proxy with Confluent's API, for any Kafka cluster
    RestProxy(crate::cmd::http_services::RestProxyArgs),
    /// Run the web console for any Kafka cluster
    Console(crate::cmd::http_services::ConsoleArgs),
    SqlServer(cli_common::sql::ServerArgs),
    /// Run the schema registry, REST proxy and console as a child process of a node
    #[command(hide = true)]
    Services(cli_common::options::LogOptions),
    /// Run a step of the Helm chart inside a pod
    #[command(subcommand, hide = true)]
    Kubernetes(crate::cmd::kubernetes::KubernetesCommand),
    /// Run an admin script of the image that replaces apache/kafka
    #[command(hide = true)]
    KafkaTool(crate::cmd::kafka_tool::KafkaToolArgs),
    /// Parse a file for the scripts of the image that replaces apache/kafka
    #[command(hide = true)]
    ReadFile(crate::cmd::read_file::ReadFileArgs),
    /// Measure a cluster's throughput and latency
    #[command(subcommand, alias = "perf")]
    Bench(crate::cmd::bench::BenchCommand),
    /// Diagnose problems with a cluster and this machine, and suggest fixes
    Doctor(crate::cmd::doctor::DoctorArgs),
    /// Collect information for a bug report
    #[command(subcommand)]
    Debug(crate::cmd::debug::DebugCommand),
    /// Save and select the connection settings of clusters
    #[command(subcommand, visible_alias = "profiles")]
    Profile(crate::cmd::profile::ProfileCommand),
    /// Show the versions of this executable and of the cluster
    Version(crate::cmd::version::VersionArgs),
    /// Produce a million ride events, read them back and verify each one
    #[command(after_help = examples!("thalweg demo --once --records 10000"))]
    Demo(crate::cmd::demo::DemoArgs),
    /// Print a shell completion script
    Completion(crate::cmd::completion_and_man::CompletionArgs),
    /// Print or write man pages
    Man(crate::cmd::completion_and_man::ManArgs),
}

#[cfg(test)]
mod tests {
    use super::{Args, OsString};

    #[test]
    fn choices_can_be_in_upper_case() {
        for line in [
            "thalweg produce t --compression GZIP --acks ALL",
            "thalweg consume t --from EARLIEST --isolation READ_COMMITTED",
            "thalweg topic list -o JSON",
        ] {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(
                Args::parse_words(&words)
                    .err()
                    .map(|error| error.to_string()),
                None
            );
        }
    }
}
