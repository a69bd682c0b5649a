//! The commands for named consumers, with assigned partitions or in a group. Only these commands poll them.

use super::notation::{Lines, Record, reply};
use crate::arguments::{Arguments, parse_numbers};
use crate::failure::Failure;
use client::{
    Client, ClientOptions, Consumer, ConsumerOptions, Discontinuity, GroupConsumer,
    GroupConsumerOptions, OffsetResetPolicy, Start,
};
use futures_util::StreamExt;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::timeout;

/// How long one consumer is polled before the next has its turn.
const TURN: Duration = Duration::from_millis(20);
/// The number of turns without a record after which a consumer is idle.
const IDLE_TURNS: usize = 10;
/// The shortest session that brokers allow by default, which makes the heartbeats frequent.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);

pub(super) struct Consumers {
    address: String,
    options: ConsumerOptions,
    by_name: BTreeMap<String, NamedConsumer>,
}

struct NamedConsumer {
    kind: Kind,
    topic: String,
    /// The records of the last poll that no command has taken.
    polled: VecDeque<Record>,
    /// The offset after the last record that was taken from each partition.
    taken: BTreeMap<i32, i64>,
    /// A discontinuity that was reported without records.
    discontinuity: Option<Discontinuity>,
}

enum Kind {
    Assigned(Box<Consumer>),
    Member(Box<GroupConsumer>),
}

impl Consumers {
    pub(super) fn new(address: &str, options: ConsumerOptions) -> Consumers {
        Consumers {
            address: address.to_owned(),
            options: ConsumerOptions {
                offset_reset: OffsetResetPolicy::Earliest,
                ..options
            },
            by_name: BTreeMap::new(),
        }
    }

    pub(super) async fn open(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let topic = arguments.word(1)?;
        let mut consumer = Consumer::new(self.connect().await?, self.options.clone());

        for partition in parse_numbers(arguments.word(2)?)? {
            consumer.assign(topic, partition, Start::Earliest).await?;
        }

        self.insert(
            arguments.word(0)?,
            topic,
            Kind::Assigned(Box::new(consumer)),
        );
        reply("opened")
    }

    pub(super) async fn join(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let topic = arguments.word(2)?;
        let options = GroupConsumerOptions {
            group: arguments.word(1)?.to_owned(),
            topics: vec![topic.to_owned()],
            protocol: arguments.group_protocol()?,
            auto_commit_interval: arguments
                .number_option("autocommit")?
                .map(Duration::from_millis),
            session_timeout: SESSION_TIMEOUT,
            consumer: self.options.clone(),
            ..GroupConsumerOptions::default()
        };
        let member = GroupConsumer::new(self.connect().await?, options);

        self.insert(arguments.word(0)?, topic, Kind::Member(Box::new(member)));
        reply("joined")
    }

    async fn connect(&self) -> Result<Client, Failure> {
        Ok(Client::connect(&self.address, ClientOptions::default()).await?)
    }

    fn insert(&mut self, name: &str, topic: &str, kind: Kind) {
        let consumer = NamedConsumer {
            kind,
            topic: topic.to_owned(),
            polled: VecDeque::new(),
            taken: BTreeMap::new(),
            discontinuity: None,
        };

        self.by_name.insert(name.to_owned(), consumer);
    }

    fn get(&mut self, name: &str) -> Result<&mut NamedConsumer, Failure> {
        self.by_name
            .get_mut(name)
            .ok_or_else(|| Failure::unknown("consumer", name))
    }

    /// Polls the members until they have the given numbers of partitions, in any order, and no two have the same one.
    pub(super) async fn await_shares(
        &mut self,
        arguments: Arguments<'_>,
    ) -> Result<Lines, Failure> {
        let mut expected: Vec<usize> = parse_numbers(arguments.word(1)?)?;
        expected.sort_unstable();

        loop {
            let mut counts = Vec::new();
            let mut distinct = BTreeSet::new();

            for name in arguments.word(0)?.split(',') {
                let consumer = self.get(name)?;
                consumer.poll().await?;

                let partitions = assigned_partitions(consumer.member()?);
                counts.push(partitions.len());
                distinct.extend(partitions);
            }

            counts.sort_unstable();
            if counts == expected && distinct.len() == expected.iter().sum::<usize>() {
                return reply(format!("shares {}", arguments.word(1)?));
            }
        }
    }

    pub(super) async fn take(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let count: usize = arguments.number(1)?;
        let mut lines = Lines::new();

        for name in arguments.word(0)?.split(',').cycle() {
            if lines.len() == count {
                break;
            }

            let record = self.get(name)?.take().await?;
            lines.extend(record.map(|record| record.line));
        }

        lines.sort_unstable();
        Ok(lines)
    }

    /// Prints the values up to the given one in the order in which they are read, and each discontinuity among them.
    pub(super) async fn take_until(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let consumer = self.get(arguments.word(0)?)?;
        let last_value = arguments.word(1)?;
        let mut lines = Lines::new();

        while lines.last().is_none_or(|line| line != last_value) {
            let Some(record) = consumer.take().await? else {
                continue;
            };

            lines.extend(record.discontinuity.map(|cause| format!("moved: {cause}")));
            lines.push(record.value);
        }

        Ok(lines)
    }

    pub(super) async fn idle(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let consumer = self.get(arguments.word(0)?)?;

        for _ in 0..IDLE_TURNS {
            if let Some(record) = consumer.take().await? {
                return reply(format!("something: {}", record.line));
            }
        }
        reply("nothing")
    }

    pub(super) fn pause(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let (consumer, topic) = self.get(arguments.word(0)?)?.assigned()?;

        consumer.set_paused(topic, arguments.number(1)?, true);
        reply("paused")
    }

    pub(super) fn resume(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let (consumer, topic) = self.get(arguments.word(0)?)?.assigned()?;

        consumer.set_paused(topic, arguments.number(1)?, false);
        reply("resumed")
    }

    pub(super) async fn seek(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let partition = arguments.number(1)?;
        let start = Start::Offset(arguments.number(2)?);

        let named = self.get(arguments.word(0)?)?;
        named.polled.retain(|record| record.partition != partition);

        let (consumer, topic) = named.assigned()?;
        consumer.assign(topic, partition, start).await?;
        reply("sought")
    }

    pub(super) fn position(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let partition = arguments.number(1)?;
        let (consumer, topic) = self.get(arguments.word(0)?)?.assigned()?;

        match consumer.position(topic, partition) {
            Some(offset) => reply(format!("position {partition} {offset}")),
            None => Err(Failure::unknown("partition", arguments.word(1)?)),
        }
    }

    /// Commits the records that each member has taken since its last commit.
    pub(super) async fn commit(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        for name in arguments.word(0)?.split(',') {
            let consumer = self.get(name)?;

            let mut offsets = BTreeMap::new();
            for (partition, offset) in std::mem::take(&mut consumer.taken) {
                offsets.insert((consumer.topic.clone(), partition), offset);
            }

            consumer.member()?.commit(&offsets).await?;
        }

        reply("committed")
    }

    pub(super) async fn leave(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let name = arguments.word(0)?;
        let consumer = self.by_name.remove(name);

        match consumer
            .ok_or_else(|| Failure::unknown("consumer", name))?
            .kind
        {
            Kind::Assigned(_) => {}
            Kind::Member(member) => member.leave().await?,
        }
        reply("left")
    }
}

impl NamedConsumer {
    /// Returns the next record, unless none arrives in one turn.
    async fn take(&mut self) -> Result<Option<Record>, Failure> {
        if self.polled.is_empty() {
            self.poll().await?;
        }

        let Some(mut record) = self.polled.pop_front() else {
            return Ok(None);
        };
        record.discontinuity = record.discontinuity.or(self.discontinuity.take());

        self.taken.insert(record.partition, record.offset + 1);
        Ok(Some(record))
    }

    /// Polls for one turn. The client promises that canceling a poll loses nothing.
    async fn poll(&mut self) -> Result<(), Failure> {
        match &mut self.kind {
            Kind::Assigned(consumer) => {
                let Ok(polled) = timeout(TURN, consumer.poll()).await else {
                    return Ok(());
                };

                for records in polled? {
                    self.discontinuity = self.discontinuity.or(records.discontinuity);
                    self.polled.extend(Record::decode_all(&records)?);
                }
            }
            Kind::Member(member) => {
                if let Ok(next) = timeout(TURN, member.records().next()).await {
                    let record = next.expect("the stream of records should never end")?;
                    self.polled.push_back(Record::from(record));
                }

                // Another member reads the rest of a partition that this one has given up.
                let assigned = assigned_partitions(member);
                self.polled
                    .retain(|record| assigned.contains(&record.partition));
                self.taken
                    .retain(|partition, _| assigned.contains(partition));
            }
        }

        Ok(())
    }

    fn member(&self) -> Result<&GroupConsumer, Failure> {
        match &self.kind {
            Kind::Member(member) => Ok(member),
            Kind::Assigned(_) => Err(Failure::Invalid("the consumer is in no group".to_owned())),
        }
    }

    /// Returns the consumer and its topic.
    fn assigned(&mut self) -> Result<(&mut Consumer, &str), Failure> {
        match &mut self.kind {
            Kind::Assigned(consumer) => Ok((consumer, &self.topic)),
            Kind::Member(_) => Err(Failure::Invalid("the consumer is in a group".to_owned())),
        }
    }
}

fn assigned_partitions(member: &GroupConsumer) -> BTreeSet<i32> {
    member
        .assignment()
        .map(|(_, partition)| *partition)
        .collect()
}
