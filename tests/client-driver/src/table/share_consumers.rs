//! The commands for members of share groups.

use super::notation::{Lines, reply};
use super::producers::Producers;
use crate::arguments::Arguments;
use crate::failure::Failure;
use client::{
    AcknowledgeType, AcquireMode, Client, ShareConsumer, ShareConsumerOptions, ShareRecords,
};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

/// The number of empty polls after which a member is known to get nothing.
const QUIET_POLLS: usize = 5;

pub(super) struct ShareConsumers {
    client: Client,
    fetch_wait: Duration,
    by_name: BTreeMap<String, Member>,
}

struct Member {
    consumer: ShareConsumer,
    topic: String,
    /// The result of the last poll.
    polled: Vec<ShareRecords>,
    held: Vec<HeldRecord>,
}

struct HeldRecord {
    /// The index of the record's partition in [`Member::polled`].
    polled_index: usize,
    offset: i64,
    delivery_count: i16,
    value: String,
}

impl ShareConsumers {
    pub(super) fn new(client: Client, fetch_wait: Duration) -> ShareConsumers {
        ShareConsumers {
            client,
            fetch_wait,
            by_name: BTreeMap::new(),
        }
    }

    pub(super) fn join(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let topic = arguments.word(2)?;

        // Without a mode, the table expects the Java client's default.
        let acquire_mode = match arguments.option("mode") {
            None => AcquireMode::BatchOptimized,
            Some("record_limit") => AcquireMode::RecordLimit,
            Some(other) => return Err(Failure::unknown("mode", other)),
        };

        let defaults = ShareConsumerOptions::default();
        let options = ShareConsumerOptions {
            group: arguments.word(1)?.to_owned(),
            topics: vec![topic.to_owned()],
            max_wait: self.fetch_wait,
            max_records: arguments
                .number_option("max")?
                .unwrap_or(defaults.max_records),
            acquire_mode,
            ..defaults
        };

        let member = Member {
            consumer: ShareConsumer::new(self.client.clone(), options),
            topic: topic.to_owned(),
            polled: Vec::new(),
            held: Vec::new(),
        };
        self.by_name.insert(arguments.word(0)?.to_owned(), member);
        reply("joined")
    }

    pub(super) async fn hold(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let member = self.named(arguments)?;

        while !member.acquire().await? {}
        reply(member.describe_held())
    }

    pub(super) async fn quiet(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let member = self.named(arguments)?;

        for _ in 0..QUIET_POLLS {
            if member.acquire().await? {
                break;
            }
        }
        reply(member.describe_held())
    }

    /// Sends records until the member receives one.
    pub(super) async fn follow(
        &mut self,
        arguments: Arguments<'_>,
        producers: &Producers,
    ) -> Result<Lines, Failure> {
        let member = self.named(arguments)?;

        while !member.acquire().await? {
            producers.send_batch(&member.topic, 1, "new", None).await?;
        }
        reply(format!("first {}", member.held[0].value))
    }

    /// Acknowledges each held record with the next verdict. The last verdict applies to all remaining records.
    pub(super) async fn settle(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let verdicts = Vec::from_iter(arguments.word(1)?.split(','));
        let member = self.named(arguments)?;

        for (index, record) in member.held.iter().enumerate() {
            let acknowledge_type = match verdicts[index.min(verdicts.len() - 1)] {
                "accept" => AcknowledgeType::Accepted,
                "release" => AcknowledgeType::Released,
                "reject" => AcknowledgeType::Rejected,
                other => return Err(Failure::unknown("verdict", other)),
            };

            let records = &member.polled[record.polled_index];
            member
                .consumer
                .acknowledge_one(records, record.offset, acknowledge_type);
        }

        member.consumer.commit().await?;
        reply("settled")
    }

    pub(super) async fn leave(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let name = arguments.word(0)?;
        let member = self
            .by_name
            .remove(name)
            .ok_or_else(|| Failure::unknown("member", name))?;

        member.consumer.leave().await?;
        reply("left")
    }

    /// Returns the member that the first argument names.
    fn named(&mut self, arguments: Arguments<'_>) -> Result<&mut Member, Failure> {
        let name = arguments.word(0)?;

        self.by_name
            .get_mut(name)
            .ok_or_else(|| Failure::unknown("member", name))
    }
}

impl Member {
    /// Polls once, and returns whether that has acquired any record.
    async fn acquire(&mut self) -> Result<bool, Failure> {
        self.polled = self.consumer.poll().await?;
        self.held.clear();

        for (polled_index, records) in self.polled.iter().enumerate() {
            records.for_each(&mut |record, delivery_count| {
                self.held.push(HeldRecord {
                    polled_index,
                    offset: record.offset.0,
                    delivery_count,
                    value: String::from_utf8_lossy(record.value.unwrap_or_default()).into_owned(),
                });
                ControlFlow::Continue(())
            })?;
        }

        Ok(!self.held.is_empty())
    }

    fn describe_held(&self) -> String {
        if self.held.is_empty() {
            return "held nothing".to_owned();
        }

        let describe = |record: &HeldRecord| format!("{}:{}", record.offset, record.delivery_count);
        format!(
            "held {}",
            Vec::from_iter(self.held.iter().map(describe)).join(" ")
        )
    }
}
