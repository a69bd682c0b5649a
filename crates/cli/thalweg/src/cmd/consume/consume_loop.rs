//! The main loop of `thalweg consume`. It selects the partitions and their start and end offsets, and then reads them,
//! either without a consumer group or as a group member.

use super::print::RecordPrinter;
use super::until::StopPosition;
use super::{ConsumeArgs, OUTPUT_BUFFER_BYTES};
use crate::cmd::topic::select_partitions;
use crate::names;
use crate::position::OffsetPosition;
use cli_common::output::{self, Failure, ProgressReporter};
use cli_common::time::now_ms;
use client::{
    Admin, Client, Consumer, ConsumerOptions, GroupConsumer, GroupConsumerEvent,
    GroupConsumerOptions, GroupProtocol, Isolation, OffsetResetPolicy, PartitionRecords, Start,
    TopicPartition,
};
use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::ops::{ControlFlow, Range};
use std::os::fd::AsFd;
use std::pin::pin;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Duration, Instant};

/// Offset commit interval, like `auto.commit.interval.ms`.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);

/// The consumer, which either has manually assigned partitions or is a member of a consumer group.
enum RecordSource {
    Standalone(Box<Consumer>),
    Member(Box<GroupConsumer>),
}

/// The partitions being consumed, and the progress in each.
pub(super) struct ConsumeLoop<'a> {
    client: &'a Client,
    command: &'a ConsumeArgs,
    source: RecordSource,
    isolation: Isolation,
    stop: StopPosition,
    /// With `--follow`, the time of `--until` while it is in the future, in milliseconds since the Unix epoch.
    future_stop_ms: Option<i64>,
    /// The offsets that remain to be read in each unfinished partition. The end is `i64::MAX` if it is not known.
    ranges: BTreeMap<TopicPartition, Range<i64>>,
    /// Whether the group member is waiting for its assignment.
    is_joining: bool,
    /// When consuming in a group, the offsets that have not been committed yet. For each partition, this is the offset
    /// after the last record that was printed or did not match the filter.
    uncommitted_offsets: BTreeMap<TopicPartition, i64>,
    last_commit_at: Instant,
    remaining_records: u64,
    progress_bar: ProgressReporter,
    output_buffer: Vec<u8>,
}

impl<'a> ConsumeLoop<'a> {
    /// Resolves the topics and the start positions.
    pub(super) async fn start(
        client: &'a Client,
        command: &'a ConsumeArgs,
    ) -> Result<ConsumeLoop<'a>, Failure> {
        let topics = names::resolve_topic_args(&Admin::new(client.clone()), &command.topic).await?;
        let isolation = command.isolation();
        let offset_reset =
            offset_reset_policy(command.from, command.follow || command.group.is_some());
        let options = ConsumerOptions {
            isolation,
            offset_reset,
            ..ConsumerOptions::default()
        };
        let source = match &command.group {
            None => RecordSource::Standalone(Box::new(Consumer::new(client.clone(), options))),
            Some(group) => {
                let Some(start) = command.from.to_absolute_start() else {
                    let reason = "a group cannot start at the last N records: pass a time or an offset to --from";
                    return Err(Failure::msg(reason));
                };
                let topics = topics.iter().map(|topic| topic.name.clone()).collect();
                let (group, consumer) = (group.clone(), options);
                let options = GroupConsumerOptions {
                    group,
                    topics,
                    // Joining must not convert the group of an application to another protocol.
                    protocol: GroupProtocol::ClassicEager,
                    start,
                    consumer,
                    ..GroupConsumerOptions::default()
                };
                RecordSource::Member(Box::new(GroupConsumer::new(client.clone(), options)))
            }
        };
        let stop = StopPosition::new(command.until, command.follow);
        let future_stop_ms = match stop {
            StopPosition::Timestamp(millis) if command.follow && millis > now_ms() => Some(millis),
            _ => None,
        };
        let mut reading = ConsumeLoop {
            client,
            command,
            isolation,
            is_joining: command.group.is_some(),
            source,
            stop,
            future_stop_ms,
            ranges: BTreeMap::new(),
            uncommitted_offsets: BTreeMap::new(),
            last_commit_at: Instant::now(),
            remaining_records: command.count.unwrap_or(u64::MAX),
            progress_bar: ProgressReporter::new("read", !io::stdout().is_terminal()),
            output_buffer: Vec::with_capacity(2 * OUTPUT_BUFFER_BYTES),
        };
        if command.group.is_none() {
            reading.assign(&topics).await?;
        }
        Ok(reading)
    }

    /// Assigns partitions to the consumer manually. Used when it is not in a consumer group.
    async fn assign(&mut self, topics: &[client::TopicMetadata]) -> Result<(), Failure> {
        let (mut all, mut beyond) = (0, 0);
        for topic in topics {
            for partition in select_partitions(topic, &self.command.partition)? {
                let name = &topic.name;
                let (start, end) = self
                    .client
                    .offset_range(name, partition, self.isolation)
                    .await?;
                let (from, out_of_range) = self.command.from.resolve_in_range(start, end);
                if let Some(reason) = out_of_range {
                    eprintln!("thalweg: {name}-{partition} {reason}");
                }
                all += 1;
                beyond += usize::from(
                    matches!(self.command.from, OffsetPosition::At(Start::Offset(offset)) if offset > end),
                );
                let RecordSource::Standalone(consumer) = &mut self.source else {
                    continue;
                };
                let position = consumer.assign(name, partition, from).await?;
                self.set_range((name.clone(), partition), position, end);
            }
        }
        if beyond > 0 && beyond == all {
            return Err(Failure::msg(format!(
                "the offset is beyond the end of {}: use an earlier offset, or --from latest with --follow",
                self.command.topic.join(", ")
            )));
        }
        Ok(())
    }

    /// Marks a partition that currently ends at `end` to be read from `position` up to the stop position.
    fn set_range(&mut self, tp: TopicPartition, position: i64, end: i64) {
        let is_past =
            matches!(self.stop, StopPosition::Timestamp(_)) && self.future_stop_ms.is_none();
        let stop = self.stop.end_offset(end, self.command.follow && !is_past);
        if position < stop {
            self.ranges.insert(tp, position..stop);
        } else {
            self.stop_partition(&tp);
        }
    }

    /// Limits each partition to its current end, now that the time of `--until` has come. Otherwise a partition that
    /// receives no later record would be read forever.
    async fn on_stop_time(&mut self) -> Result<(), Failure> {
        self.future_stop_ms = None;
        for (tp, range) in self.ranges.clone() {
            let end = self
                .client
                .offset_range(&tp.0, tp.1, self.isolation)
                .await?
                .1;
            self.set_range(tp, range.start, end);
        }
        Ok(())
    }

    fn stop_partition(&mut self, tp: &TopicPartition) {
        self.ranges.remove(tp);
        match &mut self.source {
            RecordSource::Standalone(consumer) => consumer.unassign(&tp.0, tp.1),
            RecordSource::Member(member) => member.pause(&tp.0, tp.1),
        }
    }

    fn is_done(&self) -> bool {
        let waits =
            self.is_joining || (self.stop == StopPosition::Never && self.command.group.is_some());
        self.remaining_records == 0 || (self.ranges.is_empty() && !waits)
    }

    /// Prints records until a stop condition is reached.
    pub(super) async fn run(mut self, printer: &mut RecordPrinter) -> Result<(), Failure> {
        let read = self.poll_and_print(printer).await;
        // Commit only if reading and printing succeeded. Otherwise leave the offsets uncommitted, so that another
        // member reads those records again.
        let read = match read {
            Ok(()) => self.commit().await,
            failed => failed,
        };
        self.progress_bar.finish();
        if read.is_ok()
            && self.remaining_records == self.command.count.unwrap_or(u64::MAX)
            && !self.command.follow
        {
            let notice = match (self.progress_bar.records, self.command.until) {
                (0, None) => "no records to read; use --follow to wait for new records".to_owned(),
                (0, Some(_)) => "no records between the start position and --until".to_owned(),
                (read, _) => format!(
                    "no record matches the filter ({} read)",
                    output::format_thousands(read)
                ),
            };
            output::print_empty_notice(self.command.connection.output, &notice);
        }
        if let RecordSource::Member(member) = self.source
            && let Err(error) = member.leave().await
        {
            tracing::warn!(%error, "failed to leave the group; the coordinator will remove this member when its session expires");
        }
        read
    }

    async fn poll_and_print(&mut self, printer: &mut RecordPrinter) -> Result<(), Failure> {
        let (follow, is_member) = (self.command.follow, self.command.group.is_some());
        let mut stdout_done = pin!(async move {
            if follow {
                wait_until_stdout_closed().await
            } else {
                std::future::pending().await
            }
        });
        let mut shutdown = pin!(async move {
            if is_member {
                shutdown_signal().await
            } else {
                std::future::pending().await
            }
        });
        // With --follow, wait forever unless --timeout is given.
        let timeout = &self.command.connection;
        let silence_max = if follow {
            timeout.explicit_timeout()
        } else {
            Some(timeout.timeout())
        };
        let mut last_activity = Instant::now();
        while !self.is_done() {
            let idle_deadline = silence_max
                .filter(|_| !self.is_joining)
                .map(|max| last_activity + max);
            let commit_at = (!self.uncommitted_offsets.is_empty())
                .then(|| self.last_commit_at + COMMIT_INTERVAL);
            let stop_at = self.future_stop_ms.and_then(to_instant);
            let polled = tokio::select! {
                polled = self.source.poll() => polled?,
                () = &mut stdout_done => return Err(Failure::BrokenPipe),
                ended = &mut shutdown => return ended,
                () = sleep_until_or_forever(commit_at) => {
                    self.commit().await?;
                    continue;
                }
                () = sleep_until_or_forever(stop_at) => {
                    self.on_stop_time().await?;
                    continue;
                }
                () = sleep_until_or_forever(idle_deadline) => {
                    if follow {
                        break;
                    }
                    self.flush_output()?;
                    let (topics, seconds) = (self.command.topic.join(", "), self.command.connection.timeout().as_secs());
                    return Err(Failure::msg(format!("timed out before the end of {topics}: no records received for {seconds} s")));
                }
            };
            let (before, was_joining) = (self.progress_bar.records, self.is_joining);
            match polled {
                GroupConsumerEvent::Records(polled) => {
                    for records in &polled {
                        self.print_fetch(records, printer).await?;
                    }
                }
                GroupConsumerEvent::Assigned(partitions) => {
                    self.on_partitions_assigned(partitions).await?
                }
                GroupConsumerEvent::Revoked(_) | GroupConsumerEvent::Lost(_) => {
                    self.commit().await?;
                    self.ranges.clear();
                    self.is_joining = true;
                }
            }
            // With `--follow`, a poll that returns no records (for example, one that only reports a new end offset)
            // does not reset the idle timeout.
            if !follow || was_joining || self.progress_bar.records > before {
                last_activity = Instant::now();
            }
            // With --follow, print each record as it arrives.
            if follow {
                self.flush_output()?;
            }
        }
        self.flush_output()
    }

    /// Handles a new partition assignment from the group.
    async fn on_partitions_assigned(
        &mut self,
        partitions: BTreeMap<TopicPartition, i64>,
    ) -> Result<(), Failure> {
        self.is_joining = false;
        if partitions.is_empty() {
            eprintln!("thalweg: all partitions are assigned to other members of the group");
        }
        for (tp, position) in partitions {
            let end = self
                .client
                .offset_range(&tp.0, tp.1, self.isolation)
                .await?
                .1;
            self.set_range(tp, position, end);
        }
        Ok(())
    }

    /// Commits the offsets of the printed records. If a rebalance has moved the partitions to another member, the
    /// commit is lost and that member reads the records again.
    async fn commit(&mut self) -> Result<(), Failure> {
        self.flush_output()?;
        self.last_commit_at = Instant::now();
        let printed = std::mem::take(&mut self.uncommitted_offsets);
        let RecordSource::Member(member) = &self.source else {
            return Ok(());
        };
        if printed.is_empty() {
            return Ok(());
        }
        match member.commit(&printed).await {
            Err(error) if error.is_assignment_lost() => {
                eprintln!(
                    "thalweg: the group has rebalanced; other members will read some records again"
                );
                Ok(())
            }
            committed => Ok(committed?),
        }
    }

    /// Prints the records of one partition. The first record that needs a schema interrupts printing, and all schemas
    /// of the fetch are then looked up together. Records are therefore read only once unless a lookup is needed.
    async fn print_fetch(
        &mut self,
        records: &PartitionRecords,
        printer: &mut RecordPrinter,
    ) -> Result<(), Failure> {
        printer.start_fetch();
        if let Some(offset) = self.print_records(records, printer, None)? {
            records.for_each(&mut |record| {
                printer.request_schemas(record);
                ControlFlow::Continue(())
            })?;
            self.flush_output()?;
            printer.load_schemas().await?;
            self.print_records(records, printer, Some(offset))?;
        }
        Ok(())
    }

    /// Prints the records within the partition's remaining range, and advances the range. Without `resume_at`, stops
    /// before a record whose schema must be looked up first, and returns its offset.
    fn print_records(
        &mut self,
        records: &PartitionRecords,
        printer: &mut RecordPrinter,
        resume_at: Option<i64>,
    ) -> Result<Option<i64>, Failure> {
        let tp = (records.topic.to_string(), records.partition);
        let Some(range) = self
            .ranges
            .get_mut(&tp)
            .filter(|_| self.remaining_records > 0)
        else {
            return Ok(None);
        };
        let (mut count, mut bytes, mut next) = (0, 0, records.next_offset());
        let (mut failed, mut interrupted_at) = (None, None);
        let (out, left, stop) = (
            &mut self.output_buffer,
            &mut self.remaining_records,
            self.stop,
        );
        records.for_each(&mut |record| {
            if resume_at.is_some_and(|first| record.offset.0 < first) {
                return ControlFlow::Continue(());
            }
            if stop.is_reached_by(record.timestamp.0) {
                range.end = range.end.min(record.offset.0);
            }
            let is_done = record.offset.0 >= range.end || *left == 0;
            if !is_done && resume_at.is_none() && printer.request_schemas(record) {
                interrupted_at = Some(record.offset.0);
            }
            if is_done || interrupted_at.is_some() {
                next = record.offset.0;
                return ControlFlow::Break(());
            }
            count += 1;
            bytes +=
                (record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len)) as u64;
            *left -= u64::from(printer.print((&tp.0, tp.1), record, out));
            if out.len() >= OUTPUT_BUFFER_BYTES
                && let Err(error) = flush_to_stdout(out)
            {
                failed = Some(error);
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        self.progress_bar.add(count, bytes);
        range.start = next;
        if range.is_empty() {
            self.stop_partition(&tp);
        }
        if self.command.group.is_some() {
            self.uncommitted_offsets.insert(tp, next);
        }
        failed.map_or(Ok(interrupted_at), |error| Err(error.into()))
    }

    fn flush_output(&mut self) -> Result<(), Failure> {
        Ok(flush_to_stdout(&mut self.output_buffer)?)
    }
}

impl RecordSource {
    async fn poll(&mut self) -> Result<GroupConsumerEvent, Failure> {
        Ok(match self {
            RecordSource::Standalone(consumer) => {
                GroupConsumerEvent::Records(consumer.poll().await?)
            }
            RecordSource::Member(member) => member.poll().await?,
        })
    }
}

/// Converts milliseconds since the Unix epoch to an instant. Returns `None` if the time is too far in the future.
fn to_instant(millis: i64) -> Option<Instant> {
    Instant::now().checked_add(Duration::from_millis(
        millis.saturating_sub(now_ms()).max(0).unsigned_abs(),
    ))
}

/// Waits until `moment`, or forever if it is `None`.
async fn sleep_until_or_forever(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

/// Waits for SIGINT or SIGTERM, so that a group member can commit and leave before exiting.
pub(super) async fn shutdown_signal() -> Result<(), Failure> {
    let cannot =
        |error: io::Error| Failure::msg(format!("failed to install signal handlers: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(cannot)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(cannot)?;
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

/// Waits until the process that reads stdout has closed the pipe. Without this check, `--follow` would notice the
/// closed pipe only when it prints the next record, which may never arrive.
pub(super) async fn wait_until_stdout_closed() {
    // Duplicate the stdout descriptor only to poll it, never to write to it. The descriptor's flags are left unchanged,
    // so writes to stdout still block.
    let watched = io::stdout()
        .as_fd()
        .try_clone_to_owned()
        .and_then(Sender::from_owned_fd_unchecked);
    let Ok(watched) = watched else {
        // A regular file cannot be polled, and has no reader that could close it.
        return std::future::pending().await;
    };
    if let Err(error) = watched.ready(Interest::ERROR).await {
        tracing::debug!(%error, "failed to watch standard output");
        std::future::pending().await
    }
}

pub(super) fn flush_to_stdout(out: &mut Vec<u8>) -> io::Result<()> {
    // Flush after writing, because `Stdout` is line-buffered and the output may not end with a newline.
    let mut stdout = io::stdout().lock();
    stdout.write_all(out)?;
    stdout.flush()?;
    out.clear();
    Ok(())
}

/// Returns what the consumer does when its position is out of range, for example because retention deleted the next
/// record. It fails if the user asked for a specific offset without `--follow`. Otherwise it continues at the earliest
/// offset.
fn offset_reset_policy(from: OffsetPosition, follow: bool) -> OffsetResetPolicy {
    match from {
        OffsetPosition::At(Start::Offset(_)) if !follow => OffsetResetPolicy::Fail,
        _ => OffsetResetPolicy::Earliest,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_offset_is_reset_unless_user_asked_for_it_without_follow() {
        let offset = OffsetPosition::At(Start::Offset(7));
        assert_eq!(
            offset_reset_policy(OffsetPosition::At(Start::Earliest), false),
            OffsetResetPolicy::Earliest
        );
        assert_eq!(
            offset_reset_policy(offset, true),
            OffsetResetPolicy::Earliest
        );
        assert_eq!(offset_reset_policy(offset, false), OffsetResetPolicy::Fail);
    }
}
