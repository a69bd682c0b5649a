//! Checks that records reference a registered schema, if the topic sets `confluent.value.schema.validation` or
//! `confluent.key.schema.validation`. If one record is invalid, its whole batch is rejected.
//! A producer may use a schema immediately after registering it on another node. Before rejecting a batch, this node
//! therefore reads the schema registry's topic to the end and checks the batch again.

use super::{ProduceTargetResult, iter_partition_data};
use crate::Broker;
use crate::request::caller::Caller;
use crate::request::schemas::RecordValidator;
use partition::partition::Partition;
use protocol::messages::produce_request::ProduceRequest;
use protocol::wire::Records;
use record::{BatchRejection, BatchView, MAX_DECOMPRESSED_BATCH_BYTES};
use std::ops::ControlFlow;
use types::ErrorCode;

/// The maximum number of record errors in the response for one batch.
const RECORD_ERRORS_MAX: usize = 100;

/// Sets or clears each target's schema error, based on the schemas that this node currently knows.
pub(super) fn validate_schemas(
    broker: &Broker,
    caller: &Caller,
    request: &ProduceRequest<'_>,
    targets: &mut [ProduceTargetResult],
) {
    // Apply one decompression limit to all batches of the request together, as batch validation does. The limit is the
    // same as for a single batch.
    let mut bytes_left = MAX_DECOMPRESSED_BATCH_BYTES;
    for (data, resolved) in iter_partition_data(request).zip(targets) {
        // Only schemas are checked here. Any other problem with a batch is reported by the append.
        let (Records::Bytes(bytes), Ok(target)) = (&data.records, resolved) else {
            continue;
        };
        let (partition, parts) = (
            &target.partition,
            target.partition.requires_key_and_value_schemas(),
        );
        let batch = (parts != (false, false))
            .then(|| BatchView::parse(bytes).ok())
            .flatten();
        let rejection = batch.and_then(|(batch, _)| match broker.schemas.get() {
            Some(schemas) => validate_records(
                &batch,
                schemas.record_validator(&partition.tp.topic, parts),
                partition,
                caller,
                &mut bytes_left,
            ),
            None => Some(retriable_rejection(
                "the topic requires schema validation, but this node has not loaded any schemas yet".to_owned(),
            )),
        });
        target.schema_error = rejection.map(Box::new);
    }
}

/// If schema validation rejected a batch, loads the latest schemas and validates again.
pub(super) async fn refresh_schemas_and_recheck(
    broker: &Broker,
    caller: &Caller,
    request: &ProduceRequest<'_>,
    targets: &mut [ProduceTargetResult],
) {
    let has_errors = targets
        .iter()
        .flatten()
        .any(|target| target.schema_error.is_some());
    let Some(schemas) = broker.schemas.get().filter(|_| has_errors) else {
        return;
    };
    match schemas.refresh().await {
        Ok(()) => validate_schemas(broker, caller, request, targets),
        Err(error) => {
            for rejection in targets
                .iter_mut()
                .flatten()
                .filter_map(|target| target.schema_error.as_mut())
            {
                **rejection =
                    retriable_rejection(format!("failed to look up the topic's schemas: {error}"));
            }
        }
    }
}

/// Returns a rejection that makes producers retry the batch.
fn retriable_rejection(message: String) -> BatchRejection {
    BatchRejection {
        code: ErrorCode::NotEnoughReplicas,
        message,
        record_errors: Vec::new(),
    }
}

fn validate_records(
    batch: &BatchView<'_>,
    mut validator: RecordValidator,
    partition: &Partition,
    caller: &Caller,
    bytes_left: &mut usize,
) -> Option<BatchRejection> {
    let (mut record_errors, mut index) = (Vec::new(), 0);
    let visit = |record: &record::RecordView<'_>| {
        record_errors.extend(validator(record).map(|reason| (index, reason)));
        index += 1;
        *bytes_left = bytes_left.saturating_sub(record.size());
        let should_continue = *bytes_left > 0 && record_errors.len() < RECORD_ERRORS_MAX;
        if should_continue {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };
    let record_bytes_max = partition.max_decompressed_bytes();
    // Unreadable records are rejected later, by batch validation.
    let read = batch.for_each_record(&mut caller.validation_buffers(), record_bytes_max, visit);
    if read.is_ok() && *bytes_left == 0 {
        let message =
            "the request has too much record data for schema validation; send smaller requests"
                .to_owned();
        return Some(BatchRejection {
            code: ErrorCode::MessageTooLarge,
            message,
            record_errors: Vec::new(),
        });
    }
    // Do not report a schema error for a batch with a bad checksum. Batch validation then reports it as corrupt, which
    // makes the producer retry.
    let first = record_errors
        .first()
        .filter(|_| batch.verify_crc().is_ok())?;
    let message = format!("a record for {} was rejected: {}", partition.tp, first.1);
    Some(BatchRejection {
        code: ErrorCode::InvalidRecord,
        message,
        record_errors,
    })
}
