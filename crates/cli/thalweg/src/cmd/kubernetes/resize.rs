//! `thalweg kubernetes drain` and `finish`: the chart's hooks before and after a change to the StatefulSet.
//!
//! Node IDs are pod ordinals, so the brokers and controllers to remove are those with the highest IDs. `drain` runs
//! while they are still up. `finish` unregisters them once they have stopped. Both compare the cluster with the
//! requested size instead of remembering earlier runs, so you can repeat an upgrade that failed at any step.
//!
//! `drain` cordons a broker (KIP-1066), so that no new topic gets a replica on it before it stops. Only a running
//! broker accepts config changes, so the cordon remains until a later `finish` finds the broker back. The hooks cordon
//! a broker by listing its directories, and leave any other value, such as an operator's `*`, alone.

use super::release::{Release, ReleaseArgs};
use super::retry::retry;
use admin_tools::HealthFinding;
use admin_tools::plan::{ClusterLoad, ExecutionOptions, Schedule, plan_drain};
use clap::Args;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{Failure, print_line};
use cli_common::signals::ShutdownSignals;
use client::{Admin, ConfigResource, ScramHash};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CORDON_CONFIG: &str = "cordoned.log.dirs";
const MIN_ISR_CONFIG: &str = "min.insync.replicas";
const TRANSACTION_TOPIC: &str = "__transaction_state";
const SHARE_TOPIC: &str = "__share_group_state";
/// How long `drain` waits for a healthy cluster, or for the quorum to accept a change.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `finish` waits for the nodes.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// The requested size of a cluster.
#[derive(Args)]
pub(crate) struct SizeArgs {
    /// The number of brokers, with IDs from 0
    #[arg(long = "replicas", value_parser = clap::value_parser!(i32).range(1..))]
    brokers: i32,
    /// The number of voters, with IDs from --first-controller
    #[arg(long, value_parser = clap::value_parser!(i32).range(1..))]
    controllers: i32,
    #[command(flatten)]
    release: ReleaseArgs,
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
}

impl SizeArgs {
    fn controller_ids(&self) -> Range<i32> {
        let first = self.release.first_controller;
        first..first.saturating_add(self.controllers)
    }
}

#[derive(Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    pub(super) size: SizeArgs,
    /// Fail unless the cluster is healthy
    #[arg(long)]
    require_healthy: bool,
    /// Bytes per second that each broker may send, and receive, for new replicas
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(i64).range(1..))]
    throttle: i64,
}

#[derive(Args)]
pub(crate) struct FinishArgs {
    #[command(flatten)]
    pub(super) size: SizeArgs,
    /// The administrator's user name
    #[arg(long, value_name = "NAME")]
    admin: String,
    /// The file with the administrator's password
    #[arg(long, value_name = "FILE")]
    password_file: PathBuf,
    /// The cluster's min.insync.replicas
    #[arg(long, value_name = "N")]
    min_isr: u16,
    /// The min.insync.replicas of the transaction coordinator's topic
    #[arg(long, value_name = "N")]
    transaction_min_isr: u16,
    /// The min.insync.replicas of the share coordinator's topic
    #[arg(long, value_name = "N")]
    share_min_isr: u16,
}

/// Moves the replicas off the brokers that the new size removes, and then removes the leaving voters. Lifts its cordons
/// if the replicas cannot be moved. Does nothing if there is no cluster yet.
pub(super) async fn drain(args: &DrainArgs) -> Result<(), Failure> {
    // Argo CD cannot tell an installation from an upgrade, so it also runs this hook before the first sync.
    let release = Release::from_pod(&args.size.release)?;
    let is_installed = release.installed_settings().await?.is_some();
    if !is_installed || release.cluster_id().await?.is_none() {
        return print_line("the cluster has not started yet, so there is nothing to drain");
    }

    let connected = connect(&args.size.connection, SETTLE_TIMEOUT).await;
    let admin = connected.map_err(|failure| {
        Failure::msg(format!(
            "{}. To upgrade a cluster that is down, set upgrade.precondition=none",
            failure.into_message()
        ))
    })?;
    if args.require_healthy {
        retry(SETTLE_TIMEOUT, async || check_health(&admin).await).await?;
    }

    let cluster = load_for_drain(&admin, args.size.brokers).await?;
    let leaving = leaving_brokers(&cluster, args.size.brokers);

    // Plan for every broker before changing anything, so that an impossible request leaves the cluster as it was.
    for broker in &leaving {
        plan_drain(&cluster, *broker)
            .map_err(|error| cannot_remove(*broker, &error.to_string()))?;
    }

    // Only a running broker accepts the config change that cordons it.
    let running = running_brokers(&admin).await?;
    let running_and_leaving: Vec<i32> = running.intersection(&leaving).copied().collect();
    if let Err(failure) = cordon_and_move(&admin, args, &running_and_leaving, &leaving).await {
        undo_cordons(&admin, &running_and_leaving).await;
        return Err(failure);
    }

    retry(SETTLE_TIMEOUT, async || {
        remove_voters(&admin, args.size.controller_ids()).await
    })
    .await?;
    print_line("the cluster is ready for the upgrade")
}

/// Uncordons `brokers` after a failed drain. Errors are only logged.
async fn undo_cordons(admin: &Admin, brokers: &[i32]) {
    for &broker in brokers {
        if let Err(error) = uncordon(admin, broker).await {
            tracing::warn!(
                broker,
                ?error,
                "failed to uncordon the broker; the next upgrade will"
            );
        }
    }
}

/// Sets the admin's password, waits until the cluster has the new size, sets `min.insync.replicas`, and cleans up after
/// the removed brokers.
pub(super) async fn finish(args: &FinishArgs) -> Result<(), Failure> {
    let SizeArgs {
        brokers,
        controllers,
        connection,
        ..
    } = &args.size;
    let password = read_password(&args.password_file)?;

    let admin = connect(connection, FINISH_TIMEOUT).await?;
    retry(FINISH_TIMEOUT, async || {
        set_password(&admin, &args.admin, &password).await
    })
    .await?;

    // Wait until the leaving brokers have stopped, and only then unregister them.
    retry(FINISH_TIMEOUT, async || {
        check_nodes(&admin, *brokers, args.size.controller_ids()).await
    })
    .await?;
    retry(FINISH_TIMEOUT, async || set_min_isr(&admin, args).await).await?;
    retry(FINISH_TIMEOUT, async || {
        unregister_brokers(&admin, *brokers).await
    })
    .await?;

    // A broker that an earlier `drain` removed is still cordoned when it comes back.
    for broker in 0..*brokers {
        retry(FINISH_TIMEOUT, async || uncordon(&admin, broker).await).await?;
    }

    print_line(format_args!(
        "the cluster has {brokers} brokers and {controllers} voters"
    ))
}

/// Stores the requested values of `min.insync.replicas` in the cluster. The nodes' files do not suffice: the cluster
/// copies their values once, when it or an internal topic is created, and uses the copies from then on (KIP-966).
async fn set_min_isr(admin: &Admin, args: &FinishArgs) -> Result<(), Failure> {
    let mut targets = vec![(ConfigResource::Broker(None), args.min_isr)];
    for topic in admin.list_topics().await? {
        let min_isr = match &*topic.name {
            TRANSACTION_TOPIC => args.transaction_min_isr,
            SHARE_TOPIC => args.share_min_isr,
            _ => continue,
        };
        targets.push((ConfigResource::Topic(topic.name.clone()), min_isr));
    }

    for (resource, min_isr) in targets {
        let changes = [(MIN_ISR_CONFIG.to_owned(), Some(min_isr.to_string()))].into();
        admin.alter_configs(&resource, &changes).await?;
        print_line(format_args!("{MIN_ISR_CONFIG} of {resource} is {min_isr}"))?;
    }
    Ok(())
}

fn read_password(file: &Path) -> Result<String, Failure> {
    let password = std::fs::File::open(file)
        .and_then(text_file::read_to_string)
        .map_err(|error| Failure::msg(format!("cannot read {}: {error}", file.display())))?;

    if password.is_empty() || password.contains(['"', '\\', '\n']) {
        return Err(Failure::msg(
            "the password must not be empty, or contain a quote, a backslash or a line break",
        ));
    }
    Ok(password)
}

async fn connect(connection: &ConnectionArgs, timeout: Duration) -> Result<Admin, Failure> {
    if connection.output == OutputFormat::Json {
        return Err(Failure::msg(
            "this command only writes a log: remove --output json",
        ));
    }
    retry(timeout, async || {
        Ok(Admin::new(connection.connect().await?))
    })
    .await
}

/// Sets the password for both SCRAM mechanisms, because PostgreSQL clients support only SCRAM-SHA-256.
async fn set_password(admin: &Admin, user: &str, password: &str) -> Result<(), Failure> {
    for hash in [ScramHash::Sha512, ScramHash::Sha256] {
        admin.set_scram_password(user, hash, password).await?;
    }
    Ok(())
}

async fn check_health(admin: &Admin) -> Result<(), Failure> {
    let health = admin_tools::check_health(admin).await?;
    let findings = HealthFinding::group(&health.problems);
    let Some(worst) = findings.first() else {
        return Ok(());
    };

    Err(Failure::msg(format!(
        "restarting a node is not safe, because {} {}. Repair the cluster, or set upgrade.precondition=reachable",
        worst.subject, worst.reason
    )))
}

/// Fails unless the running brokers are exactly the requested ones, and the requested controllers are voters.
async fn check_nodes(admin: &Admin, brokers: i32, controllers: Range<i32>) -> Result<(), Failure> {
    let running = running_brokers(admin).await?;
    let requested: BTreeSet<i32> = (0..brokers).collect();
    if let Some(broker) = running.symmetric_difference(&requested).next() {
        let action = if *broker < brokers {
            "started"
        } else {
            "stopped"
        };
        return Err(Failure::msg(format!("broker {broker} has not {action}")));
    }

    let voters = admin.describe_quorum().await?.voters;
    for node in controllers {
        let is_voter = voters.iter().any(|voter| voter.node_id == node);
        if !is_voter {
            return Err(Failure::msg(format!("controller {node} is not a voter")));
        }
    }
    Ok(())
}

async fn running_brokers(admin: &Admin) -> Result<BTreeSet<i32>, Failure> {
    let brokers = admin.describe_cluster().await?.brokers;
    Ok(brokers
        .into_iter()
        .filter(|(_, is_fenced)| !is_fenced)
        .map(|(node, _)| node.id)
        .collect())
}

/// Returns the cluster's load, in which only the brokers that stay can take replicas.
async fn load_for_drain(admin: &Admin, brokers: i32) -> Result<ClusterLoad, Failure> {
    let mut cluster = admin_tools::plan::cluster_load(admin).await?;
    for (_, broker) in cluster.brokers.range_mut(brokers..) {
        broker.is_eligible = false;
    }
    Ok(cluster)
}

/// Returns the IDs from `brokers` upward that are registered or have replicas.
fn leaving_brokers(cluster: &ClusterLoad, brokers: i32) -> BTreeSet<i32> {
    let with_replicas = cluster
        .assignments
        .iter()
        .flat_map(|assignment| &assignment.replicas);
    cluster
        .brokers
        .keys()
        .chain(with_replicas)
        .copied()
        .filter(|id| *id >= brokers)
        .collect()
}

/// Cordons the `running` brokers, and then moves all replicas off the `leaving` ones, one broker at a time.
async fn cordon_and_move(
    admin: &Admin,
    args: &DrainArgs,
    running: &[i32],
    leaving: &BTreeSet<i32>,
) -> Result<(), Failure> {
    let brokers = args.size.brokers;

    for &broker in running {
        cordon(admin, broker).await?;
    }
    retry(SETTLE_TIMEOUT, async || {
        check_cordoned(admin, brokers).await
    })
    .await?;

    let mut signals = ShutdownSignals::new()?;
    for &broker in leaving {
        move_replicas_off(admin, args, broker, &mut signals).await?;
    }

    retry(SETTLE_TIMEOUT, async || check_drained(admin, brokers).await).await
}

/// Cordons all log directories of a broker by listing them, unless an operator has cordoned them with `*`.
async fn cordon(admin: &Admin, broker: i32) -> Result<(), Failure> {
    if cordon_value(admin, broker).await?.as_deref() == Some("*") {
        return Ok(());
    }

    let dirs = log_dir_list(admin, broker).await?;
    set_cordon(admin, broker, Some(dirs)).await
}

/// Fails if a broker with an ID from `brokers` upward can still get new replicas.
async fn check_cordoned(admin: &Admin, brokers: i32) -> Result<(), Failure> {
    let cluster = admin_tools::plan::cluster_load(admin).await?;

    for (id, broker) in cluster.brokers.range(brokers..) {
        if broker.is_eligible {
            return Err(Failure::msg(format!("broker {id} is not cordoned")));
        }
    }
    Ok(())
}

/// Moves the replicas of `broker` to the brokers that stay, and waits until that is done or a signal arrives.
async fn move_replicas_off(
    admin: &Admin,
    args: &DrainArgs,
    broker: i32,
    signals: &mut ShutdownSignals,
) -> Result<(), Failure> {
    let cluster = load_for_drain(admin, args.size.brokers).await?;
    let moves =
        plan_drain(&cluster, broker).map_err(|error| cannot_remove(broker, &error.to_string()))?;
    if moves.is_empty() {
        return Ok(());
    }

    admin_tools::plan::check_plan_can_start(admin, Some(broker)).await?;
    print_line(format_args!(
        "moving {} replicas off broker {broker}",
        moves.len()
    ))?;

    let schedule = Schedule::new(&cluster, moves);
    let options = ExecutionOptions {
        throttle_bytes_per_second: args.throttle,
        drained: Some(broker),
        ..Default::default()
    };
    let report = |text: &str| eprintln!("{text}");
    admin_tools::plan::execute_plan(admin, schedule, &options, signals.next(), &report).await?;
    Ok(())
}

/// Fails if a broker with an ID from `brokers` upward has a replica, including one that is still being moved away.
async fn check_drained(admin: &Admin, brokers: i32) -> Result<(), Failure> {
    for moving in admin.reassignments().await? {
        check_replicas_stay(&moving.topic, moving.partition, &moving.replicas, brokers)?;
    }
    for assigned in admin_tools::plan::replica_assignments(admin).await? {
        check_replicas_stay(
            &assigned.topic,
            assigned.partition,
            &assigned.replicas,
            brokers,
        )?;
    }
    Ok(())
}

/// Fails if one of a partition's `replicas` is on a broker with an ID from `brokers` upward.
fn check_replicas_stay(
    topic: &str,
    partition: i32,
    replicas: &[i32],
    brokers: i32,
) -> Result<(), Failure> {
    let Some(&broker) = replicas.iter().find(|broker| **broker >= brokers) else {
        return Ok(());
    };

    let fix = format!("run `thalweg cluster drain {broker} --execute`");
    let reason = format!("it has a replica of {topic}-{partition}; {fix}");
    Err(cannot_remove(broker, &reason))
}

fn cannot_remove(broker: i32, reason: &str) -> Failure {
    Failure::msg(format!("cannot remove broker {broker}: {reason}"))
}

/// Removes the voters whose IDs are above the requested `controllers`.
async fn remove_voters(admin: &Admin, controllers: Range<i32>) -> Result<(), Failure> {
    let voters = admin.describe_quorum().await?.voters;

    for voter in voters
        .iter()
        .filter(|voter| voter.node_id >= controllers.end)
    {
        admin.remove_controller(voter).await?;
        print_line(format_args!(
            "controller {} is no longer a voter",
            voter.node_id
        ))?;
    }
    Ok(())
}

async fn unregister_brokers(admin: &Admin, brokers: i32) -> Result<(), Failure> {
    check_drained(admin, brokers).await?;

    let registered = admin.describe_cluster().await?.brokers;
    for (node, _) in registered.iter().filter(|(node, _)| node.id >= brokers) {
        admin.unregister_broker(node.id).await?;
        print_line(format_args!("unregistered broker {}", node.id))?;
    }
    Ok(())
}

/// Removes a cordon that `drain` has set.
async fn uncordon(admin: &Admin, broker: i32) -> Result<(), Failure> {
    let cordoned_dirs = cordon_value(admin, broker).await?;
    let all_dirs = log_dir_list(admin, broker).await?;

    if cordoned_dirs == Some(all_dirs) {
        set_cordon(admin, broker, None).await?;
        print_line(format_args!("uncordoned broker {broker}"))?;
    }
    Ok(())
}

async fn cordon_value(admin: &Admin, broker: i32) -> Result<Option<String>, Failure> {
    let configs = admin
        .describe_configs(&ConfigResource::Broker(Some(broker)))
        .await?;
    Ok(configs
        .into_iter()
        .find(|entry| entry.name == CORDON_CONFIG)
        .and_then(|entry| entry.value))
}

async fn set_cordon(admin: &Admin, broker: i32, dirs: Option<String>) -> Result<(), Failure> {
    let resource = ConfigResource::Broker(Some(broker));
    let changes = [(CORDON_CONFIG.to_owned(), dirs)].into();

    Ok(admin.alter_configs(&resource, &changes).await?)
}

async fn log_dir_list(admin: &Admin, broker: i32) -> Result<String, Failure> {
    let dirs = admin.describe_log_dirs(broker).await?;
    let paths: Vec<String> = dirs.into_iter().map(|dir| dir.path).collect();

    Ok(paths.join(","))
}
