//! Creates the topics of streams and tables, and registers their schemas.

use crate::error::Error;
use crate::permissions::Permissions;
use crate::registry::SchemaRegistrar;
use authorizer::{Operation, Resource};
use client::{
    Admin, Client, ClusterMetadata, ConfigEntry, ConfigResource, Consumer, ConsumerOptions,
    Isolation, NewTopic, Start, TopicMetadata,
};
use sql_planner::{PersistentQuery, Source, TopicSettings};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use types::ErrorCode;

/// Kafka's default retention. Results often summarize a source that is kept only briefly.
const MIN_RESULT_RETENTION_MS: u64 = 7 * 24 * 3_600_000;

/// The topic config that enables tiered storage.
const TIERING_CONFIG: &str = "remote.storage.enable";

/// Prepares topics for statements.
pub(crate) struct TopicPreparer<'a> {
    pub(crate) client: &'a Client,
    pub(crate) registrar: SchemaRegistrar<'a>,
    /// The user's permissions, which are checked first, so that a rejected statement changes nothing.
    pub(crate) permissions: Option<&'a Permissions>,
}

impl TopicPreparer<'_> {
    /// Prepares the topic for `CREATE STREAM` or `CREATE TABLE`. If the statement does not specify `PARTITIONS`, the
    /// topic must already exist.
    pub(crate) async fn prepare_source_topic(&self, source: &Source) -> Result<(), Error> {
        let name = &source.topic;
        let is_owned = source.topic_settings.partitions.is_some();
        if let Some(permissions) = self.permissions {
            let topic = Resource::topic(name);
            permissions.require_any(&[(Operation::Read, topic), (Operation::Write, topic)])?;
        }

        let metadata = self.client.refresh_topics(&[name]).await?;
        if !is_owned && !metadata.topics.contains_key(name) {
            return Err(Error::other(format!(
                "topic {name} does not exist; add PARTITIONS = 1 to create it"
            )));
        }

        if is_owned {
            self.authorize_schemas(source)?;
        }
        self.ensure_topic(&metadata, source, None).await?;

        // Register schemas only if the statement specifies `PARTITIONS`. Without that option, the statement only
        // describes a topic that other applications write to.
        if is_owned {
            for schema in source.writer_schemas() {
                self.registrar.register_if_absent(schema).await?;
            }
        }
        Ok(())
    }

    /// Prepares the result topic of a query. It inherits the highest partition count, replication factor and retention
    /// of the sources, unless the statement sets them, and their tiered storage.
    pub(crate) async fn prepare_result_topic(&self, query: &PersistentQuery) -> Result<(), Error> {
        self.authorize_query(query)?;
        self.authorize_schemas(&query.into)?;

        let metadata = self.describe_query_topics(query).await?;

        let result_topic_exists = metadata.topics.contains_key(&query.into.topic);
        if result_topic_exists {
            crate::partitioning::check_result_is_writable(self.client, query).await?;
        }

        // The target of an INSERT INTO belongs to an earlier statement, so its existing topic and schemas are
        // used as they are.
        let is_insert = query.kind == "INSERTQUERY";
        if !is_insert || !result_topic_exists {
            self.ensure_topic(&metadata, &query.into, Some(query))
                .await?;
        }

        for schema in query.into.writer_schemas() {
            if is_insert {
                self.registrar.register_if_absent(schema).await?;
            } else {
                self.registrar.register(schema).await?;
            }
        }
        Ok(())
    }

    /// Gives a result topic that somebody else has created the configs with which its query would have created it.
    pub(crate) async fn configure_result_topic(
        &self,
        query: &PersistentQuery,
    ) -> Result<(), Error> {
        let configs = self.new_topic_configs(&query.into, Some(query)).await?;
        let changes = configs.into_iter().map(|(name, value)| (name, Some(value)));

        let resource = ConfigResource::Topic(query.into.topic.clone());
        let admin = Admin::new(self.client.clone());
        Ok(admin.alter_configs(&resource, &changes.collect()).await?)
    }

    /// Describes the sources and the result topic of a query. Fails if a source does not exist.
    async fn describe_query_topics(
        &self,
        query: &PersistentQuery,
    ) -> Result<Arc<ClusterMetadata>, Error> {
        let sources = query.topics();
        let names: Vec<&str> = sources
            .iter()
            .chain([&query.into.topic])
            .map(String::as_str)
            .collect();
        let metadata = self.client.refresh_topics(&names).await?;

        if let Some(missing) = sources
            .iter()
            .find(|name| !metadata.topics.contains_key(*name))
        {
            return Err(Error::other(format!(
                "source topic {missing} does not exist; create it first"
            )));
        }
        Ok(metadata)
    }

    /// Fails if the query creates a view whose topic already has records, which dropping the view would delete. The
    /// records are the view's own if `resumed_group`, the consumer group of an earlier run, has committed offsets.
    pub(crate) async fn check_topic_of_new_view(
        &self,
        query: &PersistentQuery,
        resumed_group: Option<&str>,
    ) -> Result<(), Error> {
        let name = &query.into.topic;
        if !query.into.owns_topic {
            return Ok(());
        }
        self.authorize_query(query)?;

        let metadata = self.client.refresh_topics(&[name]).await?;
        let Some(topic) = metadata.topics.get(name) else {
            return Ok(());
        };
        if !has_committed_records(self.client, topic).await? {
            return Ok(());
        }

        // A query commits its offsets together with its results, so read the offsets after the records.
        if let Some(group) = resumed_group {
            let admin = Admin::new(self.client.clone());
            let offsets = admin.group_offsets(group, Isolation::ReadCommitted).await?;
            if !offsets.is_empty() {
                return Ok(());
            }
        }

        Err(Error::other(format!(
            "topic {name} already has records, and dropping the view would delete them; use another name. Deleting \
             the topic instead destroys those records"
        )))
    }

    fn authorize_query(&self, query: &PersistentQuery) -> Result<(), Error> {
        match self.permissions {
            Some(permissions) => permissions.require_to_run(query),
            None => Ok(()),
        }
    }

    fn authorize_schemas(&self, source: &Source) -> Result<(), Error> {
        let Some(permissions) = self.permissions else {
            return Ok(());
        };
        source.writer_schemas().try_for_each(|schema| {
            permissions.require_on_subject(Operation::Write, &schema.subject)
        })
    }

    /// Creates the topic of `source`. If the topic already exists, checks that it has the settings specified in the
    /// statement. `writer` is the query whose result topic it is.
    async fn ensure_topic(
        &self,
        metadata: &ClusterMetadata,
        source: &Source,
        writer: Option<&PersistentQuery>,
    ) -> Result<(), Error> {
        let name = &source.topic;
        let requested = source.topic_settings;
        if metadata.topics.contains_key(name) {
            return self.check_existing(metadata, name, requested).await;
        }
        if let Some(permissions) = self.permissions {
            permissions.require_to_create_topic(name)?;
        }

        let configs = self.new_topic_configs(source, writer).await?;
        let inherited = match writer {
            Some(query) => inherited_settings(metadata, query),
            None => TopicSettings::default(),
        };
        let topic = NewTopic {
            name: name.clone(),
            partitions: requested.partitions.or(inherited.partitions),
            replication_factor: requested.replicas,
            configs: configs.into_iter().collect(),
            ..NewTopic::default()
        };

        Admin::new(self.client.clone())
            .create_derived_topic(&topic, inherited.replicas)
            .await?;
        Ok(())
    }

    /// Returns the configs with which the topic of `source` is created. `writer` is the query whose result topic it is.
    async fn new_topic_configs(
        &self,
        source: &Source,
        writer: Option<&PersistentQuery>,
    ) -> Result<Vec<(String, String)>, Error> {
        if source.is_table && source.windowing().is_none() {
            return Ok(vec![("cleanup.policy".to_owned(), "compact".to_owned())]);
        }

        let retention_ms = source.topic_settings.retention_ms;
        let mut configs = match (retention_ms, writer) {
            (Some(millis), _) => vec![("retention.ms".to_owned(), millis.to_string())],
            (None, Some(query)) => self.inherited_retention(query).await?.into_configs(),
            (None, None) => Vec::new(),
        };

        // Backups contain only compacted and tiered topics. A restored query does not write its lost results again.
        if let Some(query) = writer
            && self.has_tiered_source(query).await?
        {
            configs.push(("cleanup.policy".to_owned(), "delete".to_owned()));
            configs.push((TIERING_CONFIG.to_owned(), "true".to_owned()));

            // The brokers' local retention must not exceed that of the topic. -2 makes the two equal.
            if retention_ms.is_some() {
                configs.push(("local.retention.ms".to_owned(), "-2".to_owned()));
            }
        }

        Ok(configs)
    }

    /// Returns whether the query reads a topic with tiered storage, among those whose configs the user may describe.
    async fn has_tiered_source(&self, query: &PersistentQuery) -> Result<bool, Error> {
        let sources = query.topics();
        let names: Vec<&str> = sources.iter().map(String::as_str).collect();

        let values = Admin::new(self.client.clone())
            .describe_topic_config(&names, TIERING_CONFIG)
            .await?;
        Ok(values
            .values()
            .any(|value| value.eq_ignore_ascii_case("true")))
    }

    /// Returns the retention with which a query's results last as long as the records that they came from.
    async fn inherited_retention(&self, query: &PersistentQuery) -> Result<Retention, Error> {
        let admin = Admin::new(self.client.clone());

        let mut longest: Option<Retention> = None;
        for topic in query.triggering_topics() {
            let retention = match admin.describe_configs(&ConfigResource::Topic(topic)).await {
                Ok(configs) => Retention::of_topic(&configs),
                // Reading a topic does not require the permission to describe its configs.
                Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
                    Retention::FOREVER
                }
                Err(error) => return Err(error.into()),
            };
            longest = Some(longest.map_or(retention, |longest| longest.max(retention)));
        }

        let mut retention = longest.unwrap_or(Retention::FOREVER);
        if query.takes_time_from_column() {
            // Retention counts from the timestamps of the results, which can be much older than those of their inputs.
            retention.millis = None;
        }
        Ok(retention)
    }

    /// Checks that an existing topic has each setting that the statement specifies.
    async fn check_existing(
        &self,
        metadata: &ClusterMetadata,
        name: &str,
        requested: TopicSettings,
    ) -> Result<(), Error> {
        let mut actual = max_topic_settings(metadata, &[name.to_owned()]);
        if requested.retention_ms.is_some() {
            actual.retention_ms = self.describe_retention_ms(name).await?;
        }

        let options = [
            (
                "PARTITIONS",
                requested.partitions.map(i64::from),
                actual.partitions.map(i64::from),
            ),
            (
                "REPLICAS",
                requested.replicas.map(i64::from),
                actual.replicas.map(i64::from),
            ),
            ("RETENTION_MS", requested.retention_ms, actual.retention_ms),
        ];
        for (option, requested, actual) in options {
            if let Some(requested) = requested
                && let Some(actual) = actual
                && requested != actual
            {
                return Err(Error::other(format!(
                    "topic {name} already exists with {option} = {actual}, not {requested}; \
                     remove that setting from the statement or change the topic"
                )));
            }
        }
        Ok(())
    }

    async fn describe_retention_ms(&self, name: &str) -> Result<Option<i64>, Error> {
        if let Some(permissions) = self.permissions {
            permissions.require(Operation::DescribeConfigs, Resource::topic(name))?;
        }

        let admin = Admin::new(self.client.clone());
        let configs = admin
            .describe_configs(&ConfigResource::Topic(name.to_owned()))
            .await?;
        let retention = configs
            .into_iter()
            .find(|config| config.name == "retention.ms");
        Ok(retention.and_then(|config| config.value?.parse().ok()))
    }
}

/// The limits from which a topic deletes its oldest records. `None` means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Retention {
    millis: Option<u64>,
    bytes: Option<u64>,
}

impl Retention {
    const FOREVER: Retention = Retention {
        millis: None,
        bytes: None,
    };

    fn of_topic(configs: &[ConfigEntry]) -> Retention {
        let value = |name: &str| {
            configs
                .iter()
                .find(|config| config.name == name)?
                .value
                .as_deref()
        };
        if !value("cleanup.policy").is_some_and(|policy| policy.contains("delete")) {
            return Retention::FOREVER;
        }

        let limit = |name: &str| value(name)?.parse().ok();
        Retention {
            millis: limit("retention.ms"),
            bytes: limit("retention.bytes"),
        }
    }

    fn max(self, other: Retention) -> Retention {
        let higher = |own: Option<u64>, other: Option<u64>| Some(own?.max(other?));
        Retention {
            millis: higher(self.millis, other.millis),
            bytes: higher(self.bytes, other.bytes),
        }
    }

    /// Returns the configs of a result topic whose sources have this retention.
    fn into_configs(self) -> Vec<(String, String)> {
        let millis = self.millis.map_or("-1".to_owned(), |millis| {
            millis.max(MIN_RESULT_RETENTION_MS).to_string()
        });
        let mut configs = vec![("retention.ms".to_owned(), millis)];

        // A size limit is not copied, because results can be larger than their inputs.
        if self.bytes.is_none() {
            configs.push(("retention.bytes".to_owned(), "-1".to_owned()));
        }
        configs
    }
}

/// Returns whether a topic has a record apart from those of aborted and open transactions.
pub(crate) async fn has_committed_records(
    client: &Client,
    topic: &TopicMetadata,
) -> Result<bool, Error> {
    for partition in &topic.partitions {
        let partition = partition.partition;
        let (start, end) = client
            .offset_range(&topic.name, partition, Isolation::ReadCommitted)
            .await?;

        if has_records_in(client, &topic.name, partition, start..end).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether a partition has a committed record at one of `offsets`. Waits for open transactions among them.
pub(crate) async fn has_records_in(
    client: &Client,
    topic: &str,
    partition: i32,
    offsets: Range<i64>,
) -> Result<bool, Error> {
    let options = ConsumerOptions {
        isolation: Isolation::ReadCommitted,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client.clone(), options);
    consumer
        .assign(topic, partition, Start::Offset(offsets.start))
        .await?;

    let mut position = offsets.start;
    let mut has_records = false;
    while position < offsets.end && !has_records {
        let polled = consumer
            .poll_with_timeout(client.options().api_timeout)
            .await;
        let polled =
            polled.map_err(|_| Error::other(format!("timed out reading topic {topic}")))??;

        for records in polled {
            records.for_each(&mut |record| {
                has_records |= offsets.contains(&record.offset.0);
                // Offsets only increase, so the first record decides.
                ControlFlow::Break(())
            })?;
            position = records.next_offset();
        }
    }
    Ok(has_records)
}

/// Returns the partition count and the replication factor of a result topic, unless its statement sets them.
fn inherited_settings(metadata: &ClusterMetadata, query: &PersistentQuery) -> TopicSettings {
    let mut settings = max_topic_settings(metadata, &query.topics());

    // One task writes all rows of a view that has state.
    if query
        .view_dataflow()
        .is_some_and(|view| !view.is_stateless())
    {
        settings.partitions = Some(1);
    }
    settings
}

/// Returns the highest partition count and replication factor among `topics`.
fn max_topic_settings(metadata: &ClusterMetadata, topics: &[String]) -> TopicSettings {
    let partitions = topics
        .iter()
        .filter_map(|name| metadata.topics.get(name))
        .map(|topic| topic.partitions.len());
    TopicSettings {
        partitions: partitions.max().and_then(|count| i32::try_from(count).ok()),
        replicas: metadata.replication_factor(topics.iter().map(String::as_str)),
        retention_ms: None,
    }
}
