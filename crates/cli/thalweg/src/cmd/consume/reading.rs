//! The consume loop: selects partitions and their start and end offsets, then reads them standalone or as a group
//! member.

use super::print::Printer;
use super::{Consume, OUT_BYTES};
use crate::cmd::topic::chosen;
use crate::names;
use crate::position::Position;
use cli_common::output::{self, Failure, Progress};
use client::{
    Admin, Client, Consumer, ConsumerOptions, GroupConsumer, GroupConsumerEvent, GroupOptions, Isolation, OutOfRange,
    PartitionRecords, Place, Start,
};
use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::pin::pin;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Duration, Instant};
use types::ErrorCode;

/// Offset commit interval, like `auto.commit.interval.ms`.
const COMMIT_EVERY: Duration = Duration::from_secs(5);

/// The consumer: standalone or a group member.
enum Source {
    Alone(Box<Consumer>),
    Member(Box<GroupConsumer>),
}

/// The partitions being consumed, and the progress in each.
pub(super) struct ConsumeProgress<'a> {
    client: &'a Client,
    command: &'a Consume,
    source: Source,
    isolation: Isolation,
    /// End offset of each partition still being read. `i64::MAX` with `--follow`.
    ends: BTreeMap<Place, i64>,
    /// Whether the group member is waiting for its assignment.
    is_joining: bool,
    /// Offsets still to commit for a group: the offset after the last printed record of each partition.
    printed: BTreeMap<Place, i64>,
    committed_at: Instant,
    left: u64,
    progress: Progress,
    out: Vec<u8>,
}

impl<'a> ConsumeProgress<'a> {
    /// Resolves the topics and the start positions.
    pub(super) async fn begin(client: &'a Client, command: &'a Consume) -> Result<ConsumeProgress<'a>, Failure> {
        let topics = names::topics(&Admin::new(client.clone()), &command.topic).await?;
        let isolation = command.isolation();
        let out_of_range = when_deleted(command.from, command.follow || command.group.is_some());
        let options = ConsumerOptions { isolation, out_of_range, ..ConsumerOptions::default() };
        let source = match &command.group {
            None => Source::Alone(Box::new(Consumer::new(client.clone(), options))),
            Some(group) => {
                let Some(start) = command.from.everywhere() else {
                    let why = "the last N records are no place for a group to begin: give --from a time or an offset";
                    return Err(Failure::said(why));
                };
                let topics = topics.iter().map(|topic| topic.name.clone()).collect();
                let (group, consumer) = (group.clone(), options);
                let options = GroupOptions { group, topics, start, consumer, ..GroupOptions::default() };
                Source::Member(Box::new(GroupConsumer::new(client.clone(), options)))
            }
        };
        let mut reading = ConsumeProgress {
            client,
            command,
            isolation,
            is_joining: command.group.is_some(),
            source,
            ends: BTreeMap::new(),
            printed: BTreeMap::new(),
            committed_at: Instant::now(),
            left: command.count.unwrap_or(u64::MAX),
            progress: Progress::new("read", !io::stdout().is_terminal()),
            out: Vec::with_capacity(2 * OUT_BYTES),
        };
        if command.group.is_none() {
            reading.assign(&topics).await?;
        }
        Ok(reading)
    }

    /// Assigns partitions to the standalone consumer.
    async fn assign(&mut self, topics: &[client::TopicMetadata]) -> Result<(), Failure> {
        let (mut all, mut beyond) = (0, 0);
        for topic in topics {
            for partition in chosen(topic, &self.command.partition)? {
                let name = &topic.name;
                let (start, end) = self.client.offset_range(name, partition, self.isolation).await?;
                let (from, beside) = self.command.from.in_range(start, end);
                if let Some(what) = beside {
                    eprintln!("thalweg: {name}-{partition} {what}");
                }
                all += 1;
                beyond += usize::from(matches!(self.command.from, Position::At(Start::Offset(offset)) if offset > end));
                let Source::Alone(consumer) = &mut self.source else { continue };
                let position = consumer.assign(name, partition, from).await?;
                self.read_to((name.clone(), partition), position, end);
            }
        }
        if beyond > 0 && beyond == all {
            return Err(Failure::said(format!(
                "there is no such offset in {}: begin at an offset up to the end, or --from latest with --follow",
                self.command.topic.join(", ")
            )));
        }
        Ok(())
    }

    /// Sets a partition to be read from `position` up to `end`, or indefinitely with `--follow`.
    fn read_to(&mut self, place: Place, position: i64, end: i64) {
        if self.command.follow {
            self.ends.insert(place, i64::MAX);
        } else if position < end {
            self.ends.insert(place, end);
        } else {
            self.stop(&place);
        }
    }

    fn stop(&mut self, place: &Place) {
        self.ends.remove(place);
        match &mut self.source {
            Source::Alone(consumer) => consumer.unassign(&place.0, place.1),
            Source::Member(member) => member.pause(&place.0, place.1),
        }
    }

    fn is_done(&self) -> bool {
        let waits = self.is_joining || (self.command.follow && self.command.group.is_some());
        self.left == 0 || (self.ends.is_empty() && !waits)
    }

    /// Prints records until a stop condition is reached.
    pub(super) async fn run(mut self, printer: &Printer) -> Result<(), Failure> {
        let read = self.read(printer).await;
        // Records that could not be printed are not committed, so another member reads them again.
        let read = match read {
            Ok(()) => self.commit().await,
            failed => failed,
        };
        self.progress.end();
        if read.is_ok() && self.progress.records == 0 && !self.command.follow {
            output::none(self.command.connection.output, "there is nothing to read: --follow waits for what comes");
        }
        if let Source::Member(member) = self.source
            && let Err(error) = member.leave().await
        {
            tracing::warn!(%error, "failed to leave the group; it will wait for this member's session to expire");
        }
        read
    }

    async fn read(&mut self, printer: &Printer) -> Result<(), Failure> {
        let (follow, is_member) = (self.command.follow, self.command.group.is_some());
        let mut gone = pin!(async move { if follow { reader_is_gone().await } else { std::future::pending().await } });
        let mut told_to_end =
            pin!(async move { if is_member { signals().await } else { std::future::pending().await } });
        // With --follow, wait forever unless --timeout is given.
        let timeout = &self.command.connection;
        let silence_max = if follow { timeout.given_timeout() } else { Some(timeout.timeout()) };
        let mut last_news = Instant::now();
        while !self.is_done() {
            let silent_at = silence_max.filter(|_| !self.is_joining).map(|max| last_news + max);
            let commit_at = (!self.printed.is_empty()).then(|| self.committed_at + COMMIT_EVERY);
            let polled = tokio::select! {
                polled = self.source.poll() => polled?,
                () = &mut gone => return Err(Failure::ReaderGone),
                ended = &mut told_to_end => return ended,
                () = until(commit_at) => {
                    self.commit().await?;
                    continue;
                }
                () = until(silent_at) => {
                    if follow {
                        break;
                    }
                    self.write()?;
                    let (topics, seconds) = (self.command.topic.join(", "), self.command.connection.timeout().as_secs());
                    return Err(Failure::said(format!("{topics} was not read to its end: nothing came for {seconds} s")));
                }
            };
            let (before, was_joining) = (self.progress.records, self.is_joining);
            match polled {
                GroupConsumerEvent::Records(polled) => {
                    polled.iter().try_for_each(|records| self.take(records, printer))?
                }
                GroupConsumerEvent::Assigned(places) => self.assigned(places).await?,
                GroupConsumerEvent::Revoked => {
                    self.commit().await?;
                    self.ends.clear();
                    self.is_joining = true;
                }
            }
            // With --follow, a poll can return without records (such as for a new end offset), which is not activity.
            if !follow || was_joining || self.progress.records > before {
                last_news = Instant::now();
            }
            // With --follow, print each record as it arrives.
            if follow {
                self.write()?;
            }
        }
        self.write()
    }

    /// Handles a new partition assignment from the group.
    async fn assigned(&mut self, places: BTreeMap<Place, i64>) -> Result<(), Failure> {
        self.is_joining = false;
        if places.is_empty() {
            eprintln!("thalweg: all partitions are assigned to other members of the group");
        }
        for (place, position) in places {
            let end = self.client.offset_range(&place.0, place.1, self.isolation).await?.1;
            self.read_to(place, position, end);
        }
        Ok(())
    }

    /// Commits the offsets of printed records. If the partitions have been reassigned, the new owner reads those
    /// records again.
    async fn commit(&mut self) -> Result<(), Failure> {
        self.write()?;
        self.committed_at = Instant::now();
        let printed = std::mem::take(&mut self.printed);
        let Source::Member(member) = &self.source else { return Ok(()) };
        if printed.is_empty() {
            return Ok(());
        }
        match member.commit(&printed).await {
            Err(error) if has_lost_its_partitions(&error) => {
                eprintln!("thalweg: the group has rebalanced; other members will read some records again");
                Ok(())
            }
            committed => Ok(committed?),
        }
    }

    fn take(&mut self, records: &PartitionRecords, printer: &Printer) -> Result<(), Failure> {
        let place = (records.topic.to_string(), records.partition);
        let Some(end) = self.ends.get(&place).copied().filter(|_| self.left > 0) else { return Ok(()) };
        let (mut count, mut bytes, mut next) = (0, 0, records.next_offset());
        let mut failed = None;
        let (out, left) = (&mut self.out, &mut self.left);
        records.for_each(&mut |record| {
            if record.offset.0 >= end || *left == 0 {
                next = record.offset.0;
                return ControlFlow::Break(());
            }
            *left -= 1;
            count += 1;
            bytes += (record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len)) as u64;
            printer.print(&place.0, place.1, record, out);
            if out.len() >= OUT_BYTES
                && let Err(error) = flush(out)
            {
                failed = Some(error);
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        self.progress.add(count, bytes);
        if next >= end {
            self.stop(&place);
        }
        if self.command.group.is_some() {
            self.printed.insert(place, next);
        }
        failed.map_or(Ok(()), |error| Err(error.into()))
    }

    fn write(&mut self) -> Result<(), Failure> {
        Ok(flush(&mut self.out)?)
    }
}

impl Source {
    async fn poll(&mut self) -> Result<GroupConsumerEvent, Failure> {
        Ok(match self {
            Source::Alone(consumer) => GroupConsumerEvent::Records(consumer.poll().await?),
            Source::Member(member) => member.poll().await?,
        })
    }
}

fn has_lost_its_partitions(error: &client::Error) -> bool {
    let codes = [ErrorCode::IllegalGeneration, ErrorCode::UnknownMemberId, ErrorCode::RebalanceInProgress];
    error.code().is_some_and(|code| codes.contains(&code))
}

/// Waits until `moment`, or forever if it is `None`.
async fn until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

/// Waits for SIGINT or SIGTERM, so that a group member can commit and leave before exiting.
pub(super) async fn signals() -> Result<(), Failure> {
    let cannot = |error: io::Error| Failure::said(format!("failed to install signal handlers: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(cannot)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(cannot)?;
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

/// Waits until the reader of stdout has closed it. Otherwise `--follow` would notice only on the next record, which may
/// never arrive.
pub(super) async fn reader_is_gone() {
    // The duplicate is only polled, never written to. Its flags are left unchanged, so writes to stdout still block.
    let watched = io::stdout().as_fd().try_clone_to_owned().and_then(Sender::from_owned_fd_unchecked);
    let Ok(watched) = watched else {
        // A regular file cannot be polled, and has no reader that could close it.
        return std::future::pending().await;
    };
    if let Err(error) = watched.ready(Interest::ERROR).await {
        tracing::debug!(%error, "failed to watch standard output");
        std::future::pending().await
    }
}

pub(super) fn flush(out: &mut Vec<u8>) -> io::Result<()> {
    // `Stdout` scans all output for newlines; the underlying file does not.
    let mut stdout = io::stdout().lock();
    stdout.write_all(out)?;
    stdout.flush()?;
    out.clear();
    Ok(())
}

/// Returns the offset reset policy. Retention may delete the next record before it is read. Reading then continues at
/// the earliest offset, unless the user asked for that exact offset.
fn when_deleted(from: Position, goes_on: bool) -> OutOfRange {
    match from {
        Position::At(Start::Offset(_)) if !goes_on => OutOfRange::Fail,
        _ => OutOfRange::Earliest,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_fails_only_for_explicit_offset_without_follow() {
        let offset = Position::At(Start::Offset(7));
        assert_eq!(when_deleted(Position::At(Start::Earliest), false), OutOfRange::Earliest);
        assert_eq!(when_deleted(offset, true), OutOfRange::Earliest);
        assert_eq!(when_deleted(offset, false), OutOfRange::Fail);
    }
}
