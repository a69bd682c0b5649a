//! A group member that prints one line for each event, and commits after each poll. It leaves its group on SIGTERM.
//!
//! ```text
//! assigned P | read P FROM TO | committed P OFFSET | refused WHY | revoked P | lost P | end | failed WHY
//! ```

use crate::arguments::Arguments;
use crate::failure::Failure;
use client::{
    Client, ClientOptions, ConsumerOptions, GroupConsumer, GroupConsumerEvent,
    GroupConsumerOptions, PartitionRecords, Start, TopicPartition,
};
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// The shortest session that brokers allow by default.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
const FETCH_WAIT: Duration = Duration::from_millis(50);
/// More than the load writes in [`FETCH_WAIT`], so that the member does not commit for every record.
const FETCH_MIN_BYTES: i32 = 1 << 20;
const CONNECT_BACKOFF: Duration = Duration::from_millis(50);

struct Member {
    consumer: GroupConsumer,
    /// The timestamp at which to start in every assigned partition, instead of at its committed offset.
    seek_ms: Option<i64>,
    /// The offsets that were read but not committed. A commit that fails is retried for the partitions that remain.
    uncommitted: BTreeMap<TopicPartition, i64>,
}

pub(crate) async fn run(arguments: Arguments<'_>) -> Result<(), Failure> {
    let mut sigterm = signal(SignalKind::terminate())?;

    let options = GroupConsumerOptions {
        group: arguments.word(1)?.to_owned(),
        topics: vec![arguments.word(2)?.to_owned()],
        protocol: arguments.group_protocol()?,
        session_timeout: SESSION_TIMEOUT,
        consumer: ConsumerOptions {
            max_wait: FETCH_WAIT,
            min_bytes: FETCH_MIN_BYTES,
            ..ConsumerOptions::default()
        },
        ..GroupConsumerOptions::default()
    };
    let mut member = Member {
        consumer: GroupConsumer::new(connect(arguments.word(0)?).await?, options),
        seek_ms: arguments.number_option("seek")?,
        uncommitted: BTreeMap::new(),
    };

    loop {
        let event = tokio::select! {
            biased;
            _ = sigterm.recv() => break,
            event = member.consumer.poll() => event?,
        };

        member.handle(event).await?;
        member.commit().await?;
    }

    member.consumer.leave().await?;
    println!("end");
    Ok(())
}

/// Connects as soon as the broker is running. Some scenarios kill it while a member starts.
async fn connect(address: &str) -> Result<Client, Failure> {
    let mut attempts = tokio::time::interval(CONNECT_BACKOFF);

    loop {
        attempts.tick().await;

        match Client::connect(address, ClientOptions::default()).await {
            Err(error) if error.is_retriable() => {}
            connected => return Ok(connected?),
        }
    }
}

impl Member {
    async fn handle(&mut self, event: GroupConsumerEvent) -> Result<(), Failure> {
        match event {
            GroupConsumerEvent::Assigned(added) => {
                for (topic, partition) in added.into_keys() {
                    println!("assigned {partition}");

                    if let Some(seek_ms) = self.seek_ms {
                        let start = Start::Timestamp(seek_ms);
                        self.consumer.seek(&topic, partition, start).await?;
                    }
                }
            }
            GroupConsumerEvent::Records(polled) => {
                for records in &polled {
                    self.read(records)?;
                }
            }
            GroupConsumerEvent::Revoked(partitions) => self.give_up("revoked", &partitions),
            GroupConsumerEvent::Lost(partitions) => self.give_up("lost", &partitions),
        }

        Ok(())
    }

    /// Prints each run of consecutive offsets, so that the harness sees a gap.
    fn read(&mut self, records: &PartitionRecords) -> Result<(), Failure> {
        let mut runs: Vec<Range<i64>> = Vec::new();

        records.for_each(&mut |record| {
            let offset = record.offset.0;

            match runs.last_mut() {
                Some(run) if run.end == offset => run.end += 1,
                _ => runs.push(offset..offset + 1),
            }
            ControlFlow::Continue(())
        })?;

        for run in runs {
            println!("read {} {} {}", records.partition, run.start, run.end);

            let key = (records.topic.to_string(), records.partition);
            self.uncommitted.insert(key, run.end);
        }
        Ok(())
    }

    fn give_up(&mut self, event: &str, partitions: &[TopicPartition]) {
        for key in partitions {
            self.uncommitted.remove(key);
            println!("{event} {}", key.1);
        }
    }

    async fn commit(&mut self) -> Result<(), Failure> {
        match self.consumer.commit(&self.uncommitted).await {
            Ok(()) => {
                for ((_, partition), offset) in std::mem::take(&mut self.uncommitted) {
                    println!("committed {partition} {offset}");
                }
            }
            Err(error) if error.is_assignment_lost() => println!("refused {error}"),
            Err(error) => return Err(error.into()),
        }

        Ok(())
    }
}
