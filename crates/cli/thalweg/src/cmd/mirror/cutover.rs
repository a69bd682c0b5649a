//! `thalweg mirror promote` and `thalweg mirror failover`. The brokers do the work, so either can be run again.

use super::removal::Mode;
use super::report::mirror_to_json;
use super::report::{
    NO_COORDINATOR, find_mirror, format_offset, print_field, print_partition_messages, print_times,
    wait_for_progress,
};
use super::selection::{Selection, Stage};
use clap::ValueEnum;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure, format_count, format_thousands};
use cli_common::signals::ShutdownSignals;
use client::{Admin, MirrorChange};
use protocol::messages::describe_mirrors_response::{
    DescribedMirror, MirrorProgress, MirroredPartition,
};
use protocol::mirror::{
    CutoverKind, KEEP_ALL_CAVEAT, MirrorLag, MirrorState, is_exempt_from_rollback,
};
use tokio::time::{Duration, Instant};

/// The least time between two lines that say what a cutover is waiting for.
const REPORT_INTERVAL: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TransactionPolicy {
    /// Roll back to the recovery point if it is at most 5 s behind the source; otherwise change nothing
    RecentRecoveryPoint,
    /// Roll back to the last point at which every transaction was complete, however much that removes
    RecoveryPoint,
    /// Remove nothing; a transaction may be visible in only some of its partitions
    KeepAll,
    /// Truncate each partition at its first committed transaction; for a mirror that has no recovery point
    DiscardAll,
}

impl TransactionPolicy {
    fn kind(self) -> CutoverKind {
        match self {
            TransactionPolicy::RecentRecoveryPoint => CutoverKind::RecentRecoveryPoint,
            TransactionPolicy::RecoveryPoint => CutoverKind::RecoveryPoint,
            TransactionPolicy::KeepAll => CutoverKind::KeepAll,
            TransactionPolicy::DiscardAll => CutoverKind::DiscardAll,
        }
    }
}

/// How the wait for a cutover has ended.
enum WaitResult {
    Finished(Box<DescribedMirror<'static>>),
    /// Someone has canceled the cutover, and the mirror is in this state.
    Canceled(String),
    /// A timeout or a signal has ended the wait. The cutover was waiting for this condition.
    Interrupted(String),
}

/// Describes a mirror with its progress, and returns how far the cutover of `selection` has come.
async fn describe(
    admin: &Admin,
    name: &str,
    selection: &Selection,
    connection: &ConnectionArgs,
) -> Result<(DescribedMirror<'static>, Stage), Failure> {
    find_mirror(admin, name).await?;

    let described = tokio::time::timeout(
        connection.timeout(),
        wait_for_progress(admin, name, |_| true),
    );
    let mut mirror = described
        .await
        .map_err(|_| Failure::msg(NO_COORDINATOR))??;

    // The definition can be newer than the progress.
    let progress = mirror.progress.get_or_insert_default();
    progress.state = mirror.state.clone();
    let stage = selection.stage(progress);

    Ok((mirror, stage))
}

/// Requests a promotion and waits for it. If the wait is interrupted or fails, tries to cancel the promotion.
pub(super) async fn promote(
    admin: &Admin,
    name: &str,
    selection: &Selection,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    let (mut before, stage) = describe(admin, name, selection, connection).await?;
    let mut signals = ShutdownSignals::new()?;
    let subject = selection.describe(name);

    // In a later stage, the cutover can no longer be changed, and a repeated command only reports its result.
    if matches!(stage, Stage::NotStarted | Stage::Waiting) {
        selection.check(
            before.progress.get_or_insert_default(),
            CutoverKind::Promotion,
        )?;
        admin
            .alter_mirror(name, &selection.change(CutoverKind::Promotion))
            .await?;
    }

    let reason = match wait_for_cutover(admin, name, selection, connection, &mut signals).await {
        Ok(WaitResult::Finished(mut mirror)) => {
            if !selection.was_promoted(mirror.progress.get_or_insert_default()) {
                return Err(Failure::msg(format!(
                    "{subject} was not promoted: it has failed over"
                )));
            }
            return print_result(*mirror, selection, connection.output);
        }
        Ok(WaitResult::Canceled(state)) => {
            return Err(Failure::msg(format!(
                "{subject} was not promoted: its state is {state}"
            )));
        }
        Ok(WaitResult::Interrupted(reason)) => reason,
        Err(error) => error.into_message(),
    };

    let message = match cancel(admin, name, selection, &undo_promotion(&before), connection).await {
        Ok(()) => format!("canceled the promotion of {subject}: {reason}"),
        Err(error) => format!(
            "the promotion of {subject} continues in the background: {}",
            error.into_message()
        ),
    };
    Err(Failure::msg(message))
}

/// Returns the change that restores a mirror's state from `before` a promotion. Without it, the mirror would promote
/// itself in the source's next idle moment.
fn undo_promotion(before: &DescribedMirror<'_>) -> MirrorChange {
    if before.state == MirrorState::Paused.name() {
        MirrorChange::Pause
    } else {
        MirrorChange::Resume
    }
}

/// Cancels a cutover with `undo`, and fails if that was too late.
async fn cancel(
    admin: &Admin,
    name: &str,
    selection: &Selection,
    undo: &MirrorChange,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    // The undo would also cancel a cutover that someone else has started since.
    let current = find_mirror(admin, name).await?;
    let is_replaced = current.state == MirrorState::FailingOver.name()
        || (current.state == MirrorState::Promoting.name() && !selection.is_promoting(&current));
    if is_replaced {
        return Err(Failure::msg("another cutover has been requested since"));
    }

    admin.alter_mirror(name, undo).await?;
    if let Selection::All = selection {
        return Ok(());
    }

    // A mirror accepts the change also when the selected topics have just left it.
    let settled = wait_for_progress(admin, name, |progress| {
        selection.stage(progress) != Stage::Waiting
    });
    let settled = tokio::time::timeout(connection.timeout(), settled).await;
    let mirror = settled.map_err(|_| Failure::msg(NO_COORDINATOR))??;

    match selection.stage(&mirror.progress.unwrap_or_default()) {
        Stage::NotStarted => Ok(()),
        _ => Err(Failure::msg("the topics have already left the mirror")),
    }
}

/// Fails over, or only shows the consequences in a dry run.
pub(super) async fn fail_over(
    admin: &Admin,
    name: &str,
    selection: &Selection,
    policy: TransactionPolicy,
    mode: Mode,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    let (mut preview, stage) = describe(admin, name, selection, connection).await?;
    let subject = selection.describe(name);

    // In a later stage, the cutover can no longer be changed, and a repeated command only reports its result.
    if matches!(stage, Stage::NotStarted | Stage::Waiting) {
        let summary =
            summarize_failover(preview.progress.get_or_insert_default(), selection, policy)?;
        let Mode::Apply(confirm) = mode else {
            let headline = format!("dry run of {subject}: {summary}");
            return print_dry_run(&preview, &headline, connection.output);
        };

        let action = match selection {
            Selection::All => "fail over",
            Selection::Topics(_) => "fail over part of",
        };
        confirm.ask(action, "mirror", &[format!("{name}: {summary}")])?;
        admin
            .alter_mirror(name, &selection.change(policy.kind()))
            .await?;
    }

    let mut signals = ShutdownSignals::new()?;
    match wait_for_cutover(admin, name, selection, connection, &mut signals).await? {
        WaitResult::Finished(mirror) => print_result(*mirror, selection, connection.output),
        WaitResult::Canceled(state) => Err(Failure::msg(format!(
            "the failover was canceled: the state of mirror {name} is {state}"
        ))),
        WaitResult::Interrupted(reason) => Err(Failure::msg(format!(
            "the failover of {subject} continues in the background: {reason}"
        ))),
    }
}

/// Turns `progress` into a preview of the failover, prints its notes, and summarizes the loss. Fails if the mirror
/// would refuse the failover.
fn summarize_failover(
    progress: &mut MirrorProgress<'_>,
    selection: &Selection,
    policy: TransactionPolicy,
) -> Result<String, Failure> {
    selection.check(progress, policy.kind())?;

    let removed = preview_failover(progress, selection, policy)?;
    let summary = format!(
        "up to {} known to be missing, of which {removed} would be rolled back",
        format_count(progress.lag().records, "record")
    );
    progress.notes.iter().for_each(output::print_warning);
    Ok(summary)
}

fn print_dry_run(
    preview: &DescribedMirror<'_>,
    headline: &str,
    format: OutputFormat,
) -> Result<(), Failure> {
    print_missing(preview, headline, Times::Current, format)?;
    if format == OutputFormat::Text
        && let Some(progress) = &preview.progress
    {
        print_partition_messages(progress)?;
    }
    Ok(())
}

fn can_roll_back(topic: &str, partition: &MirroredPartition<'_>) -> bool {
    partition.rollback_offset >= 0 && !is_exempt_from_rollback(topic)
}

fn has_transactions(progress: &MirrorProgress<'_>) -> bool {
    let mut partitions = progress.partitions();

    partitions.any(|(topic, partition)| can_roll_back(topic, partition))
}

/// Narrows `progress` to the selection, lowers its mirrored end offsets as far as a failover could, and returns by how
/// many records. Fails if the mirror would refuse `policy`.
fn preview_failover(
    progress: &mut MirrorProgress<'_>,
    selection: &Selection,
    policy: TransactionPolicy,
) -> Result<i64, Failure> {
    // A mirror that refuses although it has seen no transaction suspects some in records that it lacks.
    let may_hide_transactions =
        !has_transactions(progress) && !progress.failover_refusal.is_empty();

    selection.narrow(progress);
    if !has_transactions(progress) && !may_hide_transactions {
        return Ok(0);
    }

    let is_refused = match policy {
        TransactionPolicy::RecentRecoveryPoint => !progress.failover_refusal.is_empty(),
        TransactionPolicy::RecoveryPoint => progress.recovery_point_time < 0,
        TransactionPolicy::KeepAll | TransactionPolicy::DiscardAll => false,
    };
    if is_refused {
        return Err(Failure::msg(format!(
            "the failover has not started: {}. Add --dry-run to see the effect of either",
            progress.failover_refusal
        )));
    }

    if policy == TransactionPolicy::KeepAll {
        progress.atomicity_caveat = KEEP_ALL_CAVEAT.into();
        return Ok(0);
    }

    Ok(preview_rollback(progress, policy))
}

/// Lowers the mirrored end offsets as far as a rollback under `policy` could, and returns by how many records.
fn preview_rollback(progress: &mut MirrorProgress<'_>, policy: TransactionPolicy) -> i64 {
    let mut total = 0_i64;

    for topic in &mut progress.topics {
        for partition in &mut topic.partitions {
            if !can_roll_back(&topic.name, partition) {
                continue;
            }

            let end = match policy {
                TransactionPolicy::DiscardAll => 0,
                _ => partition.rollback_offset.min(partition.mirrored_end_offset),
            };
            let removed = partition.mirrored_end_offset - end;
            partition.mirrored_end_offset = end;

            if removed > 0 {
                let records = format_count(removed, "record");
                partition.last_incident =
                    format!("would roll back up to {records} from offset {end}").into();
            }
            total = total.saturating_add(removed);
        }
    }

    total
}

/// Waits until a cutover has ended or was canceled, and prints what it is waiting for.
async fn wait_for_cutover(
    admin: &Admin,
    name: &str,
    selection: &Selection,
    connection: &ConnectionArgs,
    signals: &mut ShutdownSignals,
) -> Result<WaitResult, Failure> {
    let mut reporter = WaitReporter::new();
    let mut stage = Stage::NotStarted;

    let ended = wait_for_progress(admin, name, |progress| {
        reporter.update(name, progress);

        // A return to `NotStarted` means that the cutover was canceled. Before any other stage was seen, it
        // may only mean that the progress does not show the request yet.
        let had_started = stage != Stage::NotStarted;
        stage = selection.stage(progress);
        stage == Stage::Finished || (had_started && stage == Stage::NotStarted)
    });

    let mirror = tokio::select! {
        mirror = ended => Some(mirror?),
        () = tokio::time::sleep(connection.timeout()), if connection.explicit_timeout().is_some() => None,
        () = signals.next() => None,
    };

    Ok(match mirror {
        Some(mirror) if stage == Stage::Finished => WaitResult::Finished(Box::new(mirror)),
        Some(mirror) => WaitResult::Canceled(mirror.state.into_owned()),
        None => WaitResult::Interrupted(reporter.reason),
    })
}

/// Tracks what a cutover is waiting for, and prints changes at most once per [`REPORT_INTERVAL`].
struct WaitReporter {
    reason: String,
    reported_reason: String,
    reported_at: Instant,
}

impl WaitReporter {
    fn new() -> WaitReporter {
        WaitReporter {
            reason: NO_COORDINATOR.to_owned(),
            reported_reason: String::new(),
            reported_at: Instant::now(),
        }
    }

    fn update(&mut self, name: &str, progress: &MirrorProgress<'_>) {
        self.reason = match &progress.waiting_for[..] {
            [] => "the mirror is checking the source and its partitions".to_owned(),
            [only] => only.to_string(),
            [first, ..] => format!("{first} (`thalweg mirror describe {name}` shows more)"),
        };

        let is_new_reason = !progress.waiting_for.is_empty() && self.reason != self.reported_reason;
        if is_new_reason && self.reported_at.elapsed() >= REPORT_INTERVAL {
            eprintln!("waiting: {}", output::sanitize_for_terminal(&self.reason));
            self.reported_reason.clone_from(&self.reason);
            self.reported_at = Instant::now();
        }
    }
}

/// Prints the result of a finished cutover for the selected topics, with the records that they lack.
fn print_result(
    mut mirror: DescribedMirror<'_>,
    selection: &Selection,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut progress = mirror.progress.take().unwrap_or_default();
    // These two need the whole mirror, so they come before it is narrowed to the selection.
    let was_promoted = selection.was_promoted(&progress);
    let remaining = progress.current_topics().count();

    selection.narrow(&mut progress);
    mirror.progress = Some(progress.clone());
    let mirror = &mirror;

    let subject = selection.describe(&mirror.name);
    let missing = progress.lag().records;

    if was_promoted && missing == 0 {
        let sentence = describe_complete_promotion(&subject, selection, &progress, remaining);
        output::print_result(format, mirror_to_json(mirror), sentence)?;
    } else {
        let verb = if was_promoted {
            "promoted"
        } else {
            "failed over"
        };
        let topics = format_count(progress.topics.len(), "writable topic");
        let missing = format_count(missing, "record");
        let headline = format!("{verb} {subject}: {topics}, {missing} known to be missing");
        // After a partial cutover, the mirror's last contact and recovery point advance with its other topics.
        let times = match selection {
            Selection::All => Times::Current,
            Selection::Topics(_) => Times::MovedOn,
        };
        print_missing(mirror, &headline, times, format)?;
    }

    if format == OutputFormat::Text {
        print_partition_messages(&progress)?;
    }
    progress.notes.iter().for_each(output::print_warning);
    Ok(())
}

/// Describes a promotion that has lost nothing. `progress` has only the selected topics, and the mirror continues to
/// copy `remaining` others.
fn describe_complete_promotion(
    subject: &str,
    selection: &Selection,
    progress: &MirrorProgress<'_>,
    remaining: usize,
) -> String {
    let topics = format_count(progress.topics.len(), "writable topic");
    let completeness = match progress.missing_oldest() {
        0 => "nothing missing".to_owned(),
        oldest => format!(
            "without the source's oldest {}",
            format_count(oldest, "record")
        ),
    };

    match selection {
        Selection::All => {
            let groups = format_count(progress.group_count, "group");
            format!("promoted {subject}: {topics}, {groups}, {completeness}")
        }
        Selection::Topics(_) => {
            let remaining = format_count(remaining, "topic");
            format!("promoted {subject}: {topics}, {completeness}; still mirroring {remaining}")
        }
    }
}

/// Whether a mirror's last contact and recovery point are those of the cutover.
#[derive(Clone, Copy)]
enum Times {
    Current,
    /// The mirror has continued with its other topics.
    MovedOn,
}

/// Prints `headline`, and in text output the records that are missing after a cutover.
fn print_missing(
    mirror: &DescribedMirror<'_>,
    headline: &str,
    times: Times,
    format: OutputFormat,
) -> Result<(), Failure> {
    output::print_result(format, mirror_to_json(mirror), headline)?;
    if format != OutputFormat::Text {
        return Ok(());
    }
    let Some(progress) = &mirror.progress else {
        return Ok(());
    };

    print_uncounted_losses(progress, times)?;
    progress
        .problems
        .iter()
        .try_for_each(|problem| print_field("problem", problem))?;

    output::print_line("")?;
    let headings = [
        "TOPIC",
        "PARTITION",
        "MISSING FROM",
        "LAST SOURCE END",
        "KNOWN MISSING",
    ];
    let rows: Vec<_> = progress.partitions().map(missing_row).collect();
    output::print_table(&headings, &rows)
}

/// Prints what may be missing in addition to the records that are known to be.
fn print_uncounted_losses(progress: &MirrorProgress<'_>, times: Times) -> Result<(), Failure> {
    match times {
        Times::Current => {
            print_times(progress)?;
            print_field(
                "also missing",
                "anything that the source received after the last contact",
            )?;
        }
        Times::MovedOn => {
            if progress.atomicity_caveat == KEEP_ALL_CAVEAT {
                print_field(
                    "transactions",
                    format!("may be visible in part: {KEEP_ALL_CAVEAT}"),
                )?;
            }
            print_field(
                "also missing",
                "anything that the source has from LAST SOURCE END on",
            )?;
        }
    }

    if progress.missing_oldest() > 0 {
        let oldest = format_count(progress.missing_oldest(), "record");
        print_field("also missing", format!("the source's oldest {oldest}"))?;
    }
    Ok(())
}

fn missing_row((topic, partition): (&str, &MirroredPartition<'_>)) -> Vec<String> {
    vec![
        topic.to_owned(),
        format_offset(partition.partition_index.into()),
        format_offset(partition.mirrored_end_offset),
        format_offset(partition.source_end_offset),
        format_thousands(MirrorLag::of([partition]).records),
    ]
}

#[cfg(test)]
mod tests {
    use super::{Selection, TransactionPolicy, preview_failover};
    use protocol::messages::describe_mirrors_response::{
        MirrorProgress, MirroredPartition, MirroredTopic,
    };

    /// Returns whether a failover of topic `plain` is refused, if topic `other` has this rollback offset.
    fn is_refused(other_rollback_offset: i64, policy: TransactionPolicy) -> bool {
        let topic = |name: &'static str, rollback_offset| MirroredTopic {
            name: name.into(),
            partitions: vec![MirroredPartition {
                rollback_offset,
                ..MirroredPartition::default()
            }],
            ..MirroredTopic::default()
        };
        let mut progress = MirrorProgress {
            topics: vec![topic("plain", -1), topic("other", other_rollback_offset)],
            recovery_point_time: -1,
            failover_refusal: "the mirror has no recovery point".into(),
            ..MirrorProgress::default()
        };

        let selection = Selection::Topics(["plain".to_owned()].into());
        preview_failover(&mut progress, &selection, policy).is_err()
    }

    /// Regression test: the command started the failover, which then waited forever.
    #[test]
    fn refusal_of_a_mirror_without_known_transactions_stops_the_command() {
        assert!(is_refused(-1, TransactionPolicy::RecentRecoveryPoint));
        assert!(is_refused(-1, TransactionPolicy::RecoveryPoint));
        assert!(!is_refused(-1, TransactionPolicy::KeepAll));
    }

    #[test]
    fn refusal_for_the_transactions_of_other_topics_does_not() {
        assert!(!is_refused(5, TransactionPolicy::RecentRecoveryPoint));
    }
}
