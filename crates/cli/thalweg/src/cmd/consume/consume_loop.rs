//! The main loop of `thalweg consume`. It selects the partitions and their start and end offsets, and then reads them,
//! either without a consumer group or as a group member.

use super::print::{RecordPrinter, key_and_value_bytes};
use super::until::StopPosition;
use super::wait::{
    shutdown_signal, sleep_until_or_forever, to_instant, wait_if, wait_until_stdout_closed,
};
use crate::cmd::consume::args::ConsumeArgs;
use crate::cmd::topic::select_partitions;
use crate::names;
use crate::position::OffsetPosition;
use cli_common::output::{self, Failure, ProgressReporter};
use cli_common::time::now_ms;
use client::{
    Admin, Client, Consumer, ConsumerOptions, Discontinuity, ErrorCode, GroupConsumer,
    GroupConsumerEvent, GroupConsumerOptions, GroupProtocol, Isolation, OffsetResetPolicy,
    PartitionRecords, Start, TopicPartition,
};
use record::RecordView;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::ops::{ControlFlow, Range};
use std::pin::pin;
use tokio::time::{Duration, Instant};

/// Offset commit interval, like `auto.commit.interval.ms`.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);

/// The consumer, which either has manually assigned partitions or is a member of a consumer group.
enum RecordSource {
    Standalone(Box<Consumer>),
    Member(Box<GroupConsumer>),
}

/// One pass over the fetched records of a partition, which prints them to the output buffer.
struct PrintPass<'p> {
    topic_partition: (&'p str, i32),
    stop: &'p StopPosition,
    /// The offset at which reading the partition ends.
    end_offset: &'p mut i64,
    /// In a second pass, the offset at which the first one has ended to look up schemas.
    resume_at: Option<i64>,
    /// The number of records that `--count` still allows.
    remaining_records: &'p mut u64,
    printer: &'p mut RecordPrinter,
    out: &'p mut Vec<u8>,
    /// The number of records read, including those that do not match the filter.
    record_count: u64,
    bytes: u64,
}

/// The reason why a [`PrintPass`] has ended.
enum PassEnd {
    EndOfFetch,
    /// The record at this offset is past the stop position or `--count`.
    Stopped(i64),
    /// The schema of the record at this offset must be looked up first.
    NeedsSchema(i64),
    OutputFailed(io::Error),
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
        let source = RecordSource::new(client, command, &topics)?;

        let stop = StopPosition::new(command.until, command.follow);
        let future_stop_ms = match stop {
            StopPosition::Timestamp(millis) if command.follow && millis > now_ms() => Some(millis),
            _ => None,
        };

        let mut consume_loop = ConsumeLoop {
            client,
            command,
            isolation: command.isolation(),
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

        // A group member gets its partitions from the coordinator, in the poll loop.
        if command.group.is_none() {
            consume_loop.assign(&topics).await?;
        }
        Ok(consume_loop)
    }

    /// Assigns the selected partitions to a consumer that is not in a group. Fails if `--from` is an offset beyond the
    /// end of all of them.
    async fn assign(&mut self, topics: &[client::TopicMetadata]) -> Result<(), Failure> {
        let mut highest_end = None;
        for topic in topics {
            for partition in select_partitions(topic, &self.command.partition)? {
                let end = self.assign_partition(&topic.name, partition).await?;
                highest_end = highest_end.max(Some(end));
            }
        }

        // Partitions differ in length, so an offset is only a mistake if it is beyond the end of all of them.
        if let OffsetPosition::At(Start::Offset(offset)) = self.command.from
            && highest_end.is_some_and(|end| offset > end)
        {
            return Err(Failure::msg(format!(
                "the offset is beyond the end of {}: use an earlier offset, or --from latest with --follow",
                self.command.topic.join(", ")
            )));
        }
        Ok(())
    }

    /// Assigns one partition at the position `--from`, with a warning if that is out of range. Returns its end offset.
    async fn assign_partition(&mut self, topic: &str, partition: i32) -> Result<i64, Failure> {
        let Range { start, end } = self.readable_offsets(topic, partition).await?;
        let (from, out_of_range) = self.command.from.resolve_in_range(start, end);
        if let Some(reason) = out_of_range {
            output::print_notice(format_args!("{topic}-{partition} {reason}"));
        }

        if let RecordSource::Standalone(consumer) = &mut self.source {
            let position = consumer.assign(topic, partition, from).await?;
            self.set_range((topic.to_owned(), partition), position, end);
        }
        Ok(end)
    }

    /// Marks a partition that currently ends at `end` to be read from `position` up to the stop position.
    fn set_range(&mut self, topic_partition: TopicPartition, position: i64, end: i64) {
        let has_stop_time_passed =
            matches!(self.stop, StopPosition::Timestamp(_)) && self.future_stop_ms.is_none();
        let waits_for_records = self.command.follow && !has_stop_time_passed;
        let stop = self.stop.end_offset(end, waits_for_records);

        if position < stop {
            self.ranges.insert(topic_partition, position..stop);
        } else {
            self.stop_partition(&topic_partition);
        }
    }

    /// Returns the offsets that a partition has now. Warns if an open transaction hides records from an export.
    async fn readable_offsets(&self, topic: &str, partition: i32) -> Result<Range<i64>, Failure> {
        let offsets = |isolation| self.client.offset_range(topic, partition, isolation);

        let is_export = self.isolation == Isolation::ReadCommitted
            && self.command.isolation.is_none()
            && self.stop == StopPosition::BeforeEnd(0);
        // Read the high watermark first, so that records that arrive in between do not look hidden.
        let high_watermark = if is_export {
            Some(offsets(Isolation::ReadUncommitted).await?.1)
        } else {
            None
        };
        let (start, end) = offsets(self.isolation).await?;

        if high_watermark.is_some_and(|high_watermark| high_watermark > end) {
            output::print_warning(format_args!(
                "reading of {topic}-{partition} stops at offset {end}, where a transaction is still open"
            ));
        }
        Ok(start..end)
    }

    /// Limits each partition to its current end, now that the time of `--until` has come. Otherwise a partition that
    /// receives no later record would be read forever.
    async fn on_stop_time(&mut self) -> Result<(), Failure> {
        self.future_stop_ms = None;
        for (topic_partition, range) in self.ranges.clone() {
            let (topic, partition) = &topic_partition;
            let offsets = self.readable_offsets(topic, *partition).await?;
            self.set_range(topic_partition, range.start, offsets.end);
        }
        Ok(())
    }

    fn stop_partition(&mut self, topic_partition: &TopicPartition) {
        self.ranges.remove(topic_partition);

        let (topic, partition) = topic_partition;
        match &mut self.source {
            RecordSource::Standalone(consumer) => consumer.unassign(topic, *partition),
            RecordSource::Member(member) => member.pause(topic, *partition),
        }
    }

    fn is_done(&self) -> bool {
        let follows_group = self.stop == StopPosition::Never && self.command.group.is_some();
        let may_get_partitions = self.is_joining || follows_group;
        self.remaining_records == 0 || (self.ranges.is_empty() && !may_get_partitions)
    }

    /// Prints records until a stop condition is reached.
    pub(super) async fn run(mut self, printer: &mut RecordPrinter) -> Result<(), Failure> {
        let mut result = self.poll_and_print(printer).await;
        // Commit only if reading and printing succeeded. Otherwise leave the offsets uncommitted, so that another
        // member reads those records again.
        if result.is_ok() {
            result = self.commit().await;
        }
        self.progress_bar.finish();

        let printed_nothing = self.remaining_records == self.command.count.unwrap_or(u64::MAX);
        if result.is_ok() && printed_nothing && !self.command.follow {
            output::print_empty_notice(self.command.connection.output, &self.empty_notice());
        }

        if let RecordSource::Member(member) = self.source
            && let Err(error) = member.leave().await
        {
            tracing::warn!(%error, "failed to leave the group; the coordinator will remove this member when its session expires");
        }
        result
    }

    /// Returns the reason that no record was printed.
    fn empty_notice(&self) -> String {
        let records_read = self.progress_bar.records;
        if records_read > 0 {
            format!(
                "no record matches the filter ({} read)",
                output::format_thousands(records_read)
            )
        } else if self.command.until.is_some() {
            "no records between the start position and --until".to_owned()
        } else {
            "no records to read; use --follow to wait for new records".to_owned()
        }
    }

    /// Polls and prints until all ranges are read, the idle timeout expires, or the command is interrupted.
    async fn poll_and_print(&mut self, printer: &mut RecordPrinter) -> Result<(), Failure> {
        let follow = self.command.follow;
        let is_member = self.command.group.is_some();
        let mut stdout_closed = pin!(wait_if(follow, wait_until_stdout_closed()));
        // Only a group member handles signals, because it must commit and leave before it exits.
        let mut shutdown = pin!(wait_if(is_member, shutdown_signal()));

        let mut last_activity = Instant::now();
        while !self.is_done() {
            let idle_deadline = self.idle_deadline(last_activity);
            let commit_at = self.next_commit_at();
            let stop_at = self.future_stop_ms.and_then(to_instant);
            tokio::select! {
                polled = self.source.poll() => {
                    let is_activity = self.handle_poll(polled?, printer).await?;
                    if is_activity {
                        last_activity = Instant::now();
                    }
                    // With `--follow`, print each record as it arrives.
                    if follow {
                        self.flush_output()?;
                    }
                }
                () = &mut stdout_closed => return Err(Failure::BrokenPipe),
                ended = &mut shutdown => return ended,
                () = sleep_until_or_forever(commit_at) => self.commit().await?,
                () = sleep_until_or_forever(stop_at) => self.on_stop_time().await?,
                () = sleep_until_or_forever(idle_deadline) => return self.on_idle_timeout(),
            }
        }

        self.flush_output()
    }

    /// Handles the result of a poll, and returns whether it resets the idle timeout.
    async fn handle_poll(
        &mut self,
        event: GroupConsumerEvent,
        printer: &mut RecordPrinter,
    ) -> Result<bool, Failure> {
        let records_before = self.progress_bar.records;
        let was_joining = self.is_joining;
        self.handle_event(event, printer).await?;

        // With `--follow`, a poll that returns no records (for example, one that only reports a new end offset)
        // does not reset the idle timeout.
        let has_read_records = self.progress_bar.records > records_before;
        Ok(!self.command.follow || was_joining || has_read_records)
    }

    /// Flushes the output, and fails unless `--follow` makes the timeout the requested way to stop.
    fn on_idle_timeout(&mut self) -> Result<(), Failure> {
        self.flush_output()?;
        if self.command.follow {
            Ok(())
        } else {
            Err(self.idle_timeout_failure())
        }
    }

    /// Returns when the idle timeout expires. It does not apply while the member waits for its assignment.
    fn idle_deadline(&self, last_activity: Instant) -> Option<Instant> {
        if self.is_joining {
            return None;
        }
        Some(last_activity + self.command.idle_timeout()?)
    }

    fn next_commit_at(&self) -> Option<Instant> {
        if self.uncommitted_offsets.is_empty() {
            return None;
        }
        Some(self.last_commit_at + COMMIT_INTERVAL)
    }

    fn idle_timeout_failure(&self) -> Failure {
        let topics = self.command.topic.join(", ");
        let seconds = self.command.connection.timeout().as_secs();
        Failure::msg(format!(
            "timed out before the end of {topics}: no records received for {seconds} s"
        ))
    }

    /// Prints fetched records, or follows a change of the group's assignment.
    async fn handle_event(
        &mut self,
        event: GroupConsumerEvent,
        printer: &mut RecordPrinter,
    ) -> Result<(), Failure> {
        match event {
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
        Ok(())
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

        for (topic_partition, position) in partitions {
            let (topic, partition) = &topic_partition;
            let offsets = self.readable_offsets(topic, *partition).await?;
            // A group whose offset has expired resumes at the start of the log, as in Kafka.
            self.set_range(topic_partition, position.max(offsets.start), offsets.end);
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
        self.check_continuity(records)?;

        printer.start_fetch();
        let Some(interrupted_at) = self.print_records(records, printer, None)? else {
            return Ok(());
        };

        records.for_each(&mut |record| {
            printer.request_schemas(record);
            ControlFlow::Continue(())
        })?;
        self.flush_output()?;
        printer.load_schemas().await?;

        self.print_records(records, printer, Some(interrupted_at))?;
        Ok(())
    }

    /// Fails if a group member has skipped records that existed when it got the partition, unless it follows the topic.
    fn check_continuity(&self, records: &PartitionRecords) -> Result<(), Failure> {
        let Some(cause) = records.discontinuity.filter(|_| !self.command.follow) else {
            return Ok(());
        };
        let topic = records.topic.to_string();
        let partition = records.partition;

        match (cause, self.ranges.get(&(topic.clone(), partition))) {
            (_, None) => Ok(()),
            (Discontinuity::OutOfRange { position }, Some(range)) if position < range.start => {
                Ok(())
            }
            _ => Err(read_failure(client::Error::PositionLost {
                topic,
                partition,
                cause,
            })),
        }
    }

    /// Prints the records within the partition's remaining range, and advances the range. Without `resume_at`, stops
    /// before a record whose schema must be looked up first, and returns its offset.
    fn print_records(
        &mut self,
        records: &PartitionRecords,
        printer: &mut RecordPrinter,
        resume_at: Option<i64>,
    ) -> Result<Option<i64>, Failure> {
        if self.remaining_records == 0 {
            return Ok(None);
        }
        let topic_partition = (records.topic.to_string(), records.partition);
        // Only partitions that still have records to read have a range.
        let Some(range) = self.ranges.get_mut(&topic_partition) else {
            return Ok(None);
        };

        let mut pass = PrintPass {
            topic_partition: (&records.topic, records.partition),
            stop: &self.stop,
            end_offset: &mut range.end,
            resume_at,
            remaining_records: &mut self.remaining_records,
            printer,
            out: &mut self.output_buffer,
            record_count: 0,
            bytes: 0,
        };
        let pass_end = pass.run(records)?;
        self.progress_bar.add(pass.record_count, pass.bytes);

        let interrupted_at = match pass_end {
            PassEnd::NeedsSchema(offset) => Some(offset),
            PassEnd::EndOfFetch | PassEnd::Stopped(_) | PassEnd::OutputFailed(_) => None,
        };
        let next_offset = pass_end.next_offset(records.next_offset())?;

        range.start = next_offset;
        if range.is_empty() {
            self.stop_partition(&topic_partition);
        }
        if self.command.group.is_some() {
            self.uncommitted_offsets
                .insert(topic_partition, next_offset);
        }

        Ok(interrupted_at)
    }

    fn flush_output(&mut self) -> Result<(), Failure> {
        Ok(flush_to_stdout(&mut self.output_buffer)?)
    }
}

impl RecordSource {
    /// Creates a group member if `--group` is given, and otherwise a consumer that has no partitions yet.
    fn new(
        client: &Client,
        command: &ConsumeArgs,
        topics: &[client::TopicMetadata],
    ) -> Result<RecordSource, Failure> {
        // A group must not be stuck at an expired offset, so `check_continuity` finds its gaps instead.
        let offset_reset = if command.follow || command.group.is_some() {
            OffsetResetPolicy::Earliest
        } else {
            OffsetResetPolicy::Fail
        };
        let consumer_options = ConsumerOptions {
            isolation: command.isolation(),
            offset_reset,
            ..ConsumerOptions::default()
        };

        let Some(group) = &command.group else {
            let consumer = Consumer::new(client.clone(), consumer_options);
            return Ok(RecordSource::Standalone(Box::new(consumer)));
        };

        let Some(start) = command.from.to_absolute_start() else {
            let reason =
                "a group cannot start at the last N records: pass a time or an offset to --from";
            return Err(Failure::msg(reason));
        };
        let options = GroupConsumerOptions {
            group: group.clone(),
            topics: topics.iter().map(|topic| topic.name.clone()).collect(),
            // Joining must not convert the group of an application to another protocol.
            protocol: GroupProtocol::ClassicEager,
            start,
            consumer: consumer_options,
            ..GroupConsumerOptions::default()
        };
        let member = GroupConsumer::new(client.clone(), options);
        Ok(RecordSource::Member(Box::new(member)))
    }

    async fn poll(&mut self) -> Result<GroupConsumerEvent, Failure> {
        Ok(match self {
            RecordSource::Standalone(consumer) => {
                GroupConsumerEvent::Records(consumer.poll().await.map_err(read_failure)?)
            }
            RecordSource::Member(member) => member.poll().await?,
        })
    }
}

impl PrintPass<'_> {
    fn run(&mut self, records: &PartitionRecords) -> Result<PassEnd, Failure> {
        let mut pass_end = PassEnd::EndOfFetch;
        records.for_each(&mut |record| self.print(record).map_break(|reason| pass_end = reason))?;
        Ok(pass_end)
    }

    /// Prints one record and writes out a full buffer, unless the pass ends before that record.
    fn print(&mut self, record: &RecordView<'_>) -> ControlFlow<PassEnd> {
        let offset = record.offset.0;
        // The first pass has handled the records before `resume_at`.
        if self.resume_at.is_some_and(|first| offset < first) {
            return ControlFlow::Continue(());
        }

        // A stop time becomes an end offset at the first record that reaches it.
        if self.stop.is_reached_by(record.timestamp.0) {
            *self.end_offset = offset.min(*self.end_offset);
        }
        if offset >= *self.end_offset || *self.remaining_records == 0 {
            return ControlFlow::Break(PassEnd::Stopped(offset));
        }

        if self.resume_at.is_none() {
            let needs_lookup = self.printer.request_schemas(record);
            if needs_lookup {
                return ControlFlow::Break(PassEnd::NeedsSchema(offset));
            }
        }

        self.record_count += 1;
        self.bytes += key_and_value_bytes(record);
        let is_printed = self.printer.print(self.topic_partition, record, self.out);
        // `--count` counts only the records that match the filter.
        if is_printed {
            *self.remaining_records -= 1;
        }

        if self.out.len() < OUTPUT_BUFFER_BYTES {
            return ControlFlow::Continue(());
        }
        match flush_to_stdout(self.out) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => ControlFlow::Break(PassEnd::OutputFailed(error)),
        }
    }
}

impl PassEnd {
    /// Returns the offset at which reading continues, given the offset that follows the fetched records. Fails
    /// if the output has failed, because the records were not delivered and their offsets must never be committed.
    fn next_offset(self, fetch_end: i64) -> io::Result<i64> {
        match self {
            PassEnd::EndOfFetch => Ok(fetch_end),
            PassEnd::Stopped(offset) | PassEnd::NeedsSchema(offset) => Ok(offset),
            PassEnd::OutputFailed(error) => Err(error),
        }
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

/// Converts an error of the consumer, and explains a gap.
fn read_failure(error: client::Error) -> Failure {
    match error.code() {
        Some(ErrorCode::OffsetOutOfRange) => Failure::msg(format!(
            "{error}. Records were deleted before they were read, so the output is incomplete; raise the topic's \
             retention, or start later with --from"
        )),
        _ => error.into(),
    }
}

/// Number of output bytes buffered before writing.
pub(super) const OUTPUT_BUFFER_BYTES: usize = 256 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_output_leaves_no_offset_to_commit() {
        let failed = PassEnd::OutputFailed(io::ErrorKind::BrokenPipe.into());
        let next_offset = failed.next_offset(10).map_err(|error| error.kind());
        assert_eq!(next_offset, Err(io::ErrorKind::BrokenPipe));

        assert_eq!(PassEnd::EndOfFetch.next_offset(10).ok(), Some(10));
        assert_eq!(PassEnd::Stopped(7).next_offset(10).ok(), Some(7));
    }
}
