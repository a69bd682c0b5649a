//! `thalweg mirror verify`. A broker does the work, because only the brokers have the source's credentials.

use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_count, format_thousands, sanitize_for_terminal};
use client::Admin;
use protocol::messages::verify_mirror_response::{
    MirrorCheckCount, MirrorFinding, UncheckedRange, VerifyMirrorResponse,
};
use protocol::mirror::MirrorCheck;
use serde_json::{Value as Json, json};
use std::collections::VecDeque;
use tokio::time::{Duration, Instant};

/// The number of partitions whose checksums one request compares.
const RANGES_PER_REQUEST: usize = 256;
/// The time between two lines that say how many offsets are left.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// How much of the logs a verification reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Offsets,
    Checksums,
}

/// Compares a mirror with its source and prints the report. Fails if there is a difference.
pub(super) async fn verify(
    admin: &Admin,
    name: &str,
    topics: &[String],
    depth: Depth,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut report = admin.verify_mirror(name, topics).await?;
    if depth == Depth::Checksums {
        add_checksums(admin, name, &mut report).await?;
    }

    let differences: i64 = report.checks.iter().map(|check| check.differences).sum();
    match format {
        OutputFormat::Json => output::print_json_line(&to_json(name, &report))?,
        OutputFormat::Text => print_text(&report)?,
    }

    if differences > 0 {
        let differences = format_count(differences, "difference");
        return Err(Failure::msg(format!("mirror {name} has {differences}")));
    }
    if format == OutputFormat::Text {
        output::print_line(format_args!("\nverified mirror {name}: no differences"))?;
    }
    Ok(())
}

/// Compares the batches in the report's ranges, and adds the results to it.
async fn add_checksums(
    admin: &Admin,
    name: &str,
    report: &mut VerifyMirrorResponse<'static>,
) -> Result<(), Failure> {
    let mut remaining = VecDeque::from(std::mem::take(&mut report.ranges));
    let mut total = MirrorCheckCount {
        check: MirrorCheck::Checksums.name().into(),
        ..MirrorCheckCount::default()
    };
    let mut reported_at = Instant::now();

    while !remaining.is_empty() {
        let count = remaining.len().min(RANGES_PER_REQUEST);
        let ranges: Vec<_> = remaining.drain(..count).collect();
        let response = admin.verify_mirror_checksums(name, &ranges).await?;

        for counts in &response.checks {
            total.compared += counts.compared;
            total.skipped += counts.skipped;
            total.differences += counts.differences;
            total.warnings += counts.warnings;
        }
        report.findings.extend(response.findings);
        // The response returns the ranges that the broker has not compared yet.
        remaining.extend(response.ranges);

        if reported_at.elapsed() >= REPORT_INTERVAL {
            let length = |range: &UncheckedRange<'_>| range.end_offset - range.start_offset;
            let offsets: i64 = remaining.iter().map(length).sum();
            eprintln!(
                "comparing checksums: {} left",
                format_count(offsets, "offset")
            );
            reported_at = Instant::now();
        }
    }

    report.checks.push(total);
    Ok(())
}

/// Prints the counts of each check, and then the findings, of which the broker may have returned only some.
fn print_text(report: &VerifyMirrorResponse<'_>) -> Result<(), Failure> {
    let headings = ["CHECK", "COMPARED", "SKIPPED", "DIFFERENCES", "WARNINGS"];
    let rows: Vec<_> = report.checks.iter().map(check_row).collect();
    output::print_table(&headings, &rows)?;

    if report.findings.is_empty() {
        return Ok(());
    }
    output::print_line("")?;

    let mut findings = Vec::from_iter(&report.findings);
    // List the differences before the warnings.
    findings.sort_by_key(|finding| !finding.is_difference);
    for finding in findings {
        let line = format!(
            "{:<12}{}:{}: {}",
            severity(finding),
            finding.check,
            finding.name,
            finding.message
        );
        output::print_line(sanitize_for_terminal(&line))?;
    }

    let counts = report
        .checks
        .iter()
        .map(|check| check.differences + check.warnings);
    let unlisted = counts.sum::<i64>() - report.findings.len() as i64;
    if unlisted > 0 {
        output::print_line(format_args!(
            "and {unlisted} more; narrow the list with --topics"
        ))?;
    }
    Ok(())
}

fn check_row(check: &MirrorCheckCount<'_>) -> Vec<String> {
    let counts = [
        check.compared,
        check.skipped,
        check.differences,
        check.warnings,
    ];

    let mut cells = vec![check.check.to_string()];
    cells.extend(counts.map(|count| format_thousands(count.unsigned_abs())));
    cells
}

fn severity(finding: &MirrorFinding<'_>) -> &'static str {
    if finding.is_difference {
        "difference"
    } else {
        "warning"
    }
}

fn to_json(name: &str, report: &VerifyMirrorResponse<'_>) -> Json {
    let checks = report.checks.iter().map(|check| {
        json!({
            "check": check.check,
            "compared": check.compared,
            "skipped": check.skipped,
            "differences": check.differences,
            "warnings": check.warnings,
        })
    });
    let findings = report.findings.iter().map(|finding| {
        json!({
            "severity": severity(finding),
            "check": finding.check,
            "name": finding.name,
            "message": finding.message,
        })
    });

    json!({
        "name": name,
        "verified": report.checks.iter().all(|check| check.differences == 0),
        "checks": checks.collect::<Json>(),
        "findings": findings.collect::<Json>(),
    })
}
