//! Chooses how a new persistent query is partitioned, and rejects a query that its topics would stop after it starts.

use crate::error::Error;
use crate::query_resources::internal_topics;
use client::{Admin, Client, ConfigResource, Isolation};
use sql_planner::{Partitioning, PersistentQuery};
use std::sync::Arc;
use types::ErrorCode;

/// The maximum length of a topic name in Kafka.
const MAX_TOPIC_NAME_BYTES: usize = 249;

/// Returns the partitioning for a new query, given the current partition counts of its sources.
pub(crate) async fn choose_partitioning(
    client: &Client,
    query: &PersistentQuery,
) -> Result<Partitioning, Error> {
    let topics = query.topics();
    let names: Vec<&str> = topics.iter().map(String::as_str).collect();
    let metadata = client.refresh_topics(&names).await?;
    let is_single = |name: &&str| {
        metadata
            .topics
            .get(*name)
            .is_some_and(|topic| topic.partitions.len() == 1)
    };
    Ok(if names.iter().all(is_single) {
        Partitioning::SinglePartition
    } else {
        Partitioning::Repartitioned
    })
}

/// Returns the partitioned form and the application ID of a query that runs without a SQL server.
///
/// Nothing stores such a query, so its partitioning is a suffix of `application`. If the query has run before, it keeps
/// the partitioning with which it committed its offsets.
///
/// # Errors
///
/// Fails if the cluster rejects a request, or if the name of an internal topic would be too long.
pub(crate) async fn partition_standalone_query(
    client: &Client,
    query: &PersistentQuery,
    application: &str,
) -> Result<(Arc<PersistentQuery>, String), Error> {
    let application_for = |partitioning: Partitioning| match partitioning {
        Partitioning::Assumed => application.to_owned(),
        Partitioning::SinglePartition => format!("{application}_1"),
        Partitioning::Repartitioned => format!("{application}_n"),
    };

    let admin = Admin::new(client.clone());
    let mut partitioning = choose_partitioning(client, query).await?;
    for earlier in [Partitioning::Assumed, Partitioning::SinglePartition] {
        let offsets = admin
            .group_offsets(&application_for(earlier), Isolation::ReadCommitted)
            .await?;
        if !offsets.is_empty() {
            partitioning = earlier;
        }
    }

    let query = query.with_partitioning(partitioning);
    let application = application_for(partitioning);
    check_internal_topic_names(&query, &application)?;
    Ok((Arc::new(query), application))
}

/// Fails if the broker would reject the name of one of the query's internal topics.
pub(crate) fn check_internal_topic_names(
    query: &PersistentQuery,
    application: &str,
) -> Result<(), Error> {
    let internal = internal_topics(query, application)?;

    match internal.iter().map(String::len).max() {
        Some(longest) if longest > MAX_TOPIC_NAME_BYTES => Err(Error::other(format!(
            "the name {} is too long: the query's internal topics would have names of {longest} characters, and the \
             limit is {MAX_TOPIC_NAME_BYTES}; use a shorter name",
            query.into.name
        ))),
        _ => Ok(()),
    }
}

/// Fails if the query writes records without keys to its existing result topic, and that topic is compacted.
pub(crate) async fn check_result_is_writable(
    client: &Client,
    query: &PersistentQuery,
) -> Result<(), Error> {
    if query.into.key_column_count() > 0 {
        return Ok(());
    }

    let topic = &query.into.topic;
    let resource = ConfigResource::Topic(topic.clone());
    let configs = match Admin::new(client.clone()).describe_configs(&resource).await {
        // Writing to a topic does not require the permission to describe its configs.
        Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => return Ok(()),
        configs => configs?,
    };

    let policy = configs
        .into_iter()
        .find(|config| config.name == "cleanup.policy")
        .and_then(|config| config.value);
    if policy.is_some_and(|policy| policy.contains("compact")) {
        return Err(Error::other(format!(
            "topic {topic} is compacted and accepts only records with a key, but {} has no key column; add PARTITION \
             BY, or write to another topic",
            query.into.name
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::check_internal_topic_names;
    use sql_planner::{Catalog, StatementOutcome};

    #[test]
    fn name_that_is_too_long_for_an_internal_topic_is_rejected() {
        let mut catalog = Catalog::new(|| 0);
        let source = "CREATE STREAM s (k STRING) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON')";
        catalog
            .execute(source)
            .expect("the stream should be declared");
        let outcome =
            catalog.execute("CREATE TABLE t AS SELECT k, COUNT(*) AS n FROM s GROUP BY k");
        let Ok(StatementOutcome::StartPersistentQuery(query)) = outcome else {
            panic!("expected a persistent query")
        };
        let room = 249 - "-groups-1-repartition".len();
        assert!(check_internal_topic_names(&query, &"a".repeat(room)).is_ok());
        assert!(check_internal_topic_names(&query, &"a".repeat(room + 1)).is_err());
    }
}
