//! `thalweg cluster health`: reports cluster problems and their causes, the most serious first.

use crate::json::print_json;
use admin_tools::{ClusterHealth, HealthFinding, HealthProblem, HealthSeverity};
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure, format_count, sanitize_for_terminal};
use cli_common::style::Style;
use client::Admin;
use serde::Serialize;
use tokio::time::{Duration, Instant, sleep};

/// The maximum number of findings in text output. The JSON output has no such limit.
const MAX_LISTED_FINDINGS: usize = 20;

/// The pause between two checks of `--wait`.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Serialize)]
struct HealthJson<'a> {
    healthy: bool,
    brokers: usize,
    partitions: usize,
    findings: &'a [HealthFinding],
    problems: &'a [HealthProblem],
}

/// Repeats the health check until it finds no problem or the command's timeout has passed. Returns the last result.
pub(super) async fn await_healthy(connection: &ConnectionArgs) -> Result<ClusterHealth, Failure> {
    let deadline = Instant::now() + connection.timeout();
    let admin = Admin::new(connection.connect_by(deadline).await?);

    loop {
        let result = admin_tools::check_health_with_mirrors(&admin).await;
        let may_improve = match &result {
            Ok(health) => !health.is_healthy(),
            Err(error) => error.is_retriable(),
        };
        if !may_improve || Instant::now() >= deadline {
            return Ok(result?);
        }

        sleep(CHECK_INTERVAL).await;
    }
}

/// Prints the result of a health check. Fails if it has a problem that is not advisory.
pub(super) fn report(health: ClusterHealth, format: OutputFormat) -> Result<(), Failure> {
    let is_healthy = health.is_healthy();
    let ClusterHealth {
        problems,
        brokers,
        topics,
        partitions,
        ..
    } = health;
    let sizes = [
        format_count(brokers, "broker"),
        format_count(topics, "topic"),
        format_count(partitions, "partition"),
    ];
    let findings = HealthFinding::group(&problems);

    if format == OutputFormat::Json {
        print_json(&HealthJson {
            healthy: is_healthy,
            brokers,
            partitions,
            findings: &findings,
            problems: &problems,
        })?;
    } else {
        if is_healthy {
            let sizes = format_args!(" {}", sizes.join(", "));
            output::print_styled(Style::Good, "healthy:", sizes)?;
        }

        print_findings(&findings)?;
    }

    if is_healthy {
        Ok(())
    } else {
        Err(Failure::msg(summarize(&problems, partitions)))
    }
}

fn print_findings(findings: &[HealthFinding]) -> Result<(), Failure> {
    for finding in findings.iter().take(MAX_LISTED_FINDINGS) {
        print_finding(finding)?;
    }

    if let Some(first_omitted) = findings.get(MAX_LISTED_FINDINGS) {
        let more = findings.len() - MAX_LISTED_FINDINGS;
        let worst = first_omitted.severity.label();
        output::print_line(format_args!(
            "and {more} more (the worst is {worst}); add `--output json` for the full list"
        ))?;
    }
    Ok(())
}

fn print_finding(finding: &HealthFinding) -> Result<(), Failure> {
    let style = if finding.severity.is_warning() {
        Style::Warning
    } else {
        Style::Bad
    };
    let label = format!("{}:", finding.severity.label());
    let subject = sanitize_for_terminal(&finding.subject);
    let reason = sanitize_for_terminal(&finding.reason);

    output::print_styled(style, label, format_args!(" {subject} {reason}"))?;
    for detail in &finding.details {
        output::print_line(format_args!("  {}", sanitize_for_terminal(detail)))?;
    }
    output::print_line(format_args!(
        "  fix: {}",
        sanitize_for_terminal(&finding.fix)
    ))
}

/// Counts all problems, including those that the text output omits.
fn summarize(problems: &[HealthProblem], partitions: usize) -> String {
    let partition_problems: Vec<_> = problems
        .iter()
        .filter(|problem| problem.topic.is_some())
        .collect();
    if partition_problems.is_empty() {
        return format!(
            "the cluster is not healthy: found {}",
            format_count(problems.len(), "problem")
        );
    }

    let count = |severity| {
        partition_problems
            .iter()
            .filter(|problem| problem.severity == severity)
            .count()
    };
    let offline = count(HealthSeverity::Outage);
    let under_min_isr = count(HealthSeverity::UnderMinIsr);
    // This includes the partitions that are below `min.insync.replicas`.
    let degraded = partition_problems.len() - offline;

    format!(
        "the cluster is not healthy: of {}, {offline} offline, {under_min_isr} below min.insync.replicas and \
         {degraded} under-replicated or damaged",
        format_count(partitions, "partition"),
    )
}
