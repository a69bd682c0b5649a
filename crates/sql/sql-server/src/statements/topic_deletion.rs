//! Deletes the topics of dropped streams, tables and materialized views.
//!
//! A terminated query commits its last results while it stops, on whichever nodes it runs. Its topic is deleted only
//! after that. Otherwise, those results could reach the topic of a new view with the same name, which dbt creates
//! immediately after it drops the old one.

use crate::error::Error;
use crate::routing::Tokens;
use crate::stored_state::{CommandRecord, StoredState};
use crate::user_clients::UserClient;
use crate::view_history::loss_by_dropping;
use client::{Admin, Client};
use std::time::Duration;
use types::ErrorCode;

/// How long to wait for terminated queries. A member whose process has exited stays in its group for longer.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The topics that a statement deletes after its records have been written.
#[derive(Clone, Default)]
pub(super) struct TopicDeletion {
    pub(super) topics: Vec<String>,
    /// The consumer groups of the queries that the statement terminates.
    groups: Vec<String>,
}

impl TopicDeletion {
    pub(super) fn new(
        stored: &StoredState,
        records: &[CommandRecord],
        topics: Vec<String>,
    ) -> TopicDeletion {
        let tombstones = records.iter().filter(|(_, value)| value.is_none());
        let terminated =
            tombstones.filter_map(|(key, _)| stored.queries.get(key.strip_prefix("query/")?));

        TopicDeletion {
            topics,
            groups: terminated.map(|query| query.application.clone()).collect(),
        }
    }

    /// Fails if the topics include that of a view that cannot be computed again, unless the statement has named it
    /// with `DELETE TOPIC`. A named topic comes first.
    pub(super) async fn check_history_is_kept(
        &self,
        client: &UserClient,
        stored: &StoredState,
        statement: &str,
    ) -> Result<(), Error> {
        let named_count = usize::from(Tokens::new(statement).contains("DELETE TOPIC"));

        for topic in self.topics.iter().skip(named_count) {
            let mut queries = stored.queries.values();

            if let Some(view) = queries.find(|query| query.is_view() && query.topic == *topic)
                && let Some(reason) = loss_by_dropping(client, view).await
            {
                let name = &view.into;
                let message = format!(
                    "materialized view {name} may have rows that cannot be computed again, because {reason}; to \
                     discard them, run DROP MATERIALIZED VIEW {name} DELETE TOPIC"
                );
                return Err(Error::query("55000", message));
            }
        }

        Ok(())
    }

    /// Deletes the topics as `user`. Tries all of them, because the statement cannot be repeated.
    pub(super) async fn run(&self, server: &Client, user: &UserClient) -> Result<(), Error> {
        let stopped = tokio::time::timeout(STOP_TIMEOUT, self.wait_for_queries(server)).await;
        if stopped.is_err() {
            let groups = self.groups.join(", ");
            tracing::warn!(%groups, "deleting the topics of dropped queries that may not have stopped");
        }

        let admin = Admin::new((**user).clone());
        let mut failures = Vec::new();
        for topic in &self.topics {
            if let Err(error) = admin.delete_topic(topic).await
                && error.code() != Some(ErrorCode::UnknownTopicOrPartition)
            {
                failures.push(format!("topic {topic} was not deleted: {error}"));
            }
        }

        if failures.is_empty() {
            return Ok(());
        }
        let failures = failures.join("; ");
        Err(Error::other(format!("DROP took effect, but {failures}")))
    }

    async fn wait_for_queries(&self, server: &Client) {
        let admin = Admin::new(server.clone());

        for group in &self.groups {
            loop {
                match admin.describe_group(group, false).await {
                    Ok(described) if described.members.is_empty() => break,
                    Ok(_) => {}
                    Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => break,
                    Err(error) => tracing::debug!(%error, "failed to describe group {group}"),
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}
