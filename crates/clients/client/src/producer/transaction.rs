//! Producer transactions. A transaction writes records to several partitions and commits group offsets, and
//! `read_committed` consumers see either all of it or none of it.
//!
//! There are two protocols. With a finalized `transaction.version` of 2 (KIP-890), a partition is added implicitly by
//! the first record sent to it, and every EndTxn bumps the producer epoch. With older versions, each partition is first
//! added with AddPartitionsToTxn, and the epoch does not change.

use super::sequence::ProducerIdAndEpoch;
use crate::admin::{CommittedOffset, TopicPartition, group_by_topic};
use crate::client::{Client, OwnedConnectionPool};
use crate::consumer::GroupMetadata;
use crate::coordinator::CoordinatorKind;
use crate::error::Error;
use channel::ResponseFrame;
use parking_lot::Mutex;
use protocol::messages::add_offsets_to_txn_request::AddOffsetsToTxnRequest;
use protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use protocol::messages::end_txn_request::EndTxnRequest;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use protocol::wire::{Encode, Request};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Duration;
use types::{ProducerEpoch, ProducerId};

/// The name of the cluster feature whose finalized level selects the transaction protocol.
const TRANSACTION_VERSION_FEATURE: &str = "transaction.version";
const TRANSACTION_V2_LEVEL: i16 = 2;
/// The highest API versions that may be used with transaction version 1, the protocol before KIP-890.
const TV1_MAX_PRODUCE_VERSION: i16 = 11;
const TV1_MAX_ADD_PARTITIONS_VERSION: i16 = 3;
const TV1_MAX_END_TXN_VERSION: i16 = 4;
const TV1_MAX_OFFSET_COMMIT_VERSION: i16 = 4;
/// The last TxnOffsetCommit version that identifies topics by name.
const TOPIC_NAMES_MAX_VERSION: i16 = 5;
/// First InitProducerId version that carries the current producer ID and epoch (KIP-360).
const INIT_PID_BUMP_MIN_VERSION: i16 = 3;

/// Transaction settings of a producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionOptions {
    /// `transactional.id`. A newer producer with the same ID fences this one and aborts its open transaction.
    pub id: String,
    /// `transaction.timeout.ms`: a transaction open for longer is aborted. Brokers allow up to 15 minutes by default
    /// (`transaction.max.timeout.ms`).
    pub timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No transaction is open.
    Idle,
    /// The transaction takes records and offsets.
    Open,
    /// A commit or an abort has begun, and has not succeeded yet.
    Ending,
}

struct TransactionState {
    producer: ProducerIdAndEpoch,
    /// The cached node ID of the coordinator.
    coordinator: Option<i32>,
    phase: Phase,
    /// Whether the coordinator may already consider the transaction ongoing. If so, the producer must send EndTxn to
    /// finish it.
    is_started: bool,
    /// The partitions that were already added to the transaction with AddPartitionsToTxn. Not used with transaction
    /// version 2 (KIP-890).
    partitions: BTreeSet<types::TopicPartition>,
}

/// The transaction state of one producer.
pub(super) struct TransactionManager {
    client: Client,
    pool: OwnedConnectionPool,
    options: TransactionOptions,
    /// Whether Produce requests add partitions to the transaction implicitly (KIP-890).
    is_transaction_v2: bool,
    state: Mutex<TransactionState>,
}

impl TransactionManager {
    /// Initializes the transactional ID, fencing its previous producer.
    pub(super) async fn start(
        client: &Client,
        options: TransactionOptions,
    ) -> Result<TransactionManager, Error> {
        let feature_level = client
            .any_channel()
            .await?
            .feature_level(TRANSACTION_VERSION_FEATURE);

        let state = TransactionState {
            producer: (ProducerId::NONE, ProducerEpoch::NONE),
            coordinator: None,
            phase: Phase::Idle,
            is_started: false,
            partitions: BTreeSet::new(),
        };
        let transactions = TransactionManager {
            client: client.clone(),
            pool: client.new_pool(),
            options,
            is_transaction_v2: feature_level >= TRANSACTION_V2_LEVEL,
            state: Mutex::new(state),
        };

        transactions.bump_epoch().await?;
        Ok(transactions)
    }

    pub(super) fn id(&self) -> &str {
        &self.options.id
    }

    pub(super) fn producer_id_and_epoch(&self) -> ProducerIdAndEpoch {
        self.state.lock().producer
    }

    /// Returns the highest Produce version that the protocol in use allows.
    pub(super) fn produce_version_max(&self) -> i16 {
        if self.is_transaction_v2 {
            i16::MAX
        } else {
            TV1_MAX_PRODUCE_VERSION
        }
    }

    pub(super) fn begin(&self) -> Result<(), Error> {
        let mut state = self.state.lock();
        if state.phase != Phase::Idle {
            return Err(Error::IllegalState(
                "a transaction is already open: commit or abort it first",
            ));
        }
        state.phase = Phase::Open;
        Ok(())
    }

    /// Notes that records or offsets are about to be added to the current transaction. Fails if no transaction is open.
    pub(super) fn mark_transaction_started(&self) -> Result<(), Error> {
        let mut state = self.state.lock();

        let reason = match state.phase {
            Phase::Open => {
                state.is_started |= self.is_transaction_v2;
                return Ok(());
            }
            Phase::Idle => "no transaction is open: begin one first",
            Phase::Ending => "the transaction is being committed or aborted",
        };

        Err(Error::IllegalState(reason))
    }

    /// Sends InitProducerId with the current ID and epoch to obtain a new epoch.
    pub(super) async fn bump_epoch(&self) -> Result<(), Error> {
        let context = format!(
            "cannot get a producer ID for transactional ID {}",
            self.options.id
        );
        let current = self.producer_id_and_epoch();

        let attempt = async || {
            let request = |version| self.init_producer_id_request(version, current);
            let frame = self.send_to_coordinator(i16::MAX, request).await?;
            let response = frame.decode()?;
            self.check_coordinator_error(&context, response.error_code)?;

            Ok((
                ProducerId(response.producer_id),
                ProducerEpoch(response.producer_epoch),
            ))
        };
        let producer = self.client.with_retries(&context, attempt).await?;

        self.state.lock().producer = producer;
        Ok(())
    }

    fn init_producer_id_request(
        &self,
        version: i16,
        current: ProducerIdAndEpoch,
    ) -> InitProducerIdRequest<'_> {
        let (id, epoch) = if version >= INIT_PID_BUMP_MIN_VERSION {
            current
        } else {
            (ProducerId::NONE, ProducerEpoch::NONE)
        };

        InitProducerIdRequest {
            transactional_id: Some(Cow::Borrowed(&*self.options.id)),
            transaction_timeout_ms: i32::try_from(self.options.timeout.as_millis())
                .unwrap_or(i32::MAX),
            producer_id: id.0,
            producer_epoch: epoch.0,
            ..InitProducerIdRequest::default()
        }
    }

    /// Sends AddPartitionsToTxn for the partitions that are not in the transaction yet. Not needed with transaction
    /// version 2 (KIP-890).
    pub(super) async fn add_partitions(
        &self,
        partitions: &[types::TopicPartition],
    ) -> Result<(), Error> {
        if self.is_transaction_v2 {
            return Ok(());
        }

        let mut new_partitions = BTreeSet::new();
        let (id, epoch) = {
            let mut state = self.state.lock();
            for key in partitions {
                if !state.partitions.contains(key) {
                    new_partitions.insert(key.clone());
                }
            }
            if new_partitions.is_empty() {
                return Ok(());
            }

            // The coordinator may start the transaction even if its response is lost.
            state.is_started = true;
            state.producer
        };

        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: Cow::Borrowed(&*self.options.id),
            v3_and_below_producer_id: id.0,
            v3_and_below_producer_epoch: epoch.0,
            v3_and_below_topics: added_topics(&new_partitions),
            ..AddPartitionsToTxnRequest::default()
        };
        let frame = self
            .send_to_coordinator(TV1_MAX_ADD_PARTITIONS_VERSION, |_| request)
            .await?;

        for topic in &frame.decode()?.results_by_topic_v3_and_below {
            for result in &topic.results_by_partition {
                let context = format!(
                    "cannot add {}-{} to the transaction",
                    topic.name, result.partition_index
                );
                self.check_coordinator_error(&context, result.partition_error_code)?;
            }
        }

        self.state.lock().partitions.extend(new_partitions);
        Ok(())
    }

    /// Adds a group's offsets to the transaction.
    pub(super) async fn commit_offsets(
        &self,
        member: &GroupMetadata,
        offsets: &BTreeMap<TopicPartition, CommittedOffset>,
    ) -> Result<(), Error> {
        self.mark_transaction_started()?;

        let group = &*member.group;
        let context = format!("cannot commit offsets of group {group} in the transaction");
        let producer = self.producer_id_and_epoch();

        let attempt = async || {
            if !self.is_transaction_v2 {
                self.include_group(group, &context).await?;
            }
            self.send_txn_offset_commit(producer, member, offsets, &context)
                .await
        };
        self.client.with_retries(&context, attempt).await
    }

    /// Sends one TxnOffsetCommit request to the group's coordinator.
    async fn send_txn_offset_commit(
        &self,
        producer: ProducerIdAndEpoch,
        member: &GroupMetadata,
        offsets: &BTreeMap<TopicPartition, CommittedOffset>,
        context: &str,
    ) -> Result<(), Error> {
        let group = &*member.group;
        let node = self
            .client
            .find_coordinator(CoordinatorKind::Group, group)
            .await?;
        let channel = self.client.channel(*self.pool, node).await?;

        // The request version tells the coordinator which transaction protocol is in use (KIP-890).
        let newest = if self.is_transaction_v2 {
            TOPIC_NAMES_MAX_VERSION
        } else {
            TV1_MAX_OFFSET_COMMIT_VERSION
        };
        let version = channel.negotiate_version::<TxnOffsetCommitRequest<'_>>(0..=newest)?;

        let (id, epoch) = producer;
        let request = TxnOffsetCommitRequest {
            transactional_id: Cow::Borrowed(&*self.options.id),
            group_id: Cow::Borrowed(group),
            producer_id: id.0,
            producer_epoch: epoch.0,
            generation_id_or_member_epoch: member.generation,
            member_id: Cow::Borrowed(&member.member),
            group_instance_id: member.instance.as_deref().map(Cow::Borrowed),
            topics: offset_topics(offsets),
            ..TxnOffsetCommitRequest::default()
        };
        let frame = channel.send(&request, version).await?;

        for topic in &frame.decode()?.topics {
            for result in &topic.partitions {
                let context = format!("{context}, {}-{}", topic.name, result.partition_index);
                Error::check_error_code(context, result.error_code, None)?;
            }
        }
        Ok(())
    }

    async fn include_group(&self, group: &str, context: &str) -> Result<(), Error> {
        let (id, epoch) = self.producer_id_and_epoch();
        let request = AddOffsetsToTxnRequest {
            transactional_id: Cow::Borrowed(&*self.options.id),
            producer_id: id.0,
            producer_epoch: epoch.0,
            group_id: Cow::Borrowed(group),
            ..AddOffsetsToTxnRequest::default()
        };

        self.state.lock().is_started = true;
        let frame = self.send_to_coordinator(i16::MAX, |_| request).await?;
        self.check_coordinator_error(context, frame.decode()?.error_code)
    }

    /// Closes the transaction to further records and offsets. Fails if no transaction is open.
    pub(super) fn begin_ending(&self) -> Result<(), Error> {
        let mut state = self.state.lock();
        if state.phase == Phase::Idle {
            return Err(Error::IllegalState("no transaction is open"));
        }

        state.phase = Phase::Ending;
        Ok(())
    }

    /// Commits or aborts the transaction at the coordinator, unless the coordinator has never heard of it.
    pub(super) async fn end(&self, committed: bool) -> Result<(), Error> {
        if !self.state.lock().is_started {
            return Ok(());
        }

        let (id, epoch) = self.producer_id_and_epoch();
        let next_producer = self.send_end_txn(id, epoch, committed).await?;

        let mut state = self.state.lock();
        state.producer = next_producer;
        state.is_started = false;
        state.partitions.clear();

        Ok(())
    }

    /// Allows the next transaction, and returns its producer ID and epoch. Returns `None` if a concurrent commit or
    /// abort has already done so.
    pub(super) fn finish(&self) -> Option<ProducerIdAndEpoch> {
        let mut state = self.state.lock();
        if state.phase != Phase::Ending {
            return None;
        }

        state.phase = Phase::Idle;
        Some(state.producer)
    }

    /// Sends EndTxn. Returns the producer ID and epoch for the next transaction.
    async fn send_end_txn(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        committed: bool,
    ) -> Result<ProducerIdAndEpoch, Error> {
        let context = if committed {
            "cannot commit the transaction"
        } else {
            "cannot abort the transaction"
        };
        // The request version tells the coordinator which transaction protocol is in use (KIP-890).
        let newest = if self.is_transaction_v2 {
            i16::MAX
        } else {
            TV1_MAX_END_TXN_VERSION
        };

        let attempt = async || {
            let request = EndTxnRequest {
                transactional_id: Cow::Borrowed(&*self.options.id),
                producer_id: id.0,
                producer_epoch: epoch.0,
                committed,
                ..EndTxnRequest::default()
            };

            let frame = self.send_to_coordinator(newest, |_| request).await?;
            let response = frame.decode()?;
            self.check_coordinator_error(context, response.error_code)?;

            // Before transaction version 2, the response has no producer ID and the epoch stays the same.
            if response.producer_id == ProducerId::NONE.0 {
                return Ok((id, epoch));
            }
            Ok((
                ProducerId(response.producer_id),
                ProducerEpoch(response.producer_epoch),
            ))
        };

        self.client.with_retries(context, attempt).await
    }

    /// Sends a request to the coordinator, looking it up first if necessary.
    async fn send_to_coordinator<R: Request + Encode>(
        &self,
        newest: i16,
        request: impl FnOnce(i16) -> R,
    ) -> Result<ResponseFrame<R>, Error> {
        // Take the coordinator out of the cache, so that it is looked up again if it does not respond to this request.
        let cached = self.state.lock().coordinator.take();
        let node = match cached {
            Some(node) => node,
            None => {
                self.client
                    .find_coordinator(CoordinatorKind::Transactions, &self.options.id)
                    .await?
            }
        };

        let channel = self.client.channel(*self.pool, node).await?;
        let version = channel.negotiate_version::<R>(0..=newest)?;
        let frame = channel.send(&request(version), version).await?;

        self.state.lock().coordinator = Some(node);
        Ok(frame)
    }

    /// Converts an error code like [`Error::check_error_code`]. On an error, also clears the cached coordinator,
    /// because it may have moved.
    fn check_coordinator_error(&self, context: &str, code: i16) -> Result<(), Error> {
        if code != 0 {
            self.state.lock().coordinator = None;
        }
        Error::check_error_code(context, code, None)
    }
}

fn added_topics(partitions: &BTreeSet<types::TopicPartition>) -> Vec<AddPartitionsToTxnTopic<'_>> {
    let mut topics: Vec<AddPartitionsToTxnTopic<'_>> = Vec::new();

    for types::TopicPartition { topic, partition } in partitions {
        match topics.last_mut() {
            Some(last) if last.name == **topic => last.partitions.push(partition.0),
            _ => topics.push(AddPartitionsToTxnTopic {
                name: Cow::Borrowed(topic),
                partitions: vec![partition.0],
                ..AddPartitionsToTxnTopic::default()
            }),
        }
    }
    topics
}

fn offset_topics(
    offsets: &BTreeMap<TopicPartition, CommittedOffset>,
) -> Vec<TxnOffsetCommitRequestTopic<'_>> {
    let mut topics = Vec::new();

    for (name, partitions) in group_by_topic(offsets) {
        let mut topic = TxnOffsetCommitRequestTopic {
            name: Cow::Borrowed(name),
            ..TxnOffsetCommitRequestTopic::default()
        };
        for (partition, committed) in partitions {
            topic.partitions.push(TxnOffsetCommitRequestPartition {
                partition_index: partition,
                committed_offset: committed.offset,
                committed_leader_epoch: committed.leader_epoch,
                committed_metadata: Some(Cow::Borrowed(&committed.metadata)),
                ..TxnOffsetCommitRequestPartition::default()
            });
        }
        topics.push(topic);
    }

    topics
}
