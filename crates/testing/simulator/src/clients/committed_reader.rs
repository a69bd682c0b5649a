//! A simulated `read_committed` consumer. It repeatedly reads the transaction topic, which the transactional producers
//! write to, from the beginning.

use super::txn_producer::NUMBER_HEADER;
use super::{
    Client, InFlightRequests, SimClientContext, decode_response, is_stale_metadata_error,
    sessionless_fetch,
};
use crate::model::ConsumedTxnRecord;
use crate::negative_controls::InjectedBug;
use crate::partition_keys::partition_key;
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use protocol::wire::Records;
use record::Batches;
use record::control::ControlType;
use std::collections::BTreeSet;
use types::{ErrorCode, MonotonicTime, SeededRng, TopicIdPartition};

/// The decompression limit in bytes. The simulator's records are far smaller.
const RECORD_BYTES_MAX: usize = 1 << 20;

/// Builds a `read_committed` Fetch request.
pub(crate) fn committed_fetch(
    key: TopicIdPartition,
    epoch: i32,
    offset: i64,
) -> FetchRequest<'static> {
    FetchRequest {
        isolation_level: 1,
        ..sessionless_fetch(key, epoch, offset)
    }
}

/// Returns the committed records of a response from `position` on, and the next fetch offset. Like a real client, skips
/// the transactions that the broker lists as aborted.
pub(crate) fn committed_records(
    data: &PartitionData<'_>,
    position: i64,
) -> Result<(Vec<ConsumedTxnRecord>, i64), String> {
    let Records::Bytes(bytes) = &data.records else {
        return Ok((Vec::new(), position));
    };
    let mut ended: Vec<&AbortedTransaction> = data.aborted_transactions.iter().flatten().collect();
    ended.sort_by_key(|aborted| std::cmp::Reverse(aborted.first_offset));
    let (mut aborted, mut entries, mut next) = (BTreeSet::new(), Vec::new(), position);
    let mut scratch = Vec::new();
    for batch in Batches::new(bytes).map_while(Result::ok) {
        batch.verify_crc().map_err(|error| {
            format!(
                "invalid batch at offset {}: {error}",
                batch.header.base_offset
            )
        })?;
        next = next.max(batch.header.last_offset().0 + 1);
        while let Some(txn) =
            ended.pop_if(|aborted| aborted.first_offset <= batch.header.last_offset().0)
        {
            aborted.insert(txn.producer_id);
        }
        let producer = batch.header.producer_id.0;
        let is_aborted = batch.header.is_transactional() && aborted.contains(&producer);
        for record in batch
            .records(&mut scratch, RECORD_BYTES_MAX)
            .map_err(|error| error.to_string())?
        {
            let record = record.map_err(|error| error.to_string())?;
            if batch.header.is_control() {
                let is_abort =
                    record.key.and_then(ControlType::from_key) == Some(ControlType::Abort);
                if is_abort {
                    aborted.remove(&producer);
                }
            } else if !is_aborted && record.offset.0 >= position {
                let record_id = record
                    .headers()
                    .find(|(key, _)| key == NUMBER_HEADER)
                    .and_then(|(_, value)| value);
                let record_id = record_id
                    .and_then(|value| value.first_chunk::<8>())
                    .ok_or("a record is missing its number")?;
                let key = record
                    .key
                    .and_then(|key| key.first())
                    .ok_or("a record is missing its key")?;
                let (record_id, is_tombstone) =
                    (u64::from_be_bytes(*record_id), record.value.is_none());
                entries.push(ConsumedTxnRecord {
                    offset: record.offset.0,
                    record_id,
                    key: *key,
                    is_tombstone,
                });
            }
        }
    }
    Ok((entries, next))
}

/// A `read_committed` consumer.
pub(crate) struct ReadCommittedConsumer {
    rng: SeededRng,
    /// Tracks the partition and offset of the in-flight fetch.
    in_flight: InFlightRequests<(i32, i64)>,
    partition: i32,
    position: i64,
    idle_until: MonotonicTime,
}

impl ReadCommittedConsumer {
    pub(crate) fn new(number: usize, rng: SeededRng) -> ReadCommittedConsumer {
        let in_flight = InFlightRequests::new(format!("auditor-{number}"));
        ReadCommittedConsumer {
            rng,
            in_flight,
            partition: 0,
            position: 0,
            idle_until: MonotonicTime(0),
        }
    }

    /// Moves to the beginning of the next partition.
    fn next_partition(&mut self, partitions: i32) {
        (self.partition, self.position) = ((self.partition + 1) % partitions.max(1), 0);
    }

    fn on_partition_data(
        &mut self,
        cx: &mut SimClientContext<'_>,
        (partition, position): (i32, i64),
        data: &PartitionData<'_>,
    ) {
        let Some((topic_id, partitions)) = cx.model.transactions.topic else {
            return;
        };
        let may_be_corrupt = cx
            .model
            .damage_in_response(partition_key(topic_id, partition), cx.now)
            .is_some();
        match ErrorCode::from_code(data.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::KafkaStorageError | ErrorCode::NotLeaderOrFollower) => return,
            Some(ErrorCode::CorruptMessage) if may_be_corrupt => return,
            code if is_stale_metadata_error(cx, code) => return,
            other => {
                return cx.model.record_violation(format!(
                    "Fetch of the ledger topic at {position} failed with {other:?}"
                ));
            }
        }
        match committed_records(data, position) {
            Ok((entries, next)) => {
                cx.model.event_counts.read_committed += entries.len() as u64;
                let found = cx
                    .model
                    .transactions
                    .check_fetched_records(partition, &entries);
                cx.model.record_if_violation(
                    found.map_err(|reason| format!("ledger partition {partition}: {reason}")),
                );
                self.position = next;
                if next == position {
                    self.next_partition(partitions);
                }
            }
            Err(reason) if may_be_corrupt => drop(reason),
            Err(reason) => cx.model.record_violation(format!(
                "ledger partition {partition} at {position}: {reason}"
            )),
        }
    }
}

impl Client for ReadCommittedConsumer {
    fn maybe_send_requests(&mut self, cx: &mut SimClientContext<'_>) {
        self.in_flight.check_timeout(cx);
        if cx.should_disconnect
            || cx.is_run_ending
            || self.in_flight.len() > 0
            || cx.now < self.idle_until
        {
            return;
        }
        self.idle_until = cx.now.plus_millis(self.rng.below(30) as i64);
        let Some((topic_id, _)) = cx.model.transactions.topic else {
            return;
        };
        let isolation_level = i8::from(cx.control != Some(InjectedBug::UncommittedRead));
        let key = partition_key(topic_id, self.partition);
        let epoch = cx.model.leader_epoch(key);
        let request = FetchRequest {
            isolation_level,
            ..committed_fetch(key, epoch, self.position)
        };
        self.in_flight
            .send(cx, 16, &request, (self.partition, self.position));
    }

    fn on_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, context)) = self.in_flight.pop_oldest() else {
            return;
        };
        match decode_response::<FetchRequest<'_>>(frame, version) {
            Ok(response) => match response
                .responses
                .first()
                .and_then(|topic| topic.partitions.first())
            {
                Some(data) => self.on_partition_data(cx, context, data),
                None => cx.model.record_violation(
                    "the Fetch response for the ledger topic is missing its partition".to_owned(),
                ),
            },
            Err(reason) => cx.model.record_violation(reason),
        }
    }

    fn on_disconnect(&mut self, cx: &mut SimClientContext<'_>) {
        drop(self.in_flight.drain());
        self.idle_until = cx.now.plus_millis(self.rng.below(100) as i64);
    }

    fn pending_work(&self) -> Option<String> {
        (self.in_flight.len() > 0)
            .then(|| format!("{} is waiting for a response", self.in_flight.name))
    }
}
