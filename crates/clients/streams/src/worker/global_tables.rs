//! Global tables. A process reads all partitions of their topics to the end before its tasks start, and then follows
//! new records. All threads share one copy of each table.

use crate::error::Error;
use crate::resolved_topology::ResolvedTopology;
use crate::stores::{GlobalStore, StoreManager};
use client::{Client, Isolation, TopicMetadata};
use std::collections::BTreeMap;
use std::sync::Arc;
use streams_dsl::{GlobalStores, StateStore, Topology};
use tokio::sync::watch;
use types::Offset;

/// The ListOffsets timestamp for the end of a log.
const LATEST_TIMESTAMP: i64 = -1;

/// The global tables of an application.
pub(crate) struct GlobalTables {
    /// The tables by store name.
    pub(super) tables: BTreeMap<String, GlobalTable>,
    pub(super) is_read: watch::Sender<bool>,
}

pub(super) struct GlobalTable {
    pub(super) topic: Arc<str>,
    pub(super) store: GlobalStore,
    /// The end offset of each partition when the application started.
    pub(super) startup_end_offsets: Vec<Offset>,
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
    pub(super) fn stores_for_partition(
        &self,
        topology: &Topology,
        partition: usize,
    ) -> GlobalStores {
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
