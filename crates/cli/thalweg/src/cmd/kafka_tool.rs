//! `thalweg kafka-tool`: the admin scripts of the image that replaces `apache/kafka`.
//!
//! Health checks and init containers parse the output of Kafka's tools, so these commands have the options and the
//! output of those tools in Kafka 4.4. Where Kafka prints in hash order, they print in sorted order.
//! `packaging/container/kafka/root/opt/kafka/libexec/kafka-tool` calls them.

mod acls;
mod configs;
mod consumer_groups;
mod get_offsets;
mod topics;

use clap::{Args, Subcommand};
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::Failure;
use client::Admin;

#[derive(Args)]
pub(crate) struct KafkaToolArgs {
    #[command(subcommand)]
    tool: Tool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Subcommand)]
enum Tool {
    /// Add, remove or list ACLs, as kafka-acls does
    Acls(acls::AclsArgs),
    /// Describe or alter configs, quotas and SCRAM credentials, as kafka-configs does
    Configs(configs::ConfigsArgs),
    /// List, describe, reset or delete consumer groups, as kafka-consumer-groups does
    ConsumerGroups(consumer_groups::ConsumerGroupsArgs),
    /// Print the offsets of partitions, as kafka-get-offsets does
    GetOffsets(get_offsets::GetOffsetsArgs),
    /// Describe or list topics, as kafka-topics does
    DescribeTopics(topics::DescribeTopicsArgs),
}

pub(crate) async fn run(args: KafkaToolArgs) -> Result<(), Failure> {
    if args.connection.output == OutputFormat::Json {
        return Err(Failure::msg("Kafka's tools have no JSON output"));
    }

    let admin = Admin::new(args.connection.connect().await?);

    match &args.tool {
        Tool::Acls(args) => acls::run(&admin, args).await,
        Tool::Configs(args) => configs::run(&admin, args).await,
        Tool::ConsumerGroups(args) => consumer_groups::run(&admin, args).await,
        Tool::GetOffsets(args) => get_offsets::run(&admin, args).await,
        Tool::DescribeTopics(args) => topics::describe(&admin, args).await,
    }
}
