//! Loads that run transactional producers or fill a topic with keyed records. Each transactional producer is a task
//! that runs one transaction at a time.
//! The loads use Thalweg's client library, which sends the same requests to Thalweg and to Kafka.

use super::stats::LoadStats;
use client::{
    Admin, Client, ClientOptions, ConfigResource, Error, Producer, ProducerOptions, ProducerRecord, TransactionOptions,
};
use conformance::error::{ErrorContext, TestError};
use conformance::process::now;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The record size in bytes.
const RECORD_BYTES: usize = 100;

/// The parameters of one run of the transactional producer load.
pub struct TransactionLoadPlan<'a> {
    /// The topic. Records go to its partitions in turn.
    pub topic: &'a str,
    /// The number of partitions that each transaction writes a record to.
    pub partitions: i32,
    /// The number of concurrent producers.
    pub producers: usize,
    /// How long the producers keep starting new transactions.
    pub time: Duration,
}

/// Runs `job` on its own event loop.
pub(super) fn block_on<T>(job: impl Future<Output = Result<T, Error>>) -> Result<T, TestError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("creating a runtime")?;
    runtime.block_on(tokio::task::LocalSet::new().run_until(job)).map_err(|error| TestError::Failed(error.to_string()))
}

/// Transaction latencies.
#[derive(Default)]
pub struct TransactionStats {
    /// The time from the first record to the commit response.
    pub transactions: LoadStats,
    /// The latency of just the transaction commit, measured when the transaction's records are already on disk.
    pub commit_stats: LoadStats,
}

/// Commits transactions with one record per partition.
pub fn commit_transactions(address: &str, plan: &TransactionLoadPlan<'_>) -> Result<TransactionStats, TestError> {
    block_on(async {
        let client = Client::connect(address, ClientOptions::default()).await?;
        let mut producers = Vec::new();
        for number in 0..plan.producers {
            let id = format!("{}-{number}", plan.topic);
            let transactional = Some(TransactionOptions { id, timeout: Duration::from_secs(60) });
            let options = ProducerOptions { transactional, linger: Duration::ZERO, ..ProducerOptions::default() };
            producers.push(Producer::new(client.clone(), options).await?);
        }
        let topic: Arc<str> = Arc::from(plan.topic);
        let (partitions, until) = (plan.partitions, now() + plan.time);
        let tasks = producers.into_iter().map(|producer| {
            let topic = Arc::clone(&topic);
            tokio::task::spawn_local(async move {
                let mut committed = TransactionStats::default();
                while now() < until {
                    let started = now();
                    producer.begin_transaction()?;
                    for partition in 0..partitions {
                        let record = ProducerRecord {
                            partition: Some(partition),
                            value: Some(&[b'x'; RECORD_BYTES]),
                            ..ProducerRecord::default()
                        };
                        producer.send(&topic, &record).await?;
                    }
                    producer.flush().await?;
                    let flushed = now();
                    producer.commit().await?;
                    committed.commit_stats.record_request(0, now() - flushed);
                    committed.transactions.record_request(RECORD_BYTES * partitions as usize, now() - started);
                }
                Ok::<TransactionStats, Error>(committed)
            })
        });
        let mut all = TransactionStats::default();
        for task in tasks.collect::<Vec<_>>() {
            let done = task.await.map_err(|error| Error::Invalid(error.to_string()))??;
            all.transactions.merge(done.transactions);
            all.commit_stats.merge(done.commit_stats);
        }
        Ok(all)
    })
}

/// Writes `records` records of 100 B to partition 0, with keys drawn from `keys` distinct values.
pub fn fill_keyed_topic(address: &str, topic: &str, records: u64, keys: u64) -> Result<(), TestError> {
    block_on(async {
        let client = Client::connect(address, ClientOptions::default()).await?;
        let options = ProducerOptions { batch_bytes: 256 * 1024, ..ProducerOptions::default() };
        let producer = Producer::new(client, options).await?;
        let mut noise = 0x2545_f491_4f6c_dd1d_u64;
        for _ in 0..records {
            noise ^= noise << 13;
            noise ^= noise >> 7;
            noise ^= noise << 17;
            let key = (noise % keys).to_be_bytes();
            let mut value = [b'x'; RECORD_BYTES];
            value[..8].copy_from_slice(&noise.to_be_bytes());
            let timestamp_ms = crate::wire::batch::wall_clock_ms();
            let record =
                ProducerRecord { partition: Some(0), key: Some(&key), value: Some(&value), headers: &[], timestamp_ms };
            producer.send(topic, &record).await?;
        }
        producer.flush().await
    })
}

/// Changes configs of a topic.
pub fn alter_topic_configs(address: &str, topic: &str, configs: &[(&str, &str)]) -> Result<(), TestError> {
    let configs: BTreeMap<String, Option<String>> =
        configs.iter().map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned()))).collect();
    block_on(async {
        let client = Client::connect(address, ClientOptions::default()).await?;
        Admin::new(client).alter_configs(&ConfigResource::Topic(topic.to_owned()), &configs).await
    })
}
