//! Resets a streams application by deleting its group and its internal topics, as `kafka-streams-application-reset`
//! does.

use super::Admin;
use crate::error::Error;
use std::time::Duration;
use tokio::time::Instant;
use types::ErrorCode;

/// How long to wait for the state of a group that has no members to become `Empty`. A new group can take as long as
/// `group.initial.rebalance.delay.ms` (3 s by default) to reach that state.
const EMPTY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// The name suffix of the internal topic that instances of a Thalweg streams application use to query each other's
/// state stores.
pub const STORE_QUERIES_SUFFIX: &str = "-store-queries";

/// The name suffixes of an application's internal topics, in both Thalweg's streams library and Kafka Streams.
pub const INTERNAL_TOPIC_SUFFIXES: [&str; 5] = [
    "-changelog",
    "-repartition",
    "-subscription-registration-topic",
    "-subscription-response-topic",
    STORE_QUERIES_SUFFIX,
];

impl Admin {
    /// Returns the internal topics of a streams application.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn streams_internal_topics(&self, application: &str) -> Result<Vec<String>, Error> {
        let topics = self.list_topics().await?;
        let names = topics.into_iter().map(|topic| topic.name);

        Ok(names
            .filter(|name| is_internal_topic(name, application))
            .collect())
    }

    /// Deletes the committed offsets and the internal topics of a streams application. The next time the application
    /// starts, it discards its local state and reads its input from the beginning.
    ///
    /// # Errors
    /// Returns NON_EMPTY_GROUP, and deletes nothing, while an instance is running.
    pub async fn reset_streams_application(&self, application: &str) -> Result<(), Error> {
        let started = Instant::now();

        while let Err(error) = self.delete_group(application).await {
            match error.code() {
                Some(ErrorCode::GroupIdNotFound) => break,
                // Retry if the group is reported as non-empty but has no members. During its initial rebalance delay, a
                // new group keeps waiting for more members even after its only member has left.
                Some(ErrorCode::NonEmptyGroup) => {
                    let may_become_empty = started.elapsed() < EMPTY_TIMEOUT
                        && self.is_known_to_have_no_members(application).await;
                    if !may_become_empty {
                        return Err(error);
                    }
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
                _ => return Err(error),
            }
        }

        for topic in self.streams_internal_topics(application).await? {
            self.delete_topic(&topic).await?;
        }
        Ok(())
    }

    async fn is_known_to_have_no_members(&self, group: &str) -> bool {
        let description = self.describe_group(group, false).await;
        description.is_ok_and(|description| description.members.is_empty())
    }
}

fn is_internal_topic(topic: &str, application: &str) -> bool {
    let Some(after_application) = topic.strip_prefix(application) else {
        return false;
    };
    let Some(name) = after_application.strip_prefix('-') else {
        return false;
    };

    INTERNAL_TOPIC_SUFFIXES
        .iter()
        .any(|suffix| name.ends_with(suffix))
}
