//! Tiered storage and backups in a run with a mirror. Both clusters use one object store, each with its own key prefix.
//!
//! A backup is checked by restoring one of its topics into the other cluster, and comparing the two.

use super::Cluster;
use super::operator::{MIRROR_NAME, await_recovery_point};
use super::workload::{INPUT, ORDERS, OUTPUT, UNCLEAN, allow};
use crate::application::retry_until_ok;
use crate::machine::key_prefix;
use crate::swarm::Factor;
use crate::topics::{TXN_OUTPUT_TOPIC, is_compacted, tiered_configs};
use crate::world::Simulation;
use backup_runtime::{
    BackupError, BackupSource, ExpiredRecords, RestoreOptions, RestorePlan, TopicSelection,
};
use client::{Admin, ConfigResource, Error, Isolation, MirrorChange, read_to_end};
use config::TieredStorageConfig;
use metadata::MetadataImage;
use remote_storage::{FaultyMemStore, RemoteSegmentStore};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::rc::Rc;
use std::sync::Arc;
use tokio::time::{Duration, sleep};
use types::ErrorCode;

const TOPIC_RESOURCE_TYPE: i8 = 2;
const TIERED_TOPICS: [&str; 4] = [INPUT, OUTPUT, ORDERS, UNCLEAN];
/// The start of the name of a restored topic. Neither a mirror nor the other checks look at such a topic.
const RESTORED_PREFIX: &str = "__thalweg-restored-";
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// What a `read_committed` consumer finds in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PartitionContents {
    offsets: Range<i64>,
    /// The values by offset. A compacted partition has only the last one of each key.
    values: BTreeMap<i64, Vec<u8>>,
}

/// The restore of one topic from the latest backup of `source`.
#[derive(Clone)]
struct TopicRestore {
    source: Cluster,
    topic: &'static str,
    restored_name: String,
    tiering: TieredStorageConfig,
    store: FaultyMemStore,
}

impl Simulation {
    /// Starts an operator who enables tiered storage for the topics of `cluster`.
    pub(super) fn start_tiering(&mut self, cluster: Cluster) {
        if self.options.tiered_storage {
            self.spawn(cluster, async |admin| tier_topics(&admin).await);
        }
    }

    /// Starts an operator who enables tiered storage for the mirrored topics that were created without it.
    /// The operator waits for a recovery point, without which tiered topics cannot fail over with whole transactions.
    pub(super) fn start_tiering_of_mirror(&mut self, destination: Cluster) {
        if !self.options.tiered_storage {
            return;
        }

        let progress = Rc::clone(&self.mirror.progress);
        self.spawn(destination, async move |admin| {
            while progress.borrow().recovery_point_time < 0 {
                sleep(POLL_INTERVAL).await;
            }
            tier_topics(&admin).await
        });
    }

    /// Returns whether the standby has lost its recovery point and has a tiered topic. It then rejects `discard-all`.
    pub(super) fn is_atomic_failover_impossible(&self) -> bool {
        let progress = self.mirror.progress.borrow();
        let mut reasons = progress.waiting_for.iter();
        if !reasons.any(|reason| reason.contains("no recovery point")) {
            return false;
        }

        let machines = &self.machines[Cluster::Standby.machines()];
        let mut nodes = machines.iter().flat_map(|machine| &machine.node);
        nodes.any(|node| has_tiered_topic(&node.metadata()))
    }

    /// Checks the backups of `destination` while its mirror still runs. The applications must have stopped.
    pub(super) async fn check_backup_of_mirror(
        &mut self,
        destination: Cluster,
    ) -> Result<(), String> {
        if !self.options.has_factor(Factor::Backups) || self.mirror.rng.below(2) == 0 {
            return Ok(());
        }

        // A paused mirror leaves transactions open, and their segments are not uploaded.
        let resume = async |admin: &Admin| {
            let resumed = admin.alter_mirror(MIRROR_NAME, &MirrorChange::Resume).await;
            allow(resumed, ErrorCode::InvalidRequest)
        };
        self.call(destination, "resuming the mirror", resume)
            .await?;

        // A mirror uploads nothing beyond its recovery point, which a partition that needs the operator holds back.
        let counts = &self.model.event_counts;
        let is_failback = counts.promotions + counts.failovers > 0;
        let catch_up = async move |admin: &Admin| {
            let result = await_recovery_point(admin, is_failback).await;
            result.map_err(Error::Invalid)
        };
        self.call(destination, "the wait for a recovery point", catch_up)
            .await?;

        self.check_backup(destination).await
    }

    /// Checks that a new backup of `cluster` has exactly the records of one topic. The applications must have stopped.
    pub(super) async fn check_backup(&mut self, cluster: Cluster) -> Result<(), String> {
        if !self.options.has_factor(Factor::Backups) {
            return Ok(());
        }

        self.quiesce().await?;
        let enable = async |admin: &Admin| enable_tiering(admin, &BTreeSet::new()).await;
        let mut topics = self
            .call(cluster, "enabling tiered storage", enable)
            .await?;
        topics.push(TXN_OUTPUT_TOPIC);
        let topic = topics[self.mirror.rng.below(topics.len() as u64) as usize];

        // The comparison counts only if the topic has not changed meanwhile, as it does while a mirror catches up.
        let read = async move |admin: &Admin| read_topic(admin, topic, topic).await;
        let mut before = self.call(cluster, "reading a topic", read).await?;
        loop {
            self.call(cluster, "the backup", take_complete_backup)
                .await?;
            let restored = self.restore_in_other_cluster(cluster, topic).await?;

            let after = self.call(cluster, "reading a topic", read).await?;
            if after != before {
                before = after;
                continue;
            }

            if restored != before {
                return Err(format!(
                    "{topic} of {cluster:?} has {before:?}, but its backup restores {restored:?}"
                ));
            }
            self.observed.insert(Factor::Backups);
            return Ok(());
        }
    }

    /// Restores a topic of `source` under another name, reads it, and deletes it again.
    async fn restore_in_other_cluster(
        &mut self,
        source: Cluster,
        topic: &'static str,
    ) -> Result<Vec<PartitionContents>, String> {
        let target = source.other();
        let config = self.machines[target.machines().start].config();
        let name = format!("{RESTORED_PREFIX}{}", self.mirror.next_machine);
        let restore = TopicRestore {
            source,
            topic,
            restored_name: name.clone(),
            tiering: config.tiered_storage.expect("backups need tiered storage"),
            store: self.store.clone().expect("backups need an object store"),
        };

        // Scheduled backups would delete the one that is being restored, which takes longer than three of them.
        let pause = async |admin: &Admin| set_backup_interval(admin, Some("0")).await;
        self.call(source, "pausing backups", pause).await?;
        let run = async move |admin: &Admin| restore.run(admin).await;
        self.call(target, "the restore", run).await?;

        let restored_name = name.clone();
        let read = async move |admin: &Admin| read_topic(admin, &restored_name, topic).await;
        let contents = self.call(target, "reading a restored topic", read).await?;

        let delete = async move |admin: &Admin| {
            allow(
                admin.delete_topic(&name).await,
                ErrorCode::UnknownTopicOrPartition,
            )
        };
        self.call(target, "deleting a restored topic", delete)
            .await?;
        let resume = async |admin: &Admin| set_backup_interval(admin, None).await;
        self.call(source, "resuming backups", resume).await?;
        Ok(contents)
    }
}

impl TopicRestore {
    async fn run(&self, admin: &Admin) -> Result<(), Error> {
        let options = RestoreOptions {
            tiering: self.tiering.clone(),
            source: BackupSource::Prefix(key_prefix(self.source as usize)),
            selection: Some(TopicSelection {
                topics: vec![self.topic.to_owned()],
                new_name: Some(self.restored_name.clone()),
                ..TopicSelection::default()
            }),
            expired_records: ExpiredRecords::Keep,
            backup_id: None,
            allows_unencrypted: false,
            time_ms: crate::clock::START_TIME_MS,
        };
        let open = |settings| {
            RemoteSegmentStore::with_object_store(Arc::new(self.store.clone()), settings)
        };
        let failed = |error: BackupError| Error::Invalid(error.to_string());

        let plan = RestorePlan::with_store(admin.clone(), options, &open, &|_| {}).await;
        plan.map_err(failed)?.execute(&|_| {}).await.map_err(failed)
    }
}

fn has_tiered_topic(image: &MetadataImage) -> bool {
    let topics = TIERED_TOPICS.into_iter();
    let mut configs = topics.flat_map(|topic| image.configs(TOPIC_RESOURCE_TYPE, topic));
    configs.any(|(name, _)| name == "remote.storage.enable")
}

/// Enables tiered storage for each topic as soon as it exists.
async fn tier_topics(admin: &Admin) -> Result<(), String> {
    let mut tiered = BTreeSet::new();

    while tiered.len() < TIERED_TOPICS.len() {
        sleep(POLL_INTERVAL).await;
        let names = retry_until_ok(async || enable_tiering(admin, &tiered).await).await;
        tiered.extend(names);
    }
    Ok(())
}

/// Enables tiered storage for the topics that exist and are not in `done`, and returns their names.
async fn enable_tiering(admin: &Admin, done: &BTreeSet<&str>) -> Result<Vec<&'static str>, Error> {
    let existing = admin.client().refresh_all().await?;
    let mut enabled = Vec::new();

    for topic in TIERED_TOPICS {
        if done.contains(topic) || !existing.topics.contains_key(topic) {
            continue;
        }

        let mut configs = tiered_configs();
        // The history of the first is read from its local log, once that is final. In the second, a failback can
        // truncate records that were uploaded.
        if topic == UNCLEAN || topic == OUTPUT {
            configs.remove("local.retention.bytes");
        }
        let changes = configs.into_iter().map(|(name, value)| (name, Some(value)));
        let resource = ConfigResource::Topic(topic.to_owned());
        admin.alter_configs(&resource, &changes.collect()).await?;
        enabled.push(topic);
    }
    Ok(enabled)
}

async fn set_backup_interval(admin: &Admin, interval_ms: Option<&str>) -> Result<(), Error> {
    let change = (
        "thalweg.backup.interval.ms".to_owned(),
        interval_ms.map(str::to_owned),
    );
    admin
        .alter_configs(&ConfigResource::Broker(None), &[change].into())
        .await
}

async fn take_complete_backup(admin: &Admin) -> Result<(), Error> {
    let Some(backup) = admin.take_cluster_backup().await?.latest else {
        return Err(Error::Invalid("the cluster has no backup".to_owned()));
    };

    let mut excluded = backup.excluded_topics.iter();
    if !backup.problems.is_empty() || excluded.any(|topic| TIERED_TOPICS.contains(&&*topic.name)) {
        return Err(Error::Invalid(format!(
            "the backup is incomplete: {backup:?}"
        )));
    }
    Ok(())
}

/// Reads all partitions of `topic`, which has the records of the applications' topic `original`.
async fn read_topic(
    admin: &Admin,
    topic: &str,
    original: &str,
) -> Result<Vec<PartitionContents>, Error> {
    let client = admin.client();
    let mut partitions = Vec::new();

    for partition in client.refresh_topic(topic, false).await?.partitions {
        let index = partition.partition;
        let (start, end) = client
            .offset_range(topic, index, Isolation::ReadUncommitted)
            .await?;

        let mut values = BTreeMap::new();
        let mut last_offsets = BTreeMap::new();
        read_to_end(
            client,
            (topic, index),
            Isolation::ReadCommitted,
            &mut |records| {
                records.for_each(&mut |record| {
                    values.insert(record.offset.0, record.value.unwrap_or_default().to_vec());
                    let replaced =
                        last_offsets.insert(record.key.map(<[u8]>::to_vec), record.offset.0);
                    if let Some(replaced) = replaced
                        && is_compacted(original)
                    {
                        values.remove(&replaced);
                    }
                    ControlFlow::Continue(())
                })
            },
        )
        .await?;

        partitions.push(PartitionContents {
            offsets: start..end,
            values,
        });
    }
    Ok(partitions)
}
