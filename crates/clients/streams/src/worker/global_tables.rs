//! Global tables. A process reads all partitions of their topics to the end before its tasks start, and then follows
//! new records. All threads share one copy of each table.

use crate::active_task::copy_headers;
use crate::error::Error;
use crate::resolved_topology::ResolvedTopology;
use crate::source_topics::is_from_new_topic;
use crate::stores::{GlobalStore, StoreManager};
use crate::worker::SharedAppState;
use client::{
    Client, Consumer, ConsumerOptions, Isolation, OffsetResetPolicy, PartitionRecords, Start,
    TopicMetadata,
};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;
use streams_dsl::{GlobalStores, InputRecord, StateStore, Topology};
use tokio::sync::watch;
use types::Offset;

/// The ListOffsets timestamp for the end of a log.
const LATEST_TIMESTAMP: i64 = -1;

/// The global tables of an application.
pub(crate) struct GlobalTables {
    /// The tables by store name.
    tables: BTreeMap<String, GlobalTable>,
    is_read: watch::Sender<bool>,
}

struct GlobalTable {
    topic: Arc<str>,
    store: GlobalStore,
    /// The end offset of each partition when the application started.
    startup_end_offsets: Vec<Offset>,
}

impl GlobalTables {
    /// Opens the stores, keeping their existing rows.
    pub(crate) async fn open(
        client: &Client,
        topology: &Topology,
        layout: &ResolvedTopology,
        stores: &StoreManager,
        isolation: Isolation,
    ) -> Result<GlobalTables, Error> {
        let mut tables = BTreeMap::new();
        for subtopology in layout
            .subtopologies
            .iter()
            .filter(|subtopology| subtopology.is_global)
        {
            let topic = topology.topics()[subtopology.sources[0]].clone();
            let name = &subtopology.stores[0].name;

            let described = client.refresh_topic(&topic, false).await?;
            let startup_end_offsets = end_offsets(client, &described, isolation).await?;

            let store = stores.open_global(name, described.id, &startup_end_offsets)?;
            tables.insert(
                name.clone(),
                GlobalTable {
                    topic,
                    store,
                    startup_end_offsets,
                },
            );
        }

        Ok(GlobalTables {
            is_read: watch::Sender::new(tables.is_empty()),
            tables,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// Waits until the tables have reached the end offsets seen at startup, and returns the stores for a thread's
    /// tasks.
    pub(crate) async fn wait_until_restored(&self, topology: &Topology) -> GlobalStores {
        self.is_read
            .subscribe()
            .wait_for(|is_read| *is_read)
            .await
            .expect("self owns the sender");
        self.stores_for_partition(topology, 0)
    }

    /// Returns the rows of the global table whose store has this name, if there is one.
    pub(crate) fn rows(&self, store: &str) -> Option<&dyn StateStore> {
        Some(self.tables.get(store)?.store.rows())
    }

    /// Returns the global stores, set up to apply records from the given partition of their topics.
    fn stores_for_partition(&self, topology: &Topology, partition: usize) -> GlobalStores {
        GlobalStores::new(topology, |name| {
            self.tables[name].store.for_partition(partition)
        })
    }
}

/// Returns the end offset of each partition of a topic, in partition order.
async fn end_offsets(
    client: &Client,
    topic: &TopicMetadata,
    isolation: Isolation,
) -> Result<Vec<Offset>, Error> {
    let partitions: Vec<(&str, i32)> = topic
        .partitions
        .iter()
        .map(|metadata| (&*topic.name, metadata.partition))
        .collect();
    let ends = client
        .list_offsets(&partitions, LATEST_TIMESTAMP, isolation)
        .await?;

    Ok(partitions
        .iter()
        .map(|partition| Offset(ends[partition]))
        .collect())
}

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
                tokio::time::sleep(crate::worker::RECOVERY_BACKOFF).await;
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
