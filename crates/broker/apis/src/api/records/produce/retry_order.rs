//! Keeps a batch from overtaking an earlier one that this node has refused, while the partition's log does not know
//! their producer. See [`RefusedBatches`](crate::request::refused_batches::RefusedBatches).

use crate::Broker;
use crate::request::refused_batches::{SequenceScope, TopicKey};
use partition::partition::Partition;
use protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use protocol::wire::Records;
use record::BatchHeader;
use std::sync::Arc;
use types::{ApiError, ErrorCode, Uuid};

/// The length in bytes of the longest valid topic name.
const MAX_TOPIC_NAME_BYTES: usize = 249;

/// Remembers a batch that was refused with `code`, if its producer will send it again.
#[cold]
pub(super) fn on_refused(
    broker: &Broker,
    topic: &TopicProduceData<'_>,
    data: &PartitionProduceData<'_>,
    code: ErrorCode,
) {
    // The Java producer splits a batch that is too large, and sends the parts with the same sequence numbers.
    let is_sent_again = code.is_retriable() || code == ErrorCode::MessageTooLarge;
    if !is_sent_again || topic.name.len() > MAX_TOPIC_NAME_BYTES {
        return;
    }

    let Records::Bytes(bytes) = &data.records else {
        return;
    };
    let Some(header) = BatchHeader::parse(bytes).ok().filter(has_sequence) else {
        return;
    };

    let topic = if topic.topic_id == Uuid::ZERO {
        TopicKey::Name(Arc::from(&*topic.name))
    } else {
        TopicKey::Id(topic.topic_id)
    };
    let scope = scope_of(&header, topic, data.index);

    let now = broker.context.clock.monotonic();
    broker
        .refused_batches
        .record(scope, header.base_sequence, now);
}

/// Checks that a batch may be appended before the batches that were refused.
///
/// # Errors
///
/// Returns OUT_OF_ORDER_SEQUENCE_NUMBER, as the log does for a producer that it knows. A client that still has an
/// earlier batch to retry then retries this one too. If the partition would refuse any batch, returns that error.
#[cold]
pub(super) fn check(
    broker: &Broker,
    partition: &Partition,
    header: &BatchHeader,
) -> Result<(), ApiError> {
    let now = broker.context.clock.monotonic();
    let sequence = header.base_sequence;
    let refused = scopes_in(broker, partition, header)
        .find_map(|scope| broker.refused_batches.find_earlier(&scope, sequence, now));
    let Some(refused) = refused else {
        return Ok(());
    };

    // Another leader may have accepted the refused batch meanwhile, which only the log can tell.
    let id = header.producer_id;
    if partition.knows_producer(id)? {
        return Ok(());
    }

    let reason = format!(
        "out-of-order sequence {sequence} from producer {id}; its batch with sequence {refused} was refused and must \
         be sent again first"
    );
    Err(ApiError::new(ErrorCode::OutOfOrderSequenceNumber, reason))
}

/// Forgets the refusals of an appended batch's producer. They must not apply again if the log forgets that producer.
#[cold]
pub(super) fn on_appended(broker: &Broker, partition: &Partition, header: &BatchHeader) {
    let now = broker.context.clock.monotonic();

    for scope in scopes_in(broker, partition, header) {
        broker.refused_batches.forget(&scope, now);
    }
}

/// Returns whether a batch is from an idempotent producer.
pub(super) fn has_sequence(header: &BatchHeader) -> bool {
    header.has_producer_id() && header.base_sequence >= 0
}

/// Returns the scope of a batch by topic name and by topic ID, because a client may use either in each request.
fn scopes_in(
    broker: &Broker,
    partition: &Partition,
    header: &BatchHeader,
) -> impl Iterator<Item = SequenceScope> {
    let name = &partition.tp.topic;
    let image = broker.context.quorum.borrow_image();
    let by_id = image
        .topics()
        .by_name(name)
        .map(|topic| TopicKey::Id(topic.id()));

    std::iter::once(TopicKey::Name(Arc::clone(name)))
        .chain(by_id)
        .map(|topic| scope_of(header, topic, partition.tp.partition.0))
}

fn scope_of(header: &BatchHeader, topic: TopicKey, partition: i32) -> SequenceScope {
    SequenceScope {
        producer_id: header.producer_id,
        producer_epoch: header.producer_epoch,
        partition,
        topic,
    }
}
