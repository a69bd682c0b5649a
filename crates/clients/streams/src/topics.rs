//! Makes the topics that an application keeps for itself, and checks those that are there.

use crate::error::Error;
use crate::layout::InternalTopic;
use crate::options::Options;
use client::{Admin, Client, ClusterMetadata, NewTopic};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ErrorCode, Uuid};

/// Makes those that are missing in `known`. The answer has the id of each topic, by which a topic that was deleted and
/// made again is told from the one before.
///
/// # Errors
/// When the cluster refuses, or a topic has another number of partitions than the topology needs.
pub(crate) async fn ensure(
    admin: &Admin,
    known: &ClusterMetadata,
    topics: &[InternalTopic],
    options: &Options,
) -> Result<BTreeMap<Arc<str>, Uuid>, Error> {
    let mut ids = BTreeMap::new();
    for topic in topics {
        let found = known.topics.get(&*topic.name);
        let (id, partitions) = match found {
            Some(found) => (found.id, found.partitions.len()),
            None => create(admin, topic, options).await?,
        };
        if i32::try_from(partitions) != Ok(topic.partitions) {
            return Err(Error::Invalid(format!(
                "topic {} has {partitions} partitions, but the application needs {}: its input topics changed; reset \
                 the application or use a different application id",
                topic.name, topic.partitions
            )));
        }
        ids.insert(topic.name.clone(), id);
    }
    Ok(ids)
}

async fn create(admin: &Admin, topic: &InternalTopic, options: &Options) -> Result<(Uuid, usize), Error> {
    let new = NewTopic {
        name: topic.name.to_string(),
        partitions: Some(topic.partitions),
        replication_factor: options.replication_factor,
        assignments: BTreeMap::new(),
        configs: topic.configs_with(&options.topic_configs),
    };
    create_once(admin, &new).await
}

/// Makes a topic with one partition unless it is there.
pub(crate) async fn ensure_single(
    client: &Client,
    name: &str,
    configs: &[(&str, &str)],
    options: &Options,
) -> Result<(), Error> {
    let new = NewTopic {
        name: name.to_owned(),
        partitions: Some(1),
        replication_factor: options.replication_factor,
        assignments: BTreeMap::new(),
        configs: configs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
    };
    create_once(&Admin::new(client.clone()), &new).await.map(drop)
}

async fn create_once(admin: &Admin, new: &NewTopic) -> Result<(Uuid, usize), Error> {
    match admin.create_topic(new, false).await {
        Ok(_) => {}
        // Another instance was faster.
        Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => {}
        Err(error) => return Err(error.into()),
    }
    // `true` has a topic waited for that the broker has not heard of yet. It exists, so none is created by this.
    let made = admin.client().refresh_topic(&new.name, true).await?;
    Ok((made.id, made.partitions.len()))
}
