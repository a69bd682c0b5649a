//! Topics whose records have to name a schema of theirs (`confluent.value.schema.validation`, and the same for keys):
//! a batch with any other record is refused whole, before anything of it is appended.
//!
//! A producer registers a schema and writes with it at once, so what is not known here may be known elsewhere: before
//! a batch is refused the registry is read to its end.

use super::{find, may_write};
use crate::broker::Broker;
use crate::partitions::partition::Partition;
use crate::request::caller::Caller;
use crate::request::schemas::Judge;
use protocol::messages::produce_request::ProduceRequest;
use protocol::wire::Records;
use record::{BatchView, DECOMPRESSED_BATCH_BYTES_MAX, Rejection};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use types::ErrorCode;

/// More single errors than this say nothing new, and each costs memory.
const RECORD_ERRORS_MAX: usize = 100;

/// Batches that are refused for their schemas, by topic and partition as they stand in the request.
pub(super) type Refused = BTreeMap<(usize, usize), Rejection>;

/// A look at the schemas that a request's records name.
#[derive(Default)]
pub(super) struct Check {
    pub(super) refused: Refused,
    /// A record that is refused may be right by now.
    is_open: bool,
}

impl Check {
    /// By the schemas that are known here. On most nodes no topic asks for any, and this is one look at a field.
    pub(super) fn of(broker: &Broker, caller: &Caller, request: &ProduceRequest<'_>) -> Check {
        if !broker.partitions.want_schemas() {
            return Check::default();
        }
        let refused = look(broker, caller, request);
        Check { is_open: !refused.is_empty(), refused }
    }

    pub(super) fn is_settled(&self) -> bool {
        !self.is_open
    }

    /// Looks again, by all schemas that were registered until now.
    pub(super) async fn settle(&mut self, broker: &Broker, caller: &Caller, request: &ProduceRequest<'_>) {
        let Some(schemas) = broker.schemas.get().filter(|_| self.is_open) else { return };
        match schemas.catch_up().await {
            Ok(()) => self.refused = look(broker, caller, request),
            Err(why) => self.refused.values_mut().for_each(|rejection| {
                // Producers send the batch again after this error.
                let message = format!("the schemas of its topic cannot be looked up now: {why}");
                *rejection = Rejection { code: ErrorCode::NotEnoughReplicas, message, record_errors: Vec::new() };
            }),
        }
        self.is_open = false;
    }
}

fn look(broker: &Broker, caller: &Caller, request: &ProduceRequest<'_>) -> Refused {
    let mut refused = Refused::new();
    // As for the validation of batches: one request does not make a node look through more than one batch may hold.
    let mut bytes_left = DECOMPRESSED_BATCH_BYTES_MAX;
    for (at, topic) in request.topic_data.iter().enumerate() {
        for (index, data) in topic.partition_data.iter().enumerate() {
            // Whatever else is wrong is told when the batch is appended.
            let Records::Bytes(bytes) = &data.records else { continue };
            let Ok(partition) = find(broker, caller, topic, data) else { continue };
            let parts = partition.wants_schemas();
            if parts == (false, false) || may_write(broker, caller, topic).is_err() {
                continue;
            }
            let Ok((batch, _)) = BatchView::parse(bytes) else { continue };
            let rejection = match broker.schemas.get() {
                Some(schemas) => {
                    let judge = schemas.judge(&partition.tp.topic, parts);
                    judged(&batch, judge, &partition, caller, &mut bytes_left)
                }
                None => Some(Rejection {
                    code: ErrorCode::NotEnoughReplicas,
                    message: "the topic's records have to name schemas, and this node knows none yet".to_owned(),
                    record_errors: Vec::new(),
                }),
            };
            refused.extend(rejection.map(|rejection| ((at, index), rejection)));
        }
    }
    refused
}

fn judged(
    batch: &BatchView<'_>,
    mut judge: Judge,
    partition: &Partition,
    caller: &Caller,
    bytes_left: &mut usize,
) -> Option<Rejection> {
    let (mut record_errors, mut index) = (Vec::new(), 0);
    let visit = |record: &record::RecordView<'_>| {
        record_errors.extend(judge(record).map(|why| (index, why)));
        index += 1;
        *bytes_left = bytes_left.saturating_sub(record.size());
        let goes_on = *bytes_left > 0 && record_errors.len() < RECORD_ERRORS_MAX;
        if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    let record_bytes_max = partition.decompressed_bytes_max();
    // Records that cannot be read are refused by the validation of the batch.
    let read = batch.for_each_record(&mut caller.scratch(), record_bytes_max, visit);
    if read.is_ok() && *bytes_left == 0 {
        let message = "the records of one request are too many to look at their schemas: send less at once".to_owned();
        return Some(Rejection { code: ErrorCode::MessageTooLarge, message, record_errors: Vec::new() });
    }
    // Damage on the way is told as such: the producer sends the batch again.
    let first = record_errors.first().filter(|_| batch.verify_crc().is_ok())?;
    let message = format!("a record of {} is refused: {}", partition.tp, first.1);
    Some(Rejection { code: ErrorCode::InvalidRecord, message, record_errors })
}
