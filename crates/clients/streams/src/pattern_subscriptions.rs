//! Pattern subscriptions: finds the matching topics and detects changes.
//!
//! Tasks read a fixed set of topics. When the set changes, the application commits, leaves its group and restarts.

use crate::error::Error;
use crate::options::StreamsOptions;
use crate::worker::remote_queries;
use client::Client;
use std::sync::Arc;
use streams_dsl::Topology;

/// Resolves a topology's source patterns to topics.
pub(crate) struct PatternResolver<'a> {
    pub(crate) application: &'a str,
    pub(crate) topology: &'a Arc<Topology>,
    pub(crate) options: &'a StreamsOptions,
    pub(crate) client: &'a Client,
}

impl PatternResolver<'_> {
    /// Returns the topology with the currently matching topics. Waits until every pattern has a match.
    pub(crate) async fn resolve(&self) -> Result<Arc<Topology>, Error> {
        if self.topology.patterns().next().is_none() {
            return Ok(self.topology.clone());
        }
        loop {
            let found = self.match_topics().await?;
            let Some(unmatched) = found
                .patterns()
                .find(|&pattern| found.expand_pattern(pattern).is_empty())
            else {
                return Ok(found);
            };
            tracing::warn!(
                "{} is waiting for a topic that matches {}",
                self.application,
                found.topics()[unmatched]
            );
            tokio::time::sleep(self.options.metadata_max_age).await;
        }
    }

    /// Waits until the set of topics that match the source patterns differs from the set that the topology `running`
    /// reads. Never returns if the topology has no source pattern.
    pub(crate) async fn wait_for_change(&self, running: &Topology) {
        if self.topology.patterns().next().is_none() {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(self.options.metadata_max_age).await;
            match Box::pin(self.match_topics()).await {
                Ok(found) if found.topics() == running.topics() => {}
                Ok(_) => {
                    return tracing::info!(
                        "application {}: the set of topics matching its source patterns has changed",
                        self.application
                    );
                }
                Err(error) => {
                    tracing::warn!(%error, "{} failed to check for new topics", self.application)
                }
            }
        }
    }

    async fn match_topics(&self) -> Result<Arc<Topology>, Error> {
        let cluster = self.client.refresh_all().await?;
        // A pattern must not match the application's dead-letter topics, because failed records would be reprocessed
        // forever. It must not match the topic used for remote queries either, because that is not input data.
        let [unreadable, failed] = [&self.options.on_decode_error, &self.options.failed]
            .map(|policy| policy.dead_letter_topic(self.application));
        let late = self
            .options
            .on_late_record
            .as_ref()
            .and_then(|policy| policy.dead_letter_topic(self.application));
        let app_topics = [
            unreadable,
            failed,
            late,
            Some(remote_queries::query_topic_name(self.application)),
        ];
        let topics = cluster.topics.values().filter(|topic| {
            !topic.internal
                && !app_topics
                    .iter()
                    .flatten()
                    .any(|app_topics| *app_topics == topic.name)
        });
        Ok(self
            .topology
            .with_matching_topics(topics.map(|topic| &*topic.name)))
    }
}
