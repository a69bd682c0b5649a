//! Decides whether a persistent query may run on a cluster whose topics are, or were, copies from another cluster.
//!
//! A mirror or a restore copies the command topic, and each query's topics and consumer group, under the same names.
//! A query therefore continues by running as before, provided that:
//!
//! - It does not start while a mirror is copying its topics. It would join its group, whose offsets the mirror could
//!   then no longer set.
//! - Its offsets, state and results have all arrived. With only some of them, it would repeat or omit results.
//!
//! A query has *moved* if the command topic's generation has grown since the query was created. See
//! [`client::TopicMetadata::generation`].

use crate::error::{Error, RECREATE_QUERY_FIX};
use crate::query_resources::internal_topics;
use crate::stored_state::{COMMAND_TOPIC, StoredQuery};
use crate::topics::has_committed_records;
use client::protocol::mirror::MIRROR_NAME_CONFIG;
use client::{Admin, Client, ClusterMetadata, Isolation};
use sql_planner::PersistentQuery;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Whether a query may run now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Clearance {
    /// The query may run. It must be restarted if these generations change.
    Run(Generations),
    /// A mirror keeps one of the query's topics read-only, for this reason.
    ReadOnly(String),
    /// One of the query's topics has been deleted, or was not moved with it, for this reason.
    Incomplete(String),
}

/// The generations of the command topic and of a query's result topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Generations {
    pub(crate) catalog: u32,
    result: u32,
}

/// What mirrors and restores have done to the command topic and to the topics of some queries.
pub(crate) struct TopicOrigins {
    metadata: Arc<ClusterMetadata>,
    /// The mirror of each read-only topic.
    mirrors: BTreeMap<String, String>,
}

impl TopicOrigins {
    /// Describes the command topic and the topics of `queries`.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unavailable, or the command topic does not exist.
    pub(crate) async fn describe(
        client: &Client,
        queries: &[&StoredQuery],
    ) -> Result<TopicOrigins, client::Error> {
        let catalog = client.refresh_topic(COMMAND_TOPIC, false).await?;

        let mut names = BTreeSet::from([COMMAND_TOPIC]);
        for query in queries {
            names.insert(&query.topic);
            names.extend(query.topic_ids.keys().map(String::as_str));
        }
        let mut names = Vec::from_iter(names);
        let metadata = client.refresh_topics(&names).await?;

        // Describing configs costs more than metadata, and is needless for a topic that has never been mirrored.
        names.retain(|name| *name == COMMAND_TOPIC || generation_of(&metadata, name) > 0);
        let mirrors = find_mirrors(client, &names).await?;

        // The topics above were chosen for the earlier generation, so they may be the wrong ones now.
        let described = metadata.topics.get(COMMAND_TOPIC);
        if described.is_none_or(|now| now.generation() != catalog.generation()) {
            let reason = format!("topic {COMMAND_TOPIC} is changing; try again");
            return Err(client::Error::Invalid(reason));
        }

        Ok(TopicOrigins { metadata, mirrors })
    }

    pub(crate) fn catalog_generation(&self) -> u32 {
        generation_of(&self.metadata, COMMAND_TOPIC)
    }

    /// Fails if a mirror keeps the command topic read-only.
    pub(crate) fn check_catalog_is_writable(&self) -> Result<(), Error> {
        let Some(mirror) = self.mirrors.get(COMMAND_TOPIC) else {
            return Ok(());
        };

        Err(Error::query(
            "25006",
            format!(
                "streams, tables, views and queries are read-only while mirror {mirror} copies topic {COMMAND_TOPIC}; \
                 run this statement on the source cluster, or after the cutover"
            ),
        ))
    }

    /// Returns whether `query`, which must be one of those that were described, may run.
    pub(crate) fn clearance(&self, query: &StoredQuery) -> Clearance {
        let catalog = self.catalog_generation();
        let topics = gating_topics(query, catalog);

        for topic in [COMMAND_TOPIC].iter().chain(&topics) {
            if let Some(mirror) = self.mirrors.get(*topic) {
                return Clearance::ReadOnly(format!(
                    "the query waits until mirror {mirror} has made topic {topic} writable"
                ));
            }
        }

        if query.has_moved(catalog)
            && let Some(problem) = self.find_missing_topic(query, &topics)
        {
            return Clearance::Incomplete(format!(
                "the query comes from another cluster, but {problem}; {RECREATE_QUERY_FIX}"
            ));
        }

        let result = generation_of(&self.metadata, &query.topic);
        Clearance::Run(Generations { catalog, result })
    }

    /// Returns the error of a query whose source or result topic has been deleted. A broker that lags gives the same
    /// picture of a topic that has just been created.
    pub(crate) fn find_deleted_topic(&self, query: &StoredQuery) -> Option<String> {
        let sources = query.topic_ids.keys().filter(|name| **name != query.topic);

        for name in sources.chain([&query.topic]) {
            let what = match self.metadata.topics.get(name) {
                None => "deleted",
                Some(topic) if query.is_replaced(topic) => "deleted and created again",
                Some(_) => continue,
            };
            let role = if *name == query.topic {
                "result"
            } else {
                "source"
            };

            return Some(format!(
                "{role} topic {name} was {what}; {RECREATE_QUERY_FIX}"
            ));
        }

        None
    }

    /// Returns whether the query's result topic has been deleted and created again.
    pub(crate) fn has_new_result(&self, query: &StoredQuery) -> bool {
        let topic = self.metadata.topics.get(&query.topic);

        topic.is_some_and(|topic| query.is_replaced(topic))
    }

    /// Returns a number that changes whenever a partition of the query's result topic gets a new leader.
    pub(crate) fn result_leaderships(&self, query: &StoredQuery) -> i64 {
        let topic = self.metadata.topics.get(&query.topic);
        let partitions = topic.iter().flat_map(|topic| &topic.partitions);

        partitions
            .map(|partition| i64::from(partition.leader_epoch))
            .sum()
    }

    fn find_missing_topic(&self, query: &StoredQuery, topics: &BTreeSet<&str>) -> Option<String> {
        for name in topics {
            let Some(topic) = self.metadata.topics.get(*name) else {
                return Some(format!("topic {name} does not exist here"));
            };

            if query.is_replaced(topic) {
                return Some(format!("topic {name} is not a copy of its topic there"));
            }
        }
        None
    }
}

/// Returns the topics that must be writable for `query` to run, apart from the command topic.
///
/// A query of this cluster may read a mirrored topic. One that has moved may not, because a cutover releases topics one
/// by one, and sets the query's offsets in a source topic only just before it releases that topic.
fn gating_topics(query: &StoredQuery, catalog_generation: u32) -> BTreeSet<&str> {
    let mut topics = BTreeSet::from([query.topic.as_str()]);

    if query.has_moved(catalog_generation) {
        topics.extend(query.topic_ids.keys().map(String::as_str));
    }
    topics
}

/// Returns the generation of a topic, or 0 if the topic does not exist.
pub(crate) fn generation_of(metadata: &ClusterMetadata, topic: &str) -> u32 {
    metadata
        .topics
        .get(topic)
        .map_or(0, client::TopicMetadata::generation)
}

/// Fails if a mirror keeps one of `topics` read-only.
pub(crate) async fn check_topics_are_writable(
    client: &Client,
    topics: &[&str],
) -> Result<(), Error> {
    match find_mirrors(client, topics).await?.pop_first() {
        None => Ok(()),
        Some((topic, mirror)) => Err(Error::other(format!(
            "topic {topic} is read-only while mirror {mirror} copies it; cut that topic over first"
        ))),
    }
}

/// Returns the mirror of each read-only topic among those of `topics` whose configs the client may describe.
async fn find_mirrors(
    client: &Client,
    topics: &[&str],
) -> Result<BTreeMap<String, String>, client::Error> {
    Admin::new(client.clone())
        .describe_topic_config(topics, MIRROR_NAME_CONFIG)
        .await
}

/// Fails if a query that has moved has its offsets but not its state, or its results but not its offsets.
pub(crate) async fn check_progress_is_complete(
    client: &Client,
    query: &PersistentQuery,
    application: &str,
) -> Result<(), Error> {
    let internal = internal_topics(query, application)?;
    let mut names: Vec<&str> = internal.iter().map(String::as_str).collect();
    check_topics_are_writable(client, &names).await?;

    // A query creates its topics before it commits, so read the offsets before the topics.
    let offsets = Admin::new(client.clone())
        .group_offsets(application, Isolation::ReadCommitted)
        .await?;
    let has_offsets = !offsets.is_empty();

    // The target of an INSERT INTO has other writers, so its records say nothing about this query.
    if query.kind != "INSERTQUERY" {
        names.push(&query.into.topic);
    }
    let metadata = client.refresh_topics(&names).await?;

    for name in names {
        let problem = match metadata.topics.get(name) {
            None if has_offsets => format!("its internal topic {name} does not exist here"),
            Some(topic) if !has_offsets && has_committed_records(client, topic).await? => {
                format!(
                    "group {application} has no offsets here, so it would repeat the records of topic {name}"
                )
            }
            _ => continue,
        };

        return Err(Error::other(format!(
            "the query comes from another cluster, but {problem}; {RECREATE_QUERY_FIX}"
        )));
    }

    Ok(())
}

#[cfg(test)]
mod tests;
