//! `thalweg cluster health`: reports cluster problems and their causes.

use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use client::{Admin, ClusterHealth};
use serde_json::json;

/// The maximum number of partitions that are listed individually in text output. The JSON output of
/// `thalweg cluster health` has no such limit.
pub(super) const MAX_LISTED_PARTITIONS: usize = 50;

/// Succeeds if all brokers are online, every partition has a leader and is fully replicated, and the controllers are
/// caught up.
pub(super) async fn run(admin: &Admin, format: OutputFormat) -> Result<(), Failure> {
    let ClusterHealth { problems, brokers, topics, partitions, .. } = admin.check_health().await?;
    let summary = [
        output::format_count(brokers, "broker"),
        output::format_count(topics, "topic"),
        output::format_count(partitions, "partition"),
    ]
    .join(", ");
    if format == OutputFormat::Json {
        let problems_json: Vec<_> = problems
            .iter()
            .map(|problem| json!({"subject": problem.subject, "reason": problem.reason, "fix": problem.fix}))
            .collect();
        output::print_json_line(
            &json!({"healthy": problems.is_empty(), "brokers": brokers, "partitions": partitions, "problems": problems_json}),
        )?;
    } else if problems.is_empty() {
        return output::print_line(format_args!("healthy: {summary}"));
    } else {
        let rows: Vec<Vec<String>> = problems
            .iter()
            .take(MAX_LISTED_PARTITIONS)
            .map(|problem| vec![problem.subject.clone(), problem.reason.clone()])
            .collect();
        output::print_table(&["RESOURCE", "REASON"], &rows)?;
    }
    match problems.len() {
        0 => Ok(()),
        count => Err(Failure::msg(format!("found {count} problems in {summary}"))),
    }
}
