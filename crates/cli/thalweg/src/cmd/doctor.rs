//! `thalweg doctor`: diagnoses problems with a cluster and this machine, and suggests fixes.

mod configs;
mod durability;
mod finding;
mod ineffective_settings;
mod machine;
mod object_store;
mod reachability;
mod rules;

use admin_tools::HealthFinding;
use clap::Args;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::progress::Progress;
use cli_common::style::Style;
use cli_common::time::now_ms;
use client::{Admin, Client};
use config::NodeConfig;
use finding::{Finding, FindingSeverity, MIN_FREE_DISK_RATIO, nearly_full_disk_finding};
use serde_json::json;
use std::path::PathBuf;
use types::ErrorCode;

/// Clock skew above this (ms) is reported.
const MAX_CLOCK_SKEW_MS: i64 = 1_000;

#[derive(Args)]
#[command(after_help = examples!("thalweg doctor", "thalweg doctor -c server.properties"))]
pub(crate) struct DoctorArgs {
    /// Also run a node's startup checks on this server.properties, check its disks and object store, and report the
    /// settings that are not in effect
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// Runs all checks. Fails if any finds an error; warnings alone do not fail the command.
pub(crate) async fn run(command: DoctorArgs) -> Result<(), Failure> {
    let progress = Progress::spinner("checking");
    let connection = &command.connection;

    let mut findings = Vec::new();
    let mut config = None;
    if let Some(path) = &command.config {
        config = machine::check_machine(path, &mut findings)?;
        if let Some(config) = &config {
            findings.extend(object_store::check_from_this_machine(path, config).await);
        }
    }

    let bootstrap = connection.bootstrap_servers()?;
    let security = connection.client_security()?;
    let address_findings =
        reachability::check_bootstrap_addresses(&bootstrap, &security, connection.timeout()).await;
    findings.extend(address_findings);

    let has_unreachable_address = findings
        .iter()
        .any(|finding| finding.subject.starts_with("address "));
    match connection.connect().await {
        Ok(client) => findings.extend(check_cluster(&client, &bootstrap, config.as_deref()).await?),
        // Do not report this error, because `findings` already lists the addresses that are unreachable.
        Err(Failure::Message(reason)) if has_unreachable_address => {
            tracing::debug!(reason, "skipping the cluster checks");
        }
        Err(failure) => return Err(failure),
    }

    drop(progress);
    print_findings(&findings, command.connection.output)
}

/// Checks the advertised addresses, health, clocks, disks, object stores and configs of a cluster. Stops with a warning
/// after the addresses if the user may not describe the cluster. `config` is that of the local node, if any.
async fn check_cluster(
    client: &Client,
    bootstrap: &str,
    config: Option<&NodeConfig>,
) -> Result<Vec<Finding>, Failure> {
    let admin = Admin::new(client.clone());
    let security = &client.options().channel.security;
    let mut findings =
        reachability::check_advertised_listeners(&admin, security, bootstrap).await?;
    let are_brokers_reachable = findings
        .iter()
        .all(|finding| finding.severity != FindingSeverity::Error);

    let health = match admin_tools::check_health_with_mirrors(&admin).await {
        Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => {
            let fix = "run the command as a user with the Describe and DescribeConfigs permissions on the cluster";
            findings.push(Finding::warning(
                "cluster",
                format!("not checked: {error}"),
                fix,
            ));
            return Ok(findings);
        }
        health => health?,
    };
    let health_findings = HealthFinding::group(&health.problems);
    findings.extend(health_findings.into_iter().map(Finding::from_health));

    // The clock check needs DescribeQuorum, so skip it if the health check could not describe the quorum.
    if health.quorum.is_some() {
        findings.extend(check_clock_skew(&admin).await?);
    }

    // Unreachable brokers cannot be queried.
    if are_brokers_reachable {
        findings.extend(check_disks(&admin).await?);
        findings.extend(durability::check_log_dirs(&admin, config).await?);
        findings.extend(object_store::check_brokers(client).await?);
        findings.extend(rules::check(&admin).await?);
    }

    findings.extend(durability::check_replication(&admin).await?);
    findings.extend(configs::check_configs(&admin).await?);
    if let Some(config) = config
        && are_brokers_reachable
    {
        findings.extend(ineffective_settings::check(&admin, config).await?);
    }

    Ok(findings)
}

/// Checks for clock skew between this machine and the active controller. The controller's time comes from
/// DescribeQuorum, in which the quorum leader reports the current time as its own last fetch timestamp.
async fn check_clock_skew(admin: &Admin) -> Result<Option<Finding>, Failure> {
    let sent_ms = now_ms();
    let quorum = admin.describe_quorum().await?;
    let received_ms = now_ms();

    let leader = quorum
        .voters
        .iter()
        .find(|voter| voter.node_id == quorum.leader_id && voter.last_fetch_ms > 0);
    let Some(leader) = leader else {
        return Ok(None);
    };

    let skew_ms = clock_skew_ms(sent_ms, received_ms, leader.last_fetch_ms);
    if skew_ms.abs() <= MAX_CLOCK_SKEW_MS {
        return Ok(None);
    }

    let skew_seconds = skew_ms.abs() as f64 / 1e3;
    let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
    let subject = format!("clock of node {}", quorum.leader_id);
    let cause = format!(
        "{skew_seconds:.1} s {direction} this machine's clock, which skews record timestamps, lag and retention"
    );
    let fix =
        "synchronize both clocks with a time server, for example with chrony or systemd-timesyncd";
    Ok(Some(Finding::warning(subject, cause, fix)))
}

/// Returns how many milliseconds the remote clock is ahead of the local one. `theirs` is the remote time, which was
/// read at some point between the local times `sent_ms` and `received_ms`.
fn clock_skew_ms(sent_ms: i64, received_ms: i64, theirs: i64) -> i64 {
    theirs - theirs.clamp(sent_ms, received_ms.max(sent_ms))
}

async fn check_disks(admin: &Admin) -> Result<Vec<Finding>, Failure> {
    let mut findings = Vec::new();

    for (node, is_fenced) in admin.describe_cluster().await?.brokers {
        if is_fenced {
            continue;
        }
        for dir in admin.describe_log_dirs(node.id).await? {
            findings.extend(check_broker_log_dir(node.id, &dir));
        }
    }

    Ok(findings)
}

/// Reports a broker's log directory if it is offline or nearly full.
fn check_broker_log_dir(broker: i32, dir: &client::LogDirDescription) -> Option<Finding> {
    let subject = format!("log dir {} of broker {broker}", dir.path);
    if let Some(error) = &dir.error {
        let fix = "check the node's log and the disk, fix the problem, and restart the node";
        return Some(Finding::error(subject, format!("offline: {error}"), fix));
    }

    let is_nearly_full = dir.total_bytes > 0
        && (dir.usable_bytes as f64) < MIN_FREE_DISK_RATIO * dir.total_bytes as f64;
    if !is_nearly_full {
        return None;
    }

    let free = dir.usable_bytes.unsigned_abs();
    let total = dir.total_bytes.unsigned_abs();
    Some(nearly_full_disk_finding(subject, free, total))
}

/// Prints the findings. Fails if one of them is an error.
fn print_findings(findings: &[Finding], format: OutputFormat) -> Result<(), Failure> {
    if findings.is_empty() && format == OutputFormat::Text {
        return output::print_line(
            "no problems found: checked addresses, brokers, partitions, clocks, disks and configs",
        );
    }

    for finding in findings {
        print_finding(finding, format)?;
    }

    let errors = findings
        .iter()
        .filter(|finding| finding.severity == FindingSeverity::Error)
        .count();
    if errors == 0 {
        return Ok(());
    }

    let warnings = findings.len() - errors;
    Err(Failure::msg(format!(
        "{errors} errors and {warnings} warnings"
    )))
}

fn print_finding(finding: &Finding, format: OutputFormat) -> Result<(), Failure> {
    let Finding {
        severity,
        subject,
        cause,
        fix,
    } = finding;
    let (severity, style) = match severity {
        FindingSeverity::Error => ("error", Style::Bad),
        FindingSeverity::Warning => ("warning", Style::Warning),
    };

    if format == OutputFormat::Json {
        return output::print_json_line(
            &json!({"severity": severity, "subject": subject, "cause": cause, "fix": fix}),
        );
    }

    let summary = format!(" {subject}: {cause}");
    let summary = output::sanitize_for_terminal(&summary);
    output::print_styled(style, format_args!("{severity}:"), summary)?;
    output::print_line(format_args!("  {}", output::sanitize_for_terminal(fix)))
}

#[cfg(test)]
mod tests {
    use super::{clock_skew_ms, nearly_full_disk_finding};

    #[test]
    fn request_latency_is_not_reported_as_clock_skew() {
        assert_eq!(
            (
                clock_skew_ms(100, 140, 100),
                clock_skew_ms(100, 140, 120),
                clock_skew_ms(100, 140, 140)
            ),
            (0, 0, 0)
        );
        assert_eq!(
            (clock_skew_ms(100, 140, 5_140), clock_skew_ms(100, 140, 50)),
            (5_000, -50)
        );
        // The local clock was set back during the request.
        assert_eq!(clock_skew_ms(100, 40, 100), 0);
    }

    #[test]
    fn nearly_full_disk_finding_shows_human_readable_sizes() {
        let finding =
            nearly_full_disk_finding("log dir /d of broker 1".to_owned(), 1 << 30, 100 << 30);
        assert_eq!(
            finding.cause,
            "only 1.0 GiB of 100.0 GiB is free; produce requests fail when the disk is full"
        );
    }
}
