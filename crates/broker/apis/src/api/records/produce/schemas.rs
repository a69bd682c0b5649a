//! Checks that records reference a registered schema, if the topic sets `confluent.value.schema.validation` or
//! `confluent.key.schema.validation`. If one record is invalid, its whole batch is rejected.
//! A producer may use a schema immediately after registering it on another node. Before rejecting a batch, this node
//! therefore reads the schema registry's topic to the end and checks the batch again.

use crate::Broker;
use crate::api::records::produce::target::{ProduceTargetResult, iter_partition_data};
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

        let rejection = validate_batch(broker, caller, &target.partition, bytes, &mut bytes_left);
        target.schema_error = rejection.map(Box::new);
    }
}

/// Returns why the batch is rejected, if its topic requires schemas. Ignores bytes that do not form a batch.
fn validate_batch(
    broker: &Broker,
    caller: &Caller,
    partition: &Partition,
    bytes: &[u8],
    bytes_left: &mut usize,
) -> Option<BatchRejection> {
    let (checks_keys, checks_values) = partition.requires_key_and_value_schemas();
    if !checks_keys && !checks_values {
        return None;
    }

    let (batch, _) = BatchView::parse(bytes).ok()?;
    let Some(schemas) = broker.schemas.get() else {
        let message =
            "the topic requires schema validation, but this node has not loaded any schemas yet";
        return Some(retriable_rejection(message.to_owned()));
    };

    let validator = schemas.record_validator(&partition.tp.topic, (checks_keys, checks_values));
    validate_records(&batch, validator, partition, caller, bytes_left)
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
    if !has_errors {
        return;
    }
    let Some(schemas) = broker.schemas.get() else {
        return;
    };

    let Err(error) = schemas.refresh().await else {
        validate_schemas(broker, caller, request, targets);
        return;
    };

    // The latest schemas might have accepted the rejected batches, so make the producer retry them.
    for target in targets.iter_mut().flatten() {
        if let Some(rejection) = &mut target.schema_error {
            **rejection =
                retriable_rejection(format!("failed to look up the topic's schemas: {error}"));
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

/// Returns a rejection if a record is invalid, or if the batch uses up `bytes_left`, the request's remaining budget.
fn validate_records(
    batch: &BatchView<'_>,
    mut validator: RecordValidator,
    partition: &Partition,
    caller: &Caller,
    bytes_left: &mut usize,
) -> Option<BatchRejection> {
    let mut record_errors = Vec::new();
    let mut record_index = 0;
    let visit = |record: &record::RecordView<'_>| {
        if let Some(reason) = validator(record) {
            record_errors.push((record_index, reason));
        }
        record_index += 1;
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

    invalid_records_rejection(batch, partition, record_errors)
}

/// Returns the rejection for the index and reason of each invalid record in `batch`, or `None` if there are none.
fn invalid_records_rejection(
    batch: &BatchView<'_>,
    partition: &Partition,
    record_errors: Vec<(u32, String)>,
) -> Option<BatchRejection> {
    let (_, first_reason) = record_errors.first()?;

    // Do not report a schema error for a batch with a bad checksum. Batch validation then reports it as corrupt, which
    // makes the producer retry.
    if batch.verify_crc().is_err() {
        return None;
    }

    let message = format!("a record for {} was rejected: {first_reason}", partition.tp);
    Some(BatchRejection {
        code: ErrorCode::InvalidRecord,
        message,
        record_errors,
    })
}
