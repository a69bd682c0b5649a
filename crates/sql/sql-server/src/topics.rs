//! Creates the topics of streams and tables, and registers their schemas.

use crate::error::Error;
use crate::permissions::Permissions;
use crate::registry::SchemaRegistrar;
use authorizer::{Operation, Resource};
use client::{
    Admin, Client, ClusterMetadata, ConfigResource, Consumer, ConsumerOptions, Isolation, NewTopic,
    Start, TopicMetadata,
};
use sql_planner::{PersistentQuery, Source, TopicSettings};
use std::ops::ControlFlow;

/// Prepares topics for statements.
pub(crate) struct TopicPreparer<'a> {
    pub(crate) client: &'a Client,
    pub(crate) registrar: SchemaRegistrar<'a>,
    /// The permissions to check before each topic operation. Set when `client` is not authenticated as the user, so the
    /// brokers cannot enforce the user's ACLs.
    pub(crate) permissions: Option<&'a Permissions>,
}

impl TopicPreparer<'_> {
    /// Prepares the topic for `CREATE STREAM` or `CREATE TABLE`. If the statement does not specify `PARTITIONS`, the
    /// topic must already exist.
    pub(crate) async fn prepare_source_topic(&self, source: &Source) -> Result<(), Error> {
        let (name, is_owned) = (&source.topic, source.topic_settings.partitions.is_some());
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
        self.ensure_topic(&metadata, source, TopicSettings::default())
            .await?;
        // Register schemas only if the statement specifies `PARTITIONS`. Without that option, the statement only
        // describes a topic that other applications write to.
        for schema in source.writer_schemas().filter(|_| is_owned) {
            self.registrar.register_if_absent(schema).await?;
        }
        Ok(())
    }

    /// Prepares the result topic of a query. It inherits the highest partition count and replication factor of the
    /// sources, unless the statement sets them.
    pub(crate) async fn prepare_result_topic(&self, query: &PersistentQuery) -> Result<(), Error> {
        self.permissions
            .map_or(Ok(()), |permissions| permissions.require_to_run(query))?;
        self.authorize_schemas(&query.into)?;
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
        if metadata.topics.contains_key(&query.into.topic) {
            crate::partitioning::check_result_is_writable(self.client, query).await?;
        }
        let is_insert = query.kind == "INSERTQUERY";
        if !is_insert || !metadata.topics.contains_key(&query.into.topic) {
            self.ensure_topic(
                &metadata,
                &query.into,
                max_topic_settings(&metadata, &sources),
            )
            .await?;
        }
        for schema in query.into.writer_schemas() {
            match is_insert {
                true => self.registrar.register_if_absent(schema).await?,
                false => self.registrar.register(schema).await?,
            }
        }
        Ok(())
    }

    /// Fails if the query creates a view whose topic already has records, which dropping the view would delete. The
    /// records are the view's own if `resumed_group`, the consumer group of an earlier run, has committed offsets.
    pub(crate) async fn check_topic_of_new_view(
        &self,
        query: &PersistentQuery,
        resumed_group: Option<&str>,
    ) -> Result<(), Error> {
        let name = &query.into.topic;
        if !query.into.is_view || *name != query.into.name {
            return Ok(());
        }
        self.permissions
            .map_or(Ok(()), |permissions| permissions.require_to_run(query))?;
        let metadata = self.client.refresh_topics(&[name]).await?;
        let Some(topic) = metadata.topics.get(name) else {
            return Ok(());
        };
        if !has_committed_records(self.client, topic).await? {
            return Ok(());
        }
        // A query commits its offsets together with its results, so read the offsets after the records.
        if let Some(group) = resumed_group
            && !Admin::new(self.client.clone())
                .group_offsets(group, Isolation::ReadCommitted)
                .await?
                .is_empty()
        {
            return Ok(());
        }
        Err(Error::other(format!(
            "topic {name} already has records, and dropping the view would delete them; use another name, or delete \
             the topic first"
        )))
    }

    fn authorize_schemas(&self, source: &Source) -> Result<(), Error> {
        let Some(permissions) = self.permissions else {
            return Ok(());
        };
        source
            .writer_schemas()
            .try_for_each(|one| permissions.require_on_subject(Operation::Write, &one.subject))
    }

    /// Creates the topic of `source`. If the topic already exists, checks that it has the settings specified in the
    /// statement.
    async fn ensure_topic(
        &self,
        metadata: &ClusterMetadata,
        source: &Source,
        inherited: TopicSettings,
    ) -> Result<(), Error> {
        let (name, requested) = (&source.topic, source.topic_settings);
        if metadata.topics.contains_key(name) {
            return self.check_existing(metadata, name, requested).await;
        }
        if let Some(permissions) = self.permissions {
            let create = [Resource::topic(name), Resource::CLUSTER]
                .map(|resource| (Operation::Create, resource));
            permissions.require_any(&create)?;
        }
        let is_compacted = source.is_table && source.windowing().is_none();
        let policy = is_compacted.then(|| ("cleanup.policy".to_owned(), "compact".to_owned()));
        let retention = requested
            .retention_ms
            .map(|millis| ("retention.ms".to_owned(), millis.to_string()));
        let topic = NewTopic {
            name: name.clone(),
            partitions: requested.partitions.or(inherited.partitions),
            replication_factor: requested.replicas.or(inherited.replicas),
            configs: policy.into_iter().chain(retention).collect(),
            ..NewTopic::default()
        };
        Admin::new(self.client.clone())
            .create_topic(&topic, false)
            .await?;
        Ok(())
    }

    async fn check_existing(
        &self,
        metadata: &ClusterMetadata,
        name: &str,
        requested: TopicSettings,
    ) -> Result<(), Error> {
        let mut actual = max_topic_settings(metadata, &[name.to_owned()]);
        if requested.retention_ms.is_some() {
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
            actual.retention_ms = retention.and_then(|config| config.value?.parse().ok());
        }
        for (option, requested, actual) in [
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
        ] {
            if let Some((requested, actual)) = requested
                .zip(actual)
                .filter(|(requested, actual)| requested != actual)
            {
                return Err(Error::other(format!(
                    "topic {name} already exists with {option} = {actual}, not {requested}; \
                     remove {option} from the statement or change the topic"
                )));
            }
        }
        Ok(())
    }
}

/// Returns whether a topic has a record apart from those of aborted and open transactions.
async fn has_committed_records(client: &Client, topic: &TopicMetadata) -> Result<bool, Error> {
    let (name, isolation) = (&topic.name, Isolation::ReadCommitted);
    for partition in &topic.partitions {
        let (mut position, end) = client
            .offset_range(name, partition.partition, isolation)
            .await?;
        let mut consumer = Consumer::new(
            client.clone(),
            ConsumerOptions {
                isolation,
                ..ConsumerOptions::default()
            },
        );
        consumer
            .assign(name, partition.partition, Start::Offset(position))
            .await?;
        let mut has_records = false;
        while position < end && !has_records {
            let polled = consumer
                .poll_with_timeout(client.options().api_timeout)
                .await;
            for records in
                polled.map_err(|_| Error::other(format!("timed out reading topic {name}")))??
            {
                records.for_each(&mut |_| {
                    has_records = true;
                    ControlFlow::Break(())
                })?;
                position = records.next_offset();
            }
        }
        if has_records {
            return Ok(true);
        }
    }
    Ok(false)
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
