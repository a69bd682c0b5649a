//! Lists the source's high watermarks in rounds, and records the order of all requests and responses.

use super::transactions::{TransactionalIds, ongoing_producers};
use crate::cluster::{Cluster, OffsetKind, PartitionsByTopic};
use futures_util::future::{join, join_all};
use mirror_coordinator::{OngoingTransaction, RequestSpan, SourceSample, Tick};
use protocol::messages::describe_transactions_response::TransactionState;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::{Duration, Instant, sleep};
use types::TopicPartition;

/// The number of inner rounds, or of those in each lane.
const INNER_ROUNDS: usize = 6;
/// The pauses between consecutive rounds in successive samples. Short gaps fit between fast transactions, and a long
/// sample outlasts slow commits.
const ROUND_PAUSES_MS: [u64; 4] = [0, 3, 0, 20];
const OFFSETS_TOPIC: &str = "__consumer_offsets";

type Leaders<'a> = BTreeMap<i32, PartitionsByTopic<'a>>;

/// Connections that each carry one request at a time. Kafka handles the requests of a connection one after another, and
/// a lost packet delays all of them.
pub(super) struct Lane {
    pub(super) offsets: Cluster,
    pub(super) transactions: Cluster,
}

/// The high watermarks of the partitions that responded in one round.
pub(super) struct Round {
    span: RequestSpan,
    pub(super) duration: Duration,
    ends: BTreeMap<TopicPartition, i64>,
}

impl Round {
    /// Appends the round to `sample`, and returns the number of partitions that it has.
    pub(super) fn add_to(self, sample: &mut SourceSample) -> usize {
        sample.timeline.rounds.push(self.span);

        let mut count = 0;
        for (name, end) in self.ends {
            if let Some(partition) = sample.partitions.get_mut(&name) {
                partition.ends.push(end);
                count += 1;
            }
        }
        count
    }
}

/// Identifies a transaction. A producer cannot start two in the same millisecond of its coordinator, because the first
/// needs several replicated writes to end.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct TransactionKey {
    producer_id: i64,
    producer_epoch: i16,
    start_time: i64,
}

/// Sends the requests of one sample whose order matters.
#[derive(Default)]
pub(super) struct Recorder {
    clock: Cell<u32>,
    /// The transactions that were listed without their identity.
    listed: RefCell<Vec<OngoingTransaction>>,
    described: RefCell<BTreeMap<TransactionKey, OngoingTransaction>>,
    /// The topics in the described transactions, by producer ID.
    topics: RefCell<BTreeMap<i64, BTreeSet<String>>>,
}

impl Recorder {
    fn tick(&self) -> Tick {
        self.clock.set(self.clock.get() + 1);
        Tick(self.clock.get())
    }

    pub(super) async fn round(&self, source: &Cluster, leaders: &mut Leaders<'_>) -> Round {
        let started_at = Instant::now();
        let sent = self.tick();
        let ends = source
            .list_offsets(leaders, OffsetKind::HighWatermark)
            .await;
        let received = self.tick();

        Round {
            span: RequestSpan { sent, received },
            duration: started_at.elapsed(),
            ends,
        }
    }

    /// Takes the inner rounds one after another, and lists the ongoing transactions before and after each.
    pub(super) async fn consecutive_rounds(
        &self,
        source: &Cluster,
        mut leaders: Leaders<'_>,
        ids: &TransactionalIds,
        cycle: usize,
    ) -> Vec<Round> {
        let pause = Duration::from_millis(ROUND_PAUSES_MS[cycle % ROUND_PAUSES_MS.len()]);
        let mut rounds = Vec::new();

        for _ in 0..INNER_ROUNDS {
            self.list_transactions(source).await;
            rounds.push(self.round(source, &mut leaders).await);

            if !pause.is_zero() {
                sleep(pause).await;
            }
        }

        // Only a description names the topics of a transaction.
        join(
            self.list_transactions(source),
            self.describe_transactions(source, ids),
        )
        .await;
        rounds
    }

    /// Takes the inner rounds in all lanes at once, spread evenly over the round trip. They are returned in the order
    /// in which they were sent.
    pub(super) async fn overlapping_rounds(
        &self,
        lanes: &[Lane],
        leaders: &Leaders<'_>,
        ids: &TransactionalIds,
        round_trip: Duration,
    ) -> Vec<Round> {
        let spacing = round_trip / lanes.len() as u32;
        let runs = lanes.iter().zip(0..).map(async |(lane, index)| {
            sleep(spacing * index).await;
            self.run_lane(&lane.offsets, &lane.transactions, leaders.clone(), ids)
                .await
        });

        let mut rounds: Vec<Round> = join_all(runs).await.into_iter().flatten().collect();
        rounds.sort_by_key(|round| round.span.sent);

        make_ends_monotonic(&mut rounds);
        rounds
    }

    /// Takes the inner rounds one after another, and describes the ongoing transactions during each.
    pub(super) async fn run_lane(
        &self,
        offsets: &Cluster,
        transactions: &Cluster,
        mut leaders: Leaders<'_>,
        ids: &TransactionalIds,
    ) -> Vec<Round> {
        let mut rounds = Vec::new();

        for _ in 0..INNER_ROUNDS {
            let (round, ()) = join(
                self.round(offsets, &mut leaders),
                self.describe_transactions(transactions, ids),
            )
            .await;
            rounds.push(round);
        }
        rounds
    }

    async fn list_transactions(&self, source: &Cluster) {
        let sent = self.tick();
        let producers = ongoing_producers(source).await;
        let received = self.tick();

        for producer_id in producers {
            self.listed.borrow_mut().push(OngoingTransaction {
                producer_id,
                began_before: received,
                lasted_past: sent,
            });
        }
    }

    async fn describe_transactions(&self, source: &Cluster, ids: &TransactionalIds) {
        let sent = self.tick();
        let transactions = ids.describe_ongoing(source).await;
        let received = self.tick();

        for transaction in transactions {
            let report = OngoingTransaction {
                producer_id: transaction.producer_id,
                began_before: received,
                lasted_past: sent,
            };
            self.record_ongoing(&transaction, report);
            self.record_topics(transaction);
        }
    }

    /// Records that a transaction was ongoing. Reports of the same transaction are merged, if it can be identified.
    fn record_ongoing(&self, transaction: &TransactionState<'_>, report: OngoingTransaction) {
        if transaction.transaction_start_time_ms <= 0 {
            self.listed.borrow_mut().push(report);
            return;
        }

        let key = TransactionKey {
            producer_id: transaction.producer_id,
            producer_epoch: transaction.producer_epoch,
            start_time: transaction.transaction_start_time_ms,
        };
        let mut described = self.described.borrow_mut();
        let merged = described.entry(key).or_insert(report);
        merged.lasted_past = merged.lasted_past.max(report.lasted_past);
    }

    fn record_topics(&self, transaction: TransactionState<'_>) {
        let mut topics = self.topics.borrow_mut();

        for written in transaction.topics {
            if written.topic != OFFSETS_TOPIC {
                let producer_topics = topics.entry(transaction.producer_id).or_default();
                producer_topics.insert(written.topic.into_owned());
            }
        }
    }

    /// Adds all that was learned about transactions to `sample`.
    pub(super) fn add_transactions_to(self, sample: &mut SourceSample) {
        sample.timeline.ongoing = self.listed.into_inner();
        sample
            .timeline
            .ongoing
            .extend(self.described.into_inner().into_values());
        sample.transaction_topics = self.topics.into_inner();
    }
}

/// Raises each partition's end offset to the highest that an earlier round has. A request may overtake an earlier one.
/// The timeline counts a round as complete only with its predecessors, so each round may take on their offsets.
fn make_ends_monotonic(rounds: &mut [Round]) {
    let mut highest_ends: BTreeMap<TopicPartition, i64> = BTreeMap::new();
    for round in rounds {
        for (name, end) in &mut round.ends {
            let highest = highest_ends.entry(name.clone()).or_default();
            *highest = (*highest).max(*end);
            *end = *highest;
        }
    }
}
