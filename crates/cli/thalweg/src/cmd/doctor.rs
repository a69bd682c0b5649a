//! `thalweg doctor`: diagnoses problems with a cluster and this machine, and suggests fixes.

mod configs;
mod machine;
mod reach;

use clap::Args;
use cli_common::examples;
use cli_common::options::{Connection, Format};
use cli_common::output::{self, Failure, size};
use cli_common::time::now_millis;
use client::{Admin, Client};
use serde_json::json;
use std::path::PathBuf;

/// A disk is reported if its free fraction is below this.
const FREE_SHARE_MIN: f64 = 0.1;
/// Clock skew above this (ms) is reported.
const CLOCKS_APART_MAX_MS: i64 = 1_000;

#[derive(Args)]
#[command(after_help = examples!("thalweg doctor", "thalweg doctor -c server.properties"))]
pub(crate) struct Doctor {
    /// Also check the configs, log directories and disks of the local node that this server.properties describes
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FindingSeverity {
    /// Something does not work.
    Error,
    /// Something may fail later, or may not behave as the user expects.
    Warning,
}

/// A diagnosed problem, with its cause and suggested fix.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Finding {
    weight: FindingSeverity,
    about: String,
    cause: String,
    cure: String,
}

impl Finding {
    fn error(about: impl Into<String>, cause: impl Into<String>, cure: impl Into<String>) -> Finding {
        Finding { weight: FindingSeverity::Error, about: about.into(), cause: cause.into(), cure: cure.into() }
    }

    fn warning(about: impl Into<String>, cause: impl Into<String>, cure: impl Into<String>) -> Finding {
        Finding { weight: FindingSeverity::Warning, ..Finding::error(about, cause, cure) }
    }
}

/// Runs all checks. Fails if any finds an error; warnings alone do not fail the command.
pub(crate) async fn run(command: Doctor) -> Result<(), Failure> {
    let mut findings = machine::look(command.config.as_deref())?;
    let bootstrap = command.connection.bootstrap()?;
    findings.extend(reach::bootstrap(&bootstrap, &command.connection.security()?, command.connection.timeout()).await);
    match command.connection.connect().await {
        Ok(client) => findings.extend(cluster(&client, &bootstrap).await?),
        // The unreachable addresses were already reported above.
        Err(Failure::Said(why)) if findings.iter().any(|finding| finding.about.starts_with("address ")) => {
            tracing::debug!(why, "skipping the cluster checks");
        }
        Err(failure) => return Err(failure),
    }
    tell(&findings, command.connection.output)
}

async fn cluster(client: &Client, bootstrap: &str) -> Result<Vec<Finding>, Failure> {
    let admin = Admin::new(client.clone());
    let mut findings = reach::advertised(&admin, &client.options().channel.security, bootstrap).await?;
    let is_reached = findings.is_empty();
    let health = admin.health().await?;
    findings.extend(health.faults.into_iter().map(|fault| Finding::error(fault.about, fault.why, fault.cure)));
    if health.quorum.is_some() {
        findings.extend(clock(&admin).await?);
    }
    // Unreachable brokers cannot be queried.
    if is_reached {
        findings.extend(disks(&admin).await?);
    }
    findings.extend(configs::look(&admin).await?);
    Ok(findings)
}

/// Checks for clock skew. The active controller reports its current time as its own last fetch timestamp.
async fn clock(admin: &Admin) -> Result<Option<Finding>, Failure> {
    let asked = now_millis();
    let quorum = admin.describe_quorum().await?;
    let answered = now_millis();
    let leader = quorum.voters.iter().find(|voter| voter.node_id == quorum.leader_id && voter.last_fetch_ms > 0);
    let Some(leader) = leader else { return Ok(None) };
    let apart = apart_ms(asked, answered, leader.last_fetch_ms);
    Ok((apart.abs() > CLOCKS_APART_MAX_MS).then(|| {
        let way = if apart > 0 { "ahead of" } else { "behind" };
        Finding::warning(
            format!("clock of node {}", quorum.leader_id),
            format!(
                "it is {:.1} s {way} this machine's clock, which skews record timestamps, lag and retention",
                apart.abs() as f64 / 1e3
            ),
            "synchronize both clocks with a time server, for example with chrony or systemd-timesyncd",
        )
    }))
}

/// Returns how far ahead the remote clock is (ms), given that it was read between the local times `asked` and
/// `answered`.
fn apart_ms(asked: i64, answered: i64, theirs: i64) -> i64 {
    theirs - theirs.clamp(asked, answered.max(asked))
}

async fn disks(admin: &Admin) -> Result<Vec<Finding>, Failure> {
    let mut findings = Vec::new();
    for (node, _) in admin.describe_cluster().await?.brokers.iter().filter(|(_, is_fenced)| !is_fenced) {
        for dir in admin.describe_log_dirs(node.id).await? {
            let about = format!("log dir {} of broker {}", dir.path, node.id);
            if let Some(error) = dir.error {
                let cure = "check the node's log and the disk, fix the problem, and restart the node";
                findings.push(Finding::error(about, format!("it is offline: {error}"), cure));
            } else if dir.total_bytes > 0 && (dir.usable_bytes as f64) < FREE_SHARE_MIN * dir.total_bytes as f64 {
                findings.push(nearly_full(about, dir.usable_bytes.unsigned_abs(), dir.total_bytes.unsigned_abs()));
            }
        }
    }
    Ok(findings)
}

fn nearly_full(about: String, free: u64, total: u64) -> Finding {
    let cause = format!("{} of {} are free, and a full disk stops its producers", size(free), size(total));
    let cure = "find large topics with `thalweg topic describe`, then run `thalweg topic trim`, lower their retention, or \
         add a disk";
    Finding::warning(about, cause, cure)
}

fn tell(findings: &[Finding], format: Format) -> Result<(), Failure> {
    let errors = findings.iter().filter(|finding| finding.weight == FindingSeverity::Error).count();
    for Finding { weight, about, cause, cure } in findings {
        let weight = if *weight == FindingSeverity::Error { "error" } else { "warning" };
        match format {
            Format::Json => {
                output::json(&json!({"weight": weight, "about": about, "cause": cause, "cure": cure}))?;
            }
            Format::Text => {
                output::line(format_args!("{weight}: {}: {}", output::plain(about), output::plain(cause)))?;
                output::line(format_args!("  {}", output::plain(cure)))?;
            }
        }
    }
    match (errors, findings.len()) {
        (0, 0) if format == Format::Text => output::line(
            "nothing is wrong: addresses, brokers, partitions, clocks, disks, limits and configs are as they should be",
        ),
        (0, _) => Ok(()),
        (errors, all) => Err(Failure::said(format!("{errors} errors and {} warnings", all - errors))),
    }
}

#[cfg(test)]
mod tests {
    use super::{apart_ms, nearly_full};

    #[test]
    fn remote_time_within_round_trip_is_not_skew() {
        assert_eq!((apart_ms(100, 140, 100), apart_ms(100, 140, 120), apart_ms(100, 140, 140)), (0, 0, 0));
        assert_eq!((apart_ms(100, 140, 5_140), apart_ms(100, 140, 50)), (5_000, -50));
        // The local clock was set back during the request.
        assert_eq!(apart_ms(100, 40, 100), 0);
    }

    #[test]
    fn nearly_full_disk_uses_human_readable_sizes() {
        let finding = nearly_full("log dir /d of broker 1".to_owned(), 1 << 30, 100 << 30);
        assert_eq!(finding.cause, "1.0 GiB of 100.0 GiB are free, and a full disk stops its producers");
    }
}
