//! The applications of a run with a mirror. They use the real client library, and record their writes in a journal.

use crate::application::retry_until_ok;
use crate::clients::NUMBER_HEADER;
use crate::topics::TXN_OUTPUT_TOPIC;
use client::{
    Admin, CommittedOffset, ConfigResource, Consumer, ConsumerOptions, Error, GroupMetadata,
    Header, Isolation, NewTopic, Producer, ProducerOptions, ProducerRecord, Start, TopicPartition,
    TransactionOptions,
};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use tokio::time::{Duration, sleep};
use types::{ErrorCode, SeededRng};

pub(super) const INPUT: &str = "input";
pub(super) const OUTPUT: &str = "output";
/// A topic whose records are deleted. It has both transactional and plain records, and gains a partition.
pub(super) const ORDERS: &str = "orders";
/// A topic that is created while the applications run.
const LATE: &str = "late";
/// A topic that can lose acknowledged records in unclean elections.
pub(super) const UNCLEAN: &str = "unclean";
const UNCLEAN_PARTITIONS: i32 = 2;
const UNCLEAN_CONFIG: &str = "unclean.leader.election.enable";
pub(super) const TRANSFORMER_GROUP: &str = "transformer";
const READER_GROUP: &str = "reader";
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Committed offsets by group and partition.
pub(super) type GroupOffsets = BTreeMap<(&'static str, TopicPartition), i64>;

/// The writes and deletions of the applications on both clusters.
#[derive(Default)]
pub(super) struct Journal {
    /// The writes. Each record has the index of its write in a header.
    pub(super) writes: Vec<Write>,
    /// The highest offset in a DeleteRecords request.
    pub(super) deleted_until: BTreeMap<TopicPartition, i64>,
    /// The number of writes that a read-only topic has rejected.
    pub(super) rejected_writes: u64,
    /// Whether the operator must not pause the mirror, because the simulation waits for its progress.
    pub(super) forbids_pauses: bool,
    /// Whether the first mirror must not copy the source's tiering configs, because it is going to fail over.
    pub(super) delays_tiering: bool,
}

/// A transaction, or some records outside of one.
#[derive(Default)]
pub(super) struct Write {
    /// The locations of the records, once the whole write is acknowledged.
    pub(super) acknowledged: Vec<(TopicPartition, i64)>,
    pub(super) is_aborted: bool,
    /// The offsets of the input that the transaction has transformed.
    pub(super) input: Option<Range<i64>>,
}

#[derive(Clone, Copy)]
pub(super) enum WorkerKind {
    Idempotent,
    Unclean,
    Transactional(&'static str),
    /// Consumes, produces and commits its offset in one transaction.
    Transformer,
    /// Commits offsets, deletes records, and adds a topic and a partition.
    Admin,
}

impl WorkerKind {
    pub(super) const ALL: [WorkerKind; 6] = [
        WorkerKind::Idempotent,
        WorkerKind::Unclean,
        WorkerKind::Transactional("first"),
        WorkerKind::Transactional("second"),
        WorkerKind::Transformer,
        WorkerKind::Admin,
    ];
}

pub(super) struct Worker {
    rng: RefCell<SeededRng>,
    journal: Rc<RefCell<Journal>>,
    max_pause_ms: u64,
}

impl Worker {
    pub(super) fn new(seed: u64, pause_ms: u64, journal: Rc<RefCell<Journal>>) -> Worker {
        let mut rng = SeededRng::new(seed);
        Worker {
            max_pause_ms: pause_ms << rng.below(4),
            rng: RefCell::new(rng),
            journal,
        }
    }

    /// Runs until the process is killed, and starts again after each error.
    pub(super) async fn run(&self, admin: &Admin, kind: WorkerKind) -> Result<(), String> {
        let attempt = async || match kind {
            WorkerKind::Idempotent => self.produce(admin, None, &[INPUT, INPUT, ORDERS]).await,
            WorkerKind::Unclean => self.produce(admin, None, &[UNCLEAN]).await,
            WorkerKind::Transactional(id) => {
                self.produce(admin, Some(id), &[ORDERS, TXN_OUTPUT_TOPIC, LATE])
                    .await
            }
            WorkerKind::Transformer => self.transform(admin).await,
            WorkerKind::Admin => self.administer(admin).await,
        };
        retry_until_ok(attempt).await;
        Ok(())
    }

    async fn produce(
        &self,
        admin: &Admin,
        transactional_id: Option<&str>,
        topics: &[&str],
    ) -> Result<(), Error> {
        let producer = new_producer(admin, transactional_id).await?;
        loop {
            self.pause().await;
            let metadata = admin.client().refresh_topics(topics).await?;
            let pick = |_| {
                let topic = metadata.topics.get(topics[self.below(topics.len())])?;
                Some((
                    topic.name.clone(),
                    self.below(topic.partitions.len()) as i32,
                ))
            };
            let (partitions, id): (Vec<_>, _) = (
                (0..2 + self.below(3)).filter_map(pick).collect(),
                self.begin(None),
            );
            if transactional_id.is_some() {
                producer.begin_transaction()?;
                let written = self.send(&producer, id, partitions).await?;
                self.end_transaction(&producer, id, written).await?;
            } else {
                let mut written = self.send(&producer, id, partitions).await?;
                written.retain(|((topic, _), _)| topic != UNCLEAN);
                self.journal.borrow_mut().writes[id].acknowledged = written;
            }
        }
    }

    async fn transform(&self, admin: &Admin) -> Result<(), Error> {
        let (producer, input) = (
            new_producer(admin, Some(TRANSFORMER_GROUP)).await?,
            (INPUT.to_owned(), 0),
        );
        let committed = admin
            .group_offsets(TRANSFORMER_GROUP, Isolation::ReadCommitted)
            .await?;
        let mut position = committed
            .get(&input)
            .map_or(0, |committed| committed.offset);
        let mut consumer = Consumer::new(admin.client().clone(), ConsumerOptions::default());
        loop {
            self.pause().await;
            consumer.assign(INPUT, 0, Start::Offset(position)).await?;
            let Some(next) = consumer
                .poll()
                .await?
                .last()
                .map(|records| records.next_offset())
            else {
                continue;
            };
            let id = self.begin(Some(position..next));
            producer.begin_transaction()?;
            let written = self
                .send(
                    &producer,
                    id,
                    vec![(OUTPUT.to_owned(), 0), (ORDERS.to_owned(), 0)],
                )
                .await?;
            let group = GroupMetadata::without_members(TRANSFORMER_GROUP);
            producer
                .commit_offsets(&group, &offset_commit(&input, next))
                .await?;
            if self.end_transaction(&producer, id, written).await? {
                position = next;
            }
        }
    }

    async fn administer(&self, admin: &Admin) -> Result<(), Error> {
        loop {
            sleep(Duration::from_millis(self.below(800) as u64)).await;
            let partition = (ORDERS.to_owned(), self.below(2) as i32);
            let (start, end) = admin
                .client()
                .offset_range(ORDERS, partition.1, Isolation::ReadUncommitted)
                .await?;
            match self.below(20) {
                0 => create_topic(admin, LATE, 1, 3, &[]).await?,
                1 => allow(
                    admin.create_partitions(ORDERS, 3, false).await,
                    ErrorCode::InvalidPartitions,
                )?,
                2..=4 => {
                    let offset = start.max(end - self.below(20) as i64);
                    let raise = |until: &mut i64| *until = offset.max(*until);
                    raise(
                        self.journal
                            .borrow_mut()
                            .deleted_until
                            .entry(partition.clone())
                            .or_default(),
                    );
                    admin.delete_records(ORDERS, partition.1, offset).await?;
                }
                _ => {
                    admin
                        .commit_group_offsets(READER_GROUP, &offset_commit(&partition, end))
                        .await?
                }
            }
        }
    }

    /// Writes records to [`UNCLEAN`] that must not be lost, because all replicas are in sync or elections are clean.
    pub(super) async fn write_durably(&self, admin: &Admin) -> Result<(), Error> {
        let partitions = (0..UNCLEAN_PARTITIONS)
            .map(|index| (UNCLEAN.to_owned(), index))
            .collect();
        let id = self.begin(None);
        let written = self
            .send(&new_producer(admin, None).await?, id, partitions)
            .await?;
        self.journal.borrow_mut().writes[id].acknowledged = written;
        Ok(())
    }

    fn begin(&self, input: Option<Range<i64>>) -> usize {
        let writes = &mut self.journal.borrow_mut().writes;
        writes.push(Write {
            input,
            ..Write::default()
        });
        writes.len() - 1
    }

    /// Writes one record to each of `partitions`, and returns their offsets.
    async fn send(
        &self,
        producer: &Producer,
        id: usize,
        partitions: Vec<TopicPartition>,
    ) -> Result<Vec<(TopicPartition, i64)>, Error> {
        let (number, mut deliveries, mut written) =
            ((id as u64).to_be_bytes(), Vec::new(), Vec::new());
        for (topic, index) in &partitions {
            let record = ProducerRecord {
                partition: Some(*index),
                // A key is used only for a while, so that later writes do not hide the loss of its last value.
                key: Some(&[(id / 32 + self.below(4)) as u8]),
                value: Some(&number),
                headers: &[Header {
                    key: NUMBER_HEADER,
                    value: Some(&number),
                }],
                timestamp_ms: Some(crate::clock::START_TIME_MS),
            };
            deliveries.push(producer.send(topic, &record).await?);
            if self.below(4) == 0 {
                self.pause().await;
            }
        }
        for (partition, delivery) in partitions.into_iter().zip(deliveries) {
            written.push((partition, delivery.wait().await?.offset));
        }
        Ok(written)
    }

    /// Commits or aborts, and returns whether the transaction has committed.
    async fn end_transaction(
        &self,
        producer: &Producer,
        id: usize,
        written: Vec<(TopicPartition, i64)>,
    ) -> Result<bool, Error> {
        if self.below(5) == 0 {
            self.journal.borrow_mut().writes[id].is_aborted = true;
            return producer.abort().await.map(|()| false);
        }
        producer.commit().await?;
        self.journal.borrow_mut().writes[id].acknowledged = written;
        Ok(true)
    }

    fn below(&self, limit: usize) -> usize {
        self.rng.borrow_mut().below(limit as u64) as usize
    }

    async fn pause(&self) {
        sleep(Duration::from_millis(
            self.below(self.max_pause_ms as usize) as u64,
        ))
        .await;
    }
}

async fn new_producer(admin: &Admin, transactional_id: Option<&str>) -> Result<Producer, Error> {
    let transactional = transactional_id.map(|id| TransactionOptions {
        id: id.to_owned(),
        timeout: TRANSACTION_TIMEOUT,
    });
    let options = ProducerOptions {
        transactional,
        delivery_timeout: 2 * super::CLIENT_TIMEOUT,
        ..Default::default()
    };
    Producer::new(admin.client().clone(), options).await
}

/// Makes the transformer read all of its input again.
pub(super) async fn reset_transformer(admin: &Admin) -> Result<(), Error> {
    let offsets = offset_commit(&(INPUT.to_owned(), 0), 0);
    admin
        .commit_group_offsets(TRANSFORMER_GROUP, &offsets)
        .await
}

fn offset_commit(
    partition: &TopicPartition,
    offset: i64,
) -> BTreeMap<TopicPartition, CommittedOffset> {
    [(
        partition.clone(),
        CommittedOffset {
            offset,
            leader_epoch: -1,
            metadata: String::new(),
        },
    )]
    .into()
}

/// Treats the error `code` as success, for a request that may have been applied before.
pub(super) fn allow(result: Result<(), Error>, code: ErrorCode) -> Result<(), Error> {
    result.or_else(|error| {
        if error.code() == Some(code) {
            Ok(())
        } else {
            Err(error)
        }
    })
}

/// Creates those of the applications' initial topics that do not exist.
pub(super) async fn create_topics(admin: &Admin, has_unclean_elections: bool) -> Result<(), Error> {
    for (name, partitions) in [(INPUT, 1), (OUTPUT, 1), (ORDERS, 2)] {
        create_topic(admin, name, partitions, 3, &[]).await?;
    }
    let compacted = [
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    create_topic(admin, TXN_OUTPUT_TOPIC, 1, 3, &compacted).await?;
    let unclean = [
        ("min.insync.replicas", "1"),
        (UNCLEAN_CONFIG, &has_unclean_elections.to_string()),
    ];
    create_topic(admin, UNCLEAN, UNCLEAN_PARTITIONS, 2, &unclean).await
}

async fn create_topic(
    admin: &Admin,
    name: &str,
    partitions: i32,
    replicas: i16,
    configs: &[(&str, &str)],
) -> Result<(), Error> {
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(partitions),
        replication_factor: Some(replicas),
        configs: configs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect(),
        ..NewTopic::default()
    };
    allow(
        admin.create_topic(&topic, false).await.map(drop),
        ErrorCode::TopicAlreadyExists,
    )
}

pub(super) async fn disable_unclean_elections(admin: &Admin) -> Result<(), Error> {
    admin
        .alter_configs(
            &ConfigResource::Topic(UNCLEAN.to_owned()),
            &[(UNCLEAN_CONFIG.to_owned(), None)].into(),
        )
        .await
}

/// Makes the transactions of a producer share one epoch, as before KIP-890.
pub(super) async fn use_old_transactions(admin: &Admin) -> Result<(), Error> {
    admin
        .update_features(&[("transaction.version".to_owned(), 1)].into(), true, false)
        .await
}

pub(super) async fn group_offsets(admin: &Admin) -> Result<GroupOffsets, Error> {
    let mut offsets = GroupOffsets::new();
    for group in [TRANSFORMER_GROUP, READER_GROUP] {
        let committed = admin
            .group_offsets(group, Isolation::ReadUncommitted)
            .await?;
        offsets.extend(
            committed
                .into_iter()
                .map(|(partition, one)| ((group, partition), one.offset)),
        );
    }
    Ok(offsets)
}
