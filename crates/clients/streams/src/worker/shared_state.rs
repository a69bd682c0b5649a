//! The state that all threads of an application share.

use crate::app_state::StateTracker;
use crate::assignor::{SubscriptionInfo, TaskAssignor};
use crate::error::Error;
use crate::metrics::MetricCounters;
use crate::options::StreamsOptions;
use crate::resolved_topology::ResolvedTopology;
use crate::source_topics::SourceTopicIds;
use crate::state_dir::StateDir;
use crate::stores::StoreManager;
use crate::task_id::TaskId;
use crate::worker::global_tables::GlobalTables;
use crate::worker::query_channel::RemoteQueryChannel;
use client::ConsumerOptions;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use streams_dsl::Topology;
use tokio::sync::watch;
use types::Uuid;

/// State shared by all threads of an application.
pub(crate) struct SharedAppState {
    pub(crate) application: String,
    pub(crate) topology: Arc<Topology>,
    pub(crate) resolved_topology: ResolvedTopology,
    pub(crate) options: StreamsOptions,
    /// The highest replication factor among the source topics.
    pub(crate) source_factor: Option<i16>,
    pub(crate) stores: Arc<StoreManager>,
    pub(crate) global_tables: GlobalTables,
    /// The application's internal topics by name, each with an ID that changes when its records are replaced.
    pub(crate) internal: BTreeMap<Arc<str>, Uuid>,
    pub(crate) source_topic_ids: SourceTopicIds,
    /// The tasks whose state is up to date in this process.
    pub(crate) running_tasks: Mutex<BTreeSet<TaskId>>,
    /// `None` unless [`StreamsOptions::serve_remote_queries`] is set.
    pub(crate) remote_queries: Option<RemoteQueryChannel>,
    pub(crate) counters: Arc<MetricCounters>,
    pub(crate) state_tracker: Arc<StateTracker>,
    pub(crate) paused_rx: watch::Receiver<bool>,
    /// The state directory, which identifies this process across restarts.
    pub(crate) state_dir: Arc<StateDir>,
}

impl SharedAppState {
    /// Returns the options common to all of the application's consumers.
    pub(crate) fn consumer_options(&self) -> ConsumerOptions {
        let budget = self.options.memory_budget();

        ConsumerOptions {
            isolation: self.options.isolation(),
            max_bytes: budget.fetch_bytes(),
            max_decompressed_bytes: budget.decompressed_bytes(),
            ..ConsumerOptions::default()
        }
    }

    pub(super) fn assignor(&self) -> Result<Box<TaskAssignor>, Error> {
        let subscription = SubscriptionInfo {
            process: self.state_dir.process_id(),
            stored: self.stores.task_offset_sums()?,
        };
        Ok(Box::new(TaskAssignor::new(
            &self.resolved_topology,
            self.topology.topics(),
            self.options.standby_replicas,
            subscription,
        )))
    }

    /// Returns a thread's ID in the group, which is also its transactional ID.
    pub(super) fn thread_id(&self, number: usize) -> String {
        format!(
            "{}-{}-{number}",
            self.application,
            self.state_dir.process_id()
        )
    }
}
