//! `thalweg cluster health`: reports cluster problems and their causes.

use cli_common::options::Format;
use cli_common::output::{self, Failure};
use client::{Admin, Health};
use serde_json::json;

/// Maximum number of partitions listed individually. Only the JSON output of `health` lists all of them.
pub(super) const SHOWN_MAX: usize = 50;

/// Succeeds if all brokers are online, every partition has a leader and is fully replicated, and the controllers are
/// caught up.
pub(super) async fn run(admin: &Admin, format: Format) -> Result<(), Failure> {
    let Health { faults, brokers, topics, partitions, .. } = admin.health().await?;
    let summary = format!("{brokers} brokers, {topics} topics, {partitions} partitions");
    if format == Format::Json {
        let told: Vec<_> =
            faults.iter().map(|fault| json!({"about": fault.about, "why": fault.why, "cure": fault.cure})).collect();
        output::json(
            &json!({"healthy": faults.is_empty(), "brokers": brokers, "partitions": partitions, "faults": told}),
        )?;
    } else if faults.is_empty() {
        return output::line(format_args!("healthy: {summary}"));
    } else {
        let rows: Vec<Vec<String>> =
            faults.iter().take(SHOWN_MAX).map(|fault| vec![fault.about.clone(), fault.why.clone()]).collect();
        output::table(&["WHAT", "WHY"], &rows)?;
    }
    match faults.len() {
        0 => Ok(()),
        count => Err(Failure::said(format!("found {count} problems in {summary}"))),
    }
}
