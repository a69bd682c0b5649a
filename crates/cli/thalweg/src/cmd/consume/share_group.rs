//! Consumes as a member of a share group. Each record is acknowledged once it is printed.

use super::consume_loop::{flush_to_stdout, shutdown_signal, wait_until_stdout_closed};
use super::print::RecordPrinter;
use super::{ConsumeArgs, OUTPUT_BUFFER_BYTES};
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

async fn poll_and_print(
    member: &mut ShareConsumer,
    command: &ConsumeArgs,
    printer: &mut RecordPrinter,
    progress: &mut ProgressReporter,
) -> Result<(), Failure> {
    let follow = command.follow;
    let mut stdout_done = pin!(async move {
        if follow {
            wait_until_stdout_closed().await
        } else {
            std::future::pending().await
        }
    });
    let mut shutdown = pin!(shutdown_signal());
    let mut left = command.count.unwrap_or(u64::MAX);
    let (mut out, mut last_activity) =
        (Vec::with_capacity(2 * OUTPUT_BUFFER_BYTES), Instant::now());
    while left > 0 {
        member.set_max_records(i32::try_from(left).unwrap_or(RECORDS_MAX).min(RECORDS_MAX));
        let silence_max = if follow {
            command.connection.explicit_timeout()
        } else {
            Some(command.connection.timeout())
        };
        let idle_deadline =
            last_activity + silence_max.unwrap_or(Duration::from_secs(86_400 * 365));
        let polled = tokio::select! {
            polled = timeout_at(idle_deadline, member.poll()) => polled,
            () = &mut stdout_done => return Err(Failure::BrokenPipe),
            ended = &mut shutdown => return ended,
        };
        let records = match polled {
            Ok(records) => records?,
            Err(_) if follow => return Ok(()),
            Err(_) => {
                let seconds = command.connection.timeout().as_secs();
                return Err(Failure::msg(format!(
                    "no partitions were assigned to this member within {seconds} s"
                )));
            }
        };
        if records.is_empty() && !follow {
            return Ok(());
        }
        if !records.is_empty() {
            last_activity = Instant::now();
        }
        printer.start_fetch();
        for records in &records {
            records.for_each(&mut |record, _| {
                printer.request_schemas(record);
                ControlFlow::Continue(())
            })?;
        }
        printer.load_schemas().await?;
        for records in &records {
            let (count, bytes) =
                print_and_acknowledge(records, member, printer, &mut left, &mut out)?;
            progress.add(count, bytes);
        }
        member.commit().await?;
    }
    Ok(())
}

/// Prints records, and acknowledges them once the output is flushed.
fn print_and_acknowledge(
    records: &ShareRecords,
    member: &mut ShareConsumer,
    printer: &mut RecordPrinter,
    left: &mut u64,
    out: &mut Vec<u8>,
) -> Result<(u64, u64), Failure> {
    let (mut printed, mut bytes, mut is_complete) = (Vec::new(), 0, true);
    records.for_each(&mut |record, _| {
        if *left == 0 {
            is_complete = false;
            return ControlFlow::Break(());
        }
        *left -= 1;
        bytes += (record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len)) as u64;
        printer.print((&records.topic, records.partition), record, out);
        printed.push(record.offset.0);
        ControlFlow::Continue(())
    })?;
    flush_to_stdout(out)?;
    if is_complete {
        member.acknowledge(records, AcknowledgeType::Accepted);
    } else {
        // Accept only the records that were printed. The broker releases the unprinted records when this member leaves
        // the group.
        printed
            .iter()
            .for_each(|offset| member.acknowledge_one(records, *offset, AcknowledgeType::Accepted));
    }
    Ok((printed.len() as u64, bytes))
}
