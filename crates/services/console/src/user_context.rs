//! The state that the console keeps for one logged-in user.

use crate::listing;
use crate::plan_execution::PlanExecution;
use crate::response::HttpError;
use crate::snapshots::{GroupSnapshot, LagsByGroup, RecordRates, TopicSnapshot};
use client::{Admin, Client, Producer};
use parking_lot::Mutex;
use schema_registry::User;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// One user's cluster connection and cached state.
pub(crate) struct UserContext {
    pub(crate) user: Arc<User>,
    pub(crate) client: Client,
    pub(crate) admin: Admin,
    /// The cached lag of each group, computed from offsets. It is cached because computing it takes one request per
    /// group.
    pub(crate) lag_cache: Mutex<Option<(Instant, Arc<LagsByGroup>)>>,
    /// Snapshots of the topics and groups that the user can see.
    pub(crate) topic_snapshot: listing::Cache<TopicSnapshot>,
    pub(crate) record_rates: listing::Cache<RecordRates>,
    pub(crate) group_snapshot: listing::Cache<GroupSnapshot>,
    pub(crate) snapshot_expiry: listing::SnapshotExpiry,
    /// The user's producer, created when the user first produces a record.
    producer: OnceCell<Producer>,
    /// The state of the last balance or drain plan that the user has executed.
    pub(crate) plan_execution: Arc<Mutex<Option<PlanExecution>>>,
}

impl UserContext {
    pub(crate) fn new(
        user: Arc<User>,
        client: Client,
        plan_execution: Arc<Mutex<Option<PlanExecution>>>,
    ) -> UserContext {
        let admin = Admin::new(client.clone());

        UserContext {
            user,
            client,
            admin,
            lag_cache: Mutex::default(),
            topic_snapshot: listing::Cache::default(),
            record_rates: listing::Cache::default(),
            group_snapshot: listing::Cache::default(),
            snapshot_expiry: listing::SnapshotExpiry::default(),
            producer: OnceCell::new(),
            plan_execution,
        }
    }

    pub(crate) async fn producer(&self) -> Result<&Producer, HttpError> {
        let options = client::ProducerOptions {
            linger: Duration::ZERO,
            // A misspelled or just deleted topic must be an error.
            auto_create_topics: false,
            ..client::ProducerOptions::default()
        };
        Ok(self
            .producer
            .get_or_try_init(|| Producer::new(self.client.clone(), options))
            .await?)
    }

    pub(crate) fn has_running_plan(&self) -> bool {
        self.plan_execution
            .lock()
            .as_ref()
            .is_some_and(PlanExecution::is_running)
    }
}
