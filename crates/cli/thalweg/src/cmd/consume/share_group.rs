//! Consumes as a member of a share group. Each record is acknowledged once it is printed.

use super::consume_loop::flush_to_stdout;
use super::print::{RecordPrinter, key_and_value_bytes};
use super::wait::{shutdown_signal, wait_if, wait_until_stdout_closed};
use crate::cmd::consume::args::ConsumeArgs;
use crate::cmd::consume::consume_loop::OUTPUT_BUFFER_BYTES;
use crate::names;
use cli_common::output::{self, Failure, ProgressReporter};
use client::{AcknowledgeType, Admin, Client, ShareConsumer, ShareConsumerOptions, ShareRecords};
use std::io::{self, IsTerminal};
use std::ops::ControlFlow;
use std::pin::pin;
use tokio::time::{Duration, Instant, timeout_at};

/// Maximum time a broker waits for records before returning an empty response.
const FETCH_MAX_WAIT: Duration = Duration::from_secs(2);
/// Maximum number of records acquired per poll.
const RECORDS_MAX: i32 = 500;
/// The idle timeout when there is none: one year.
const NO_IDLE_TIMEOUT: Duration = Duration::from_secs(86_400 * 365);

/// Reads until no records are available to acquire, or indefinitely with `--follow`.
pub(super) async fn run(
    client: &Client,
    command: &ConsumeArgs,
    group: &str,
    printer: &mut RecordPrinter,
) -> Result<(), Failure> {
    let topics = names::resolve_topic_args(&Admin::new(client.clone()), &command.topic).await?;
    let topics = topics.into_iter().map(|topic| topic.name).collect();
    let options = ShareConsumerOptions {
        group: group.to_owned(),
        topics,
        max_wait: FETCH_MAX_WAIT,
        ..ShareConsumerOptions::default()
    };
    let mut member = ShareConsumer::new(client.clone(), options);

    let mut progress = ProgressReporter::new("read", !io::stdout().is_terminal());
    let read = poll_and_print(&mut member, command, printer, &mut progress).await;
    progress.finish();

    if read.is_ok() && progress.records == 0 && !command.follow {
        let reason = "no records to read: a new group starts at the end unless its share.auto.offset.reset is \
            earliest; use --follow to wait for new records";
        output::print_empty_notice(command.connection.output, reason);
    }

    let left = member.leave().await;
    read.and(left.map_err(Failure::from))
}

/// Prints and acknowledges records until `--count` is reached, the group has no more, or the command is interrupted.
async fn poll_and_print(
    member: &mut ShareConsumer,
    command: &ConsumeArgs,
    printer: &mut RecordPrinter,
    progress: &mut ProgressReporter,
) -> Result<(), Failure> {
    let follow = command.follow;
    let mut stdout_closed = pin!(wait_if(follow, wait_until_stdout_closed()));
    let mut shutdown = pin!(shutdown_signal());
    let idle_timeout = command.idle_timeout().unwrap_or(NO_IDLE_TIMEOUT);

    let mut remaining = command.count.unwrap_or(u64::MAX);
    let mut out = Vec::with_capacity(2 * OUTPUT_BUFFER_BYTES);
    let mut last_activity = Instant::now();
    while remaining > 0 {
        // Request no more than will be printed, because other members cannot read an acquired record.
        let max_records = i32::try_from(remaining).unwrap_or(RECORDS_MAX);
        member.set_max_records(max_records.min(RECORDS_MAX));

        let polled = tokio::select! {
            polled = timeout_at(last_activity + idle_timeout, member.poll()) => polled,
            () = &mut stdout_closed => return Err(Failure::BrokenPipe),
            ended = &mut shutdown => return ended,
        };
        let Ok(fetched) = polled else {
            return idle_timeout_outcome(command);
        };
        let fetched = fetched?;

        if !fetched.is_empty() {
            last_activity = Instant::now();
        } else if !follow {
            return Ok(());
        }

        load_schemas(&fetched, printer).await?;
        for records in &fetched {
            let (count, bytes) =
                print_and_acknowledge(records, member, printer, &mut remaining, &mut out)?;
            progress.add(count, bytes);
        }
        member.commit().await?;
    }
    Ok(())
}

/// Fails unless `--follow` makes the idle timeout the requested way to stop.
fn idle_timeout_outcome(command: &ConsumeArgs) -> Result<(), Failure> {
    if command.follow {
        return Ok(());
    }

    let seconds = command.connection.timeout().as_secs();
    Err(Failure::msg(format!(
        "no partitions were assigned to this member within {seconds} s"
    )))
}

/// Looks up the schemas of all fetched records together.
async fn load_schemas(
    fetched: &[ShareRecords],
    printer: &mut RecordPrinter,
) -> Result<(), Failure> {
    printer.start_fetch();
    for records in fetched {
        records.for_each(&mut |record, _| {
            printer.request_schemas(record);
            ControlFlow::Continue(())
        })?;
    }
    printer.load_schemas().await
}

/// Prints up to `remaining` records, and acknowledges them once the output is flushed. Returns their count and bytes.
fn print_and_acknowledge(
    records: &ShareRecords,
    member: &mut ShareConsumer,
    printer: &mut RecordPrinter,
    remaining: &mut u64,
    out: &mut Vec<u8>,
) -> Result<(u64, u64), Failure> {
    let mut printed_offsets = Vec::new();
    let mut bytes = 0;
    let mut is_complete = true;
    records.for_each(&mut |record, _| {
        if *remaining == 0 {
            is_complete = false;
            return ControlFlow::Break(());
        }

        *remaining -= 1;
        bytes += key_and_value_bytes(record);
        printer.print((&records.topic, records.partition), record, out);
        printed_offsets.push(record.offset.0);
        ControlFlow::Continue(())
    })?;
    flush_to_stdout(out)?;

    if is_complete {
        member.acknowledge(records, AcknowledgeType::Accepted);
    } else {
        // Accept only the records that were printed. The broker releases the unprinted records when this member leaves
        // the group.
        for &offset in &printed_offsets {
            member.acknowledge_one(records, offset, AcknowledgeType::Accepted);
        }
    }

    Ok((printed_offsets.len() as u64, bytes))
}
