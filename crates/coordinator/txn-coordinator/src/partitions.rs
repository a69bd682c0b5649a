//! Handles AddPartitionsToTxn and AddOffsetsToTxn, which add partitions to a transaction.

use crate::entry::{State, TransactionMetadata};
use crate::requests::{AddPartitionsParams, Request};
use crate::{TransactionShardState, TransactionalId, TxnReply};
use coordinator_core::{CurrentTime, Effects, PendingRequestId, ProducerIdAndEpoch};
use types::{ApiError, ErrorCode};

impl AddPartitionsParams {
    /// Returns whether the request was sent by a partition leader that is handling a Produce request, rather than by
    /// the producer itself.
    fn is_from_partition_leader(&self) -> bool {
        self.verify_only || self.client_version >= 2
    }
}

impl TransactionShardState {
    /// Adds partitions to the producer's transaction, starting it if necessary. In verify-only mode, reports whether
    /// each partition is already part of it.
    ///
    /// # Errors
    ///
    /// The response carries INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED or CONCURRENT_TRANSACTIONS.
    pub fn add_partitions(
        &mut self,
        now: CurrentTime,
        ticket: PendingRequestId,
        add: AddPartitionsParams,
        effects: &mut Effects<TransactionShardState>,
    ) {
        // EndTxn responds before the markers are written, so the producer may already start its next transaction.
        if let Some(entry) = self.entries.get(&add.id)
            && entry.is_starting_before_markers(add.producer)
        {
            let id = TransactionalId::clone(&add.id);
            return self.park_request(now, ticket, &id, Request::Add(add), effects);
        }

        let entry = match self.validated_entry(&add.id, add.producer) {
            Ok(entry) => entry,
            Err(error) => return effects.reply(ticket, Err(self.rejection_for(&add, error))),
        };

        let mut codes = verify_partitions(entry, &add.partitions);
        let has_new_partitions = codes.iter().any(|code| *code != ErrorCode::None);
        if has_new_partitions && !add.verify_only {
            let entry = with_partitions(entry.clone(), now, &add);
            self.store_entry(&add.id, entry, effects);
            self.schedule_timeout(&add.id, effects);
            codes.fill(ErrorCode::None);
        }

        effects.reply(ticket, Ok(TxnReply::Partitions(codes)));
    }

    /// Returns the error for a request whose producer failed validation with `error`.
    fn rejection_for(&self, add: &AddPartitionsParams, error: ApiError) -> ApiError {
        if add.is_from_partition_leader() && self.is_stale_coordinator(&add.id, add.producer) {
            let reason = format!(
                "another coordinator has newer state for this transactional ID: {}",
                error.message
            );
            return ApiError::new(ErrorCode::NotCoordinator, reason);
        }
        error
    }

    /// Returns whether the given producer epoch is higher than any that this coordinator has issued. Only a newer
    /// coordinator can have issued such an epoch, so this coordinator has been replaced without knowing it yet.
    ///
    /// Kafka lacks this check, and needlessly fences the producer if a partition leader sends the request to the old
    /// coordinator.
    fn is_stale_coordinator(&self, id: &str, (producer_id, epoch): ProducerIdAndEpoch) -> bool {
        let Some(entry) = self.entries.get(id) else {
            return false;
        };

        let (issued_id, issued_epoch) = entry.next_producer();
        issued_id == producer_id && epoch > issued_epoch
    }

    /// Returns the entry of a transactional ID after validating the requesting producer.
    ///
    /// # Errors
    ///
    /// Returns INVALID_PRODUCER_ID_MAPPING if the transactional ID is unknown or has another producer ID, or
    /// PRODUCER_FENCED if the epoch does not match.
    fn validated_entry(
        &self,
        id: &str,
        (producer_id, epoch): ProducerIdAndEpoch,
    ) -> Result<&TransactionMetadata, ApiError> {
        let unassigned = || {
            let reason = format!("producer {producer_id} is not assigned to this transactional ID");
            ApiError::new(ErrorCode::InvalidProducerIdMapping, reason)
        };

        let entry = self.entries.get(id).ok_or_else(unassigned)?;
        let (current_id, current_epoch) = entry.producer;
        if current_id != producer_id {
            return Err(unassigned());
        }

        // While a transaction is ending, reject the request even if its epoch matches. The current epoch may be the
        // maximum epoch, which is reserved for fencing and must never be used to write.
        if current_epoch != epoch || entry.state.is_prepared() {
            let reason = format!(
                "the current epoch of producer {producer_id} is {current_epoch}, not {epoch}"
            );
            return Err(ApiError::new(ErrorCode::ProducerFenced, reason));
        }

        Ok(entry)
    }
}

/// Returns an error code for each partition, which is NONE if the partition is part of the open transaction.
fn verify_partitions(
    entry: &TransactionMetadata,
    partitions: &[(Box<str>, i32)],
) -> Vec<ErrorCode> {
    let is_open = entry.state == State::Ongoing;

    let mut codes = Vec::with_capacity(partitions.len());
    for (topic, partition) in partitions {
        if is_open && entry.contains_partition(topic, *partition) {
            codes.push(ErrorCode::None);
        } else {
            // This error makes the client abort the transaction and start a new one.
            codes.push(ErrorCode::TransactionAbortable);
        }
    }
    codes
}

/// Adds the request's partitions to the transaction, and starts it if it is not open yet.
fn with_partitions(
    mut entry: TransactionMetadata,
    now: CurrentTime,
    add: &AddPartitionsParams,
) -> TransactionMetadata {
    if entry.state != State::Ongoing {
        entry.started_at = now.cluster().stamp;
        entry.times_out_at = Some(now.monotonic.plus_millis(i64::from(entry.timeout_ms)));
        entry.partitions.clear();
    }

    for (topic, partition) in &add.partitions {
        entry
            .partitions
            .entry(topic.clone())
            .or_default()
            .insert(*partition);
    }

    entry.state = State::Ongoing;
    entry.updated_at = now.cluster().stamp;
    entry.client_version = add.client_version;
    entry
}
