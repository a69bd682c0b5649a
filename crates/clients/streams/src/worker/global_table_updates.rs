//! Keeps the global tables up to date with their topics.

use crate::active_task::copy_headers;
use crate::error::Error;
use crate::source_topics::is_from_new_topic;
use crate::worker::global_tables::GlobalTables;
use crate::worker::shared_state::SharedAppState;
use client::{Client, Consumer, ConsumerOptions, OffsetResetPolicy, PartitionRecords, Start};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::time::Duration;
use streams_dsl::{GlobalStores, InputRecord};
use types::Offset;

/// Backoff after a recoverable error, before polling again.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Keeps the global tables up to date, forever. Announces when they have reached the end offsets seen at startup.
pub(crate) async fn update_global_tables(
    shared: &SharedAppState,
    client: Client,
) -> Result<Infallible, Error> {
    let options = ConsumerOptions {
        offset_reset: OffsetResetPolicy::Earliest,
        ..shared.consumer_options()
    };
    let mut consumer = Consumer::new(client, options);

    let mut behind = assign_partitions(&shared.global_tables, &mut consumer).await?;

    let mut stores_by_partition = BTreeMap::new();
    loop {
        behind.retain(|(topic, partition, end)| {
            consumer
                .position(topic, *partition)
                .is_some_and(|position| position < *end)
        });
        if behind.is_empty() {
            shared.global_tables.is_read.send_replace(true);
        }

        for records in poll_with_retries(&mut consumer).await? {
            if is_from_new_topic(&records) {
                return Err(Error::State(format!(
                    "topic {} was deleted and created again; restart the application to load its global table again",
                    records.topic
                )));
            }

            let partition = records.partition.unsigned_abs() as usize;
            let stores = stores_by_partition.entry(partition).or_insert_with(|| {
                shared
                    .global_tables
                    .stores_for_partition(&shared.topology, partition)
            });
            apply_records(shared, stores, &records)?;
        }
    }
}

/// Makes `consumer` read each partition from where its store ends. Returns the topic, the partition and its end offset
/// at startup.
async fn assign_partitions<'t>(
    global_tables: &'t GlobalTables,
    consumer: &mut Consumer,
) -> Result<Vec<(&'t str, i32, i64)>, Error> {
    let mut assigned = Vec::new();
    for table in global_tables.tables.values() {
        for (partition, end) in (0_i32..).zip(&table.startup_end_offsets) {
            let start = match table.store.resume_offset(partition.unsigned_abs() as usize) {
                Offset(offset) if offset > 0 => Start::Offset(offset),
                _ => Start::Earliest,
            };
            consumer.assign(&table.topic, partition, start).await?;
            assigned.push((&*table.topic, partition, end.0));
        }
    }
    Ok(assigned)
}

/// Waits for records, retrying while a broker is unavailable.
async fn poll_with_retries(consumer: &mut Consumer) -> Result<Vec<PartitionRecords>, Error> {
    loop {
        match consumer.poll().await.map_err(Error::from) {
            Err(error) if error.is_recoverable() => {
                tracing::warn!(%error, "failed to update global tables; retrying");
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
            polled => return polled,
        }
    }
}

fn apply_records(
    shared: &SharedAppState,
    stores: &mut GlobalStores,
    records: &PartitionRecords,
) -> Result<(), Error> {
    let topic = shared.resolved_topology.topic_indexes[&records.topic];

    let mut count = 0;
    records.for_each(&mut |record| {
        let input = InputRecord {
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key,
            value: record.value,
            headers: &copy_headers(record),
        };
        stores.process(topic, input);
        count += 1;
        ControlFlow::Continue(())
    })?;

    shared.counters.restored.add(count);
    shared.stores.check_disk_error()
}
