//! `thalweg mirror promote` and `thalweg mirror failover`. The brokers do the work, so either can be run again.

use super::report::{
    NO_COORDINATOR, find_mirror, format_offset, print_field, print_partition_messages, print_times,
    wait_for_progress,
};
use admin_tools::mirror_to_json;
use clap::ValueEnum;
use cli_common::confirm::ConfirmArgs;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure, format_count, format_thousands};
use cli_common::signals::ShutdownSignals;
use client::{Admin, MirrorChange};
use protocol::messages::describe_mirrors_response::{
    DescribedMirror, MirrorProgress, MirroredPartition,
};
use protocol::mirror::{CutoverKind, MirrorLag, MirrorState};
use tokio::time::{Duration, Instant};

/// The least time between two lines that say what a cutover is waiting for.
const REPORT_INTERVAL: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TransactionPolicy {
    /// Roll back to the recovery point if it is at most 5 s older than the newest record; otherwise change nothing
    RecentRecoveryPoint,
    /// Roll back to the last point at which every transaction was complete, however much that removes
    RecoveryPoint,
    /// Remove nothing; a transaction may be visible in only some of its partitions
    KeepAll,
    /// Truncate each partition at its first committed transaction; for a mirror that has no recovery point
    DiscardAll,
}

fn is_irreversible(mirror: &DescribedMirror<'_>) -> bool {
    MirrorState::from_name(&mirror.state)
        .is_some_and(|state| state == MirrorState::Stopping || state.is_finished())
}

pub(super) async fn promote(
    admin: &Admin,
    name: &str,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    let (before, mut signals) = (find_mirror(admin, name).await?, ShutdownSignals::new()?);
    if !is_irreversible(&before) {
        admin
            .alter_mirror(name, &MirrorChange::Cutover(CutoverKind::Promotion))
            .await?;
    }
    match wait_for_cutover(admin, name, connection, &mut signals)
        .await
        .unwrap_or_else(|error| Err(error.into_message()))
    {
        Ok(mirror) if mirror.state == MirrorState::Promoted.name() => {
            print_result(&mirror, connection.output)
        }
        Ok(mirror) => Err(Failure::msg(format!(
            "mirror {name} was not promoted: its state is {}",
            mirror.state
        ))),
        Err(reason) => {
            // Otherwise the mirror would promote itself in the source's next idle moment.
            let undo = if before.state == MirrorState::Paused.name() {
                MirrorChange::Pause
            } else {
                MirrorChange::Resume
            };
            Err(Failure::msg(match admin.alter_mirror(name, &undo).await {
                Ok(()) => format!("canceled the promotion of mirror {name}: {reason}"),
                Err(error) => {
                    format!("the promotion of mirror {name} continues in the background: {error}")
                }
            }))
        }
    }
}

/// Fails over, or only shows the consequences if `confirm` is `None`.
pub(super) async fn fail_over(
    admin: &Admin,
    name: &str,
    policy: TransactionPolicy,
    confirm: Option<ConfirmArgs>,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    if !is_irreversible(&find_mirror(admin, name).await?) {
        let described = tokio::time::timeout(
            connection.timeout(),
            wait_for_progress(admin, name, |_| true),
        )
        .await;
        let mut preview = described.map_err(|_| Failure::msg(NO_COORDINATOR))??;
        let progress = preview.progress.get_or_insert_default();
        let (kind, removed) = apply_policy(progress, policy)?;
        let summary = format!(
            "{name}: up to {} known to be missing, of which {removed} would be rolled back",
            format_count(progress.lag().records, "record")
        );
        progress.notes.iter().for_each(output::print_warning);
        let Some(confirm) = confirm else {
            return print_missing(
                &preview,
                &format!("dry run of mirror {summary}"),
                connection.output,
            );
        };
        confirm.ask("fail over", "mirror", &[summary])?;
        admin
            .alter_mirror(name, &MirrorChange::Cutover(kind))
            .await?;
    }
    match wait_for_cutover(admin, name, connection, &mut ShutdownSignals::new()?).await? {
        Ok(mirror) if is_irreversible(&mirror) => print_result(&mirror, connection.output),
        Ok(mirror) => Err(Failure::msg(format!(
            "the failover was canceled: the state of mirror {name} is {}",
            mirror.state
        ))),
        Err(reason) => Err(Failure::msg(format!(
            "the failover of mirror {name} continues in the background: {reason}"
        ))),
    }
}

/// Lowers the mirrored end offsets as far as a failover could, and returns by how many records.
fn apply_policy(
    progress: &mut MirrorProgress<'_>,
    policy: TransactionPolicy,
) -> Result<(CutoverKind, i64), Failure> {
    let is_refused = match policy {
        TransactionPolicy::RecentRecoveryPoint => !progress.failover_refusal.is_empty(),
        TransactionPolicy::RecoveryPoint => {
            progress.has_transactions() && progress.recovery_point_time < 0
        }
        TransactionPolicy::KeepAll | TransactionPolicy::DiscardAll => false,
    };
    if is_refused {
        return Err(Failure::msg(format!(
            "the failover has not started: {}. Add --dry-run to see the effect of either",
            progress.failover_refusal
        )));
    }

    let kind = match policy {
        TransactionPolicy::RecentRecoveryPoint => CutoverKind::RecentRecoveryPoint,
        TransactionPolicy::RecoveryPoint => CutoverKind::RecoveryPoint,
        TransactionPolicy::KeepAll => return Ok((CutoverKind::KeepAll, 0)),
        TransactionPolicy::DiscardAll => CutoverKind::DiscardAll,
    };
    let lower = |one: &mut MirroredPartition<'_>| {
        let end = if kind == CutoverKind::DiscardAll {
            0
        } else {
            one.rollback_offset.min(one.mirrored_end_offset)
        };
        std::mem::replace(&mut one.mirrored_end_offset, end) - end
    };
    let partitions = progress
        .topics
        .iter_mut()
        .flat_map(|topic| &mut topic.partitions);
    Ok((
        kind,
        partitions
            .filter(|one| one.rollback_offset >= 0)
            .map(lower)
            .fold(0, i64::saturating_add),
    ))
}

/// Waits until a cutover has ended or was canceled. After a timeout or a signal, returns what it was waiting for.
async fn wait_for_cutover(
    admin: &Admin,
    name: &str,
    connection: &ConnectionArgs,
    signals: &mut ShutdownSignals,
) -> Result<Result<DescribedMirror<'static>, String>, Failure> {
    let (mut reason, mut has_started) = (NO_COORDINATOR.to_owned(), false);
    let mut reported = (String::new(), Instant::now());
    let ended = wait_for_progress(admin, name, |progress| {
        let state = MirrorState::from_name(&progress.state);
        let is_running = matches!(
            state,
            Some(MirrorState::Promoting | MirrorState::FailingOver | MirrorState::Stopping)
        );
        has_started |= is_running;
        reason = match &progress.waiting_for[..] {
            [] => "the mirror is checking the source and its partitions".to_owned(),
            [only] => only.to_string(),
            [first, ..] => format!("{first} (`thalweg mirror describe {name}` shows more)"),
        };
        if !progress.waiting_for.is_empty()
            && reason != reported.0
            && reported.1.elapsed() >= REPORT_INTERVAL
        {
            eprintln!("waiting: {reason}");
            reported = (reason.clone(), Instant::now());
        }
        state.is_some_and(MirrorState::is_finished) || (has_started && !is_running)
    });
    tokio::select! {
        mirror = ended => return mirror.map(Ok),
        () = tokio::time::sleep(connection.timeout()), if connection.explicit_timeout().is_some() => {}
        () = signals.next() => {}
    }
    Ok(Err(reason))
}

fn print_result(mirror: &DescribedMirror<'_>, format: OutputFormat) -> Result<(), Failure> {
    let (name, progress) = (&mirror.name, mirror.progress.clone().unwrap_or_default());
    let (topics, missing) = (
        format_count(progress.topics.len(), "writable topic"),
        progress.lag().records,
    );
    if mirror.state == MirrorState::Promoted.name() && missing == 0 {
        let sentence = format!(
            "promoted mirror {name}: {topics}, {}, nothing missing",
            format_count(progress.group_count, "group")
        );
        output::print_result(format, mirror_to_json(mirror), sentence)?;
    } else {
        let verb = mirror.state.replace('-', " ");
        print_missing(
            mirror,
            &format!(
                "{verb} mirror {name}: {topics}, {} known to be missing",
                format_count(missing, "record")
            ),
            format,
        )?;
    }
    if format == OutputFormat::Text {
        print_partition_messages(&progress)?;
    }
    progress.notes.iter().for_each(output::print_warning);
    Ok(())
}

fn print_missing(
    mirror: &DescribedMirror<'_>,
    headline: &str,
    format: OutputFormat,
) -> Result<(), Failure> {
    output::print_result(format, mirror_to_json(mirror), headline)?;
    let Some(progress) = mirror
        .progress
        .as_ref()
        .filter(|_| format == OutputFormat::Text)
    else {
        return Ok(());
    };
    print_times(progress)?;
    print_field(
        "also missing",
        "anything that the source received after the last contact",
    )?;
    progress
        .problems
        .iter()
        .try_for_each(|problem| print_field("problem", problem))?;
    let row = |(topic, one): (&str, &MirroredPartition<'_>)| {
        let offsets = [
            one.partition_index.into(),
            one.mirrored_end_offset,
            one.source_end_offset,
        ]
        .map(format_offset);
        [
            &[topic.to_owned()],
            &offsets[..],
            &[format_thousands(MirrorLag::of([one]).records)],
        ]
        .concat()
    };
    output::print_line("")?;
    output::print_table(
        &[
            "TOPIC",
            "PARTITION",
            "MISSING FROM",
            "LAST SOURCE END",
            "KNOWN MISSING",
        ],
        &progress.partitions().map(row).collect::<Vec<_>>(),
    )
}
