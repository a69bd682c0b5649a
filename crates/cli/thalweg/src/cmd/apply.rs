//! `thalweg apply`: creates and updates the topics, users, ACLs and quotas that a file declares.
//!
//! 1. [`declaration`] reads and validates the file and the passwords.
//! 2. [`cluster`] reads the current state of what the file declares.
//! 3. [`plan`] compares the two, without I/O.
//! 4. [`cluster`] has the brokers validate every change, and only then makes the changes.
//!
//! The command stores no state and deletes nothing that the file omits. Kafka has no transaction for these changes, so
//! a run can stop halfway. The next run plans what remains.

mod cluster;
mod declaration;
mod plan;
#[cfg(test)]
mod tests;

use clap::Args;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure, format_count, sanitize_for_terminal};
use client::Admin;
use declaration::Declaration;
use plan::{Change, Plan, UnverifiedPasswords};
use serde_json::json;
use std::path::PathBuf;

#[derive(Args)]
#[command(after_help = examples!(
    "echo '{version: 1, topics: [{name: invoices, partitions: 3}]}' | thalweg apply - --dry-run",
    "echo '{version: 1, topics: [{name: invoices, partitions: 3}]}' | thalweg apply -",
))]
pub(crate) struct ApplyArgs {
    /// A YAML or JSON file, or `-` for standard input
    file: PathBuf,
    /// Validate the file and print the plan, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Allow changes that can delete records, such as a shorter retention
    #[arg(long)]
    allow_data_loss: bool,
    /// Set the passwords of existing users if they cannot be verified, because the listener does not offer SCRAM
    #[arg(long)]
    reset_passwords: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

pub(crate) async fn run(args: ApplyArgs) -> Result<(), Failure> {
    let format = args.connection.output;
    let declaration = Declaration::load(&args.file)?;

    let admin = Admin::new(args.connection.connect().await?);
    let client_config = args.connection.load_client_config()?;
    let state = cluster::read_state(&admin, client_config, &declaration).await?;

    let unverified_passwords = if args.reset_passwords {
        UnverifiedPasswords::Reset
    } else {
        UnverifiedPasswords::Keep
    };
    let plan = plan::plan(&declaration, &state, unverified_passwords).map_err(nothing_changed)?;
    print_plan(&plan, format)?;

    for change in &plan.changes {
        let validated = cluster::validate(&admin, change).await;
        validated.map_err(|failure| nothing_changed(failure.into_message()))?;
    }

    let destroys_data = plan.changes.iter().any(Change::destroys_data);
    if destroys_data && !args.allow_data_loss {
        return Err(nothing_changed(
            "the plan can delete records: correct the file, or pass --allow-data-loss",
        ));
    }

    if !args.dry_run {
        execute(&admin, &plan.changes).await?;
    }
    print_summary(plan.changes.len(), args.dry_run, format)
}

fn nothing_changed(reason: impl std::fmt::Display) -> Failure {
    Failure::msg(format!("nothing was changed: {reason}"))
}

/// Makes the changes in order, and stops at the first that fails.
async fn execute(admin: &Admin, changes: &[Change]) -> Result<(), Failure> {
    for (applied, change) in changes.iter().enumerate() {
        if let Err(error) = cluster::execute(admin, change).await {
            return Err(Failure::msg(format!(
                "stopped after {applied} of {}: {error}. Run the command again to apply the rest",
                format_count(changes.len(), "change")
            )));
        }
    }
    Ok(())
}

fn print_plan(plan: &Plan, format: OutputFormat) -> Result<(), Failure> {
    for change in &plan.changes {
        let text = change.to_string();
        let value = json!({ "change": text, "destroys_data": change.destroys_data() });
        output::print_result(format, value, sanitize_for_terminal(&text))?;
    }

    if !plan.unverified_users.is_empty() {
        output::print_warning(format!(
            "cannot verify the passwords of {}, because this listener does not offer their SCRAM mechanisms. They \
             stay as they are: to set them, pass --reset-passwords",
            plan.unverified_users.join(", ")
        ));
    }
    Ok(())
}

fn print_summary(count: usize, is_dry_run: bool, format: OutputFormat) -> Result<(), Failure> {
    let changes = format_count(count, "change");
    let text = if count == 0 {
        "no changes".to_owned()
    } else if is_dry_run {
        format!("dry run: would apply {changes}")
    } else {
        format!("applied {changes}")
    };

    let value = json!({ "changes": count, "dry_run": is_dry_run });
    output::print_result(format, value, text)
}
