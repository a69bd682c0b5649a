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
            let topology = self.match_topics().await?;
            let unmatched = topology
                .patterns()
                .find(|&pattern| topology.expand_pattern(pattern).is_empty());
            let Some(unmatched) = unmatched else {
                return Ok(topology);
            };

            tracing::warn!(
                "{} is waiting for a topic that matches {}",
                self.application,
                topology.topics()[unmatched]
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
                Ok(latest) if latest.topics() == running.topics() => {}
                Ok(_) => {
                    tracing::info!(
                        "application {}: the set of topics matching its source patterns has changed",
                        self.application
                    );
                    return;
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
        let mut excluded = vec![remote_queries::query_topic_name(self.application)];
        excluded.extend(
            self.options
                .on_decode_error
                .dead_letter_topic(self.application),
        );
        excluded.extend(self.options.failed.dead_letter_topic(self.application));
        if let Some(policy) = &self.options.on_late_record {
            excluded.extend(policy.dead_letter_topic(self.application));
        }

        let candidates = cluster
            .topics
            .values()
            .filter(|topic| !topic.internal && !excluded.contains(&topic.name))
            .map(|topic| &*topic.name);
        Ok(self.topology.with_matching_topics(candidates))
    }
}
