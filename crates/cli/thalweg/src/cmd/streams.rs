//! `thalweg streams`.

use clap::Subcommand;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use client::Admin;
use serde_json::json;

#[derive(Subcommand)]
pub(crate) enum StreamsCommand {
    /// Reset a stopped application: delete its offsets and internal topics
    #[command(after_help = examples!(
        "thalweg streams reset word-count",
        "thalweg streams reset word-count --execute",
    ))]
    Reset {
        /// The application ID
        application: String,
        /// Apply the reset instead of only showing what would be deleted
        #[arg(long)]
        execute: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

impl StreamsCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        let StreamsCommand::Reset { connection, .. } = self;
        connection
    }
}

pub(crate) async fn run(command: StreamsCommand) -> Result<(), Failure> {
    let StreamsCommand::Reset {
        application,
        execute,
        connection,
    } = command;
    let admin = Admin::new(connection.connect().await?);

    let topics = admin.streams_internal_topics(&application).await?;
    if execute {
        admin.reset_streams_application(&application).await?;
    }

    if connection.output == OutputFormat::Json {
        return output::print_json_line(
            &json!({ "application": application, "topics": topics, "executed": execute }),
        );
    }

    let status = if execute {
        "deleted"
    } else {
        "would be deleted (run with --execute to delete them)"
    };
    output::print_line(format_args!(
        "the offsets of {application} and {} topics {status}",
        topics.len()
    ))?;
    for topic in &topics {
        output::print_line(format_args!("  {topic}"))?;
    }
    Ok(())
}
