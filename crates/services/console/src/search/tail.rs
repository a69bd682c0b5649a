//! Live tail: streams the matching records of a topic as they are produced, also from partitions that are added.

use super::{SearchAbortReason, SearchCriteria, SearchLine, send_line};
use crate::render::{RecordRenderer, RecordRow};
use crate::response::HttpError;
use crate::{ConsoleService, UserContext};
use client::{Client, Consumer, ConsumerOptions, PartitionRecords, Start};
use http_server::BodySender;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use tokio::time::{Duration, Instant, timeout_at};

/// The interval between checks of the topic. Each check writes its result, which also detects a disconnected client.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Streams new records as they are produced, until the client disconnects.
pub(super) async fn tail(
    service: &ConsoleService,
    ctx: &UserContext,
    topic: &str,
    criteria: &SearchCriteria,
    partitions: &[i32],
    lines: &BodySender,
) -> Result<(), SearchAbortReason> {
    let mut renderer = RecordRenderer::new(
        service.settings.masks.for_topic(topic),
        &service.reader,
        &ctx.user,
    );

    let options = ConsumerOptions {
        isolation: criteria.isolation,
        offset_reset: client::OffsetResetPolicy::Latest,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(ctx.client.clone(), options);
    for partition in partitions {
        consumer.assign(topic, *partition, Start::Latest).await?;
    }
    send_line(lines, SearchLine::Following(partitions.len())).await?;

    let mut check_at = Instant::now() + CHECK_INTERVAL;
    loop {
        if Instant::now() >= check_at {
            // The result also tells the user whether a quiet topic is idle or the brokers are unreachable.
            match assign_added_partitions(&ctx.client, &mut consumer, topic, criteria).await {
                Ok(count) => send_line(lines, SearchLine::Following(count)).await?,
                Err(error) => send_line(lines, SearchLine::ErrorMessage(error.message())).await?,
            }
            check_at = Instant::now() + CHECK_INTERVAL;
        }

        let Ok(polled) = timeout_at(check_at, consumer.poll()).await else {
            continue;
        };

        for records in polled? {
            renderer.authorize_schemas(&records).await?;

            let (rows, lacks_schema) = newest_matching_rows(&records, &renderer, criteria)?;
            if lacks_schema {
                // A record references a schema that is not loaded, so reload the schemas. They are used starting with
                // the next fetch.
                service.refresh_schemas().await;
            }

            for row in &rows {
                send_line(lines, SearchLine::for_record(row, topic, &service.redrives)).await?;
            }
        }
    }
}

/// Assigns the partitions that `consumer` lacks, and returns the number of all partitions that it follows.
async fn assign_added_partitions(
    client: &Client,
    consumer: &mut Consumer,
    topic: &str,
    criteria: &SearchCriteria,
) -> Result<usize, HttpError> {
    let partitions = criteria.partitions(client, topic).await?;

    for partition in &partitions {
        // All records of an added partition were produced after the tail started.
        if consumer.position(topic, *partition).is_none() {
            consumer.assign(topic, *partition, Start::Earliest).await?;
        }
    }
    Ok(partitions.len())
}

/// Returns the last matching records of one fetch, and whether any record references a schema that is not loaded.
fn newest_matching_rows(
    records: &PartitionRecords,
    renderer: &RecordRenderer<'_>,
    criteria: &SearchCriteria,
) -> Result<(VecDeque<RecordRow>, bool), client::Error> {
    let mut rows = VecDeque::new();
    let mut lacks_schema = false;

    records.for_each(&mut |record| {
        if renderer.lacks_schema(record) {
            lacks_schema = true;
        }
        if criteria.matches(renderer, records.partition, record) {
            rows.push_back(renderer.to_list_row(records.partition, record, &criteria.columns));
        }

        // Send only the newest matches from each fetch, because a user cannot read thousands of records per second.
        if rows.len() > criteria.limit {
            rows.pop_front();
        }
        ControlFlow::Continue(())
    })?;

    Ok((rows, lacks_schema))
}
