//! Handles AddPartitionsToTxn and AddOffsetsToTxn, which add partitions to a transaction.

use crate::entry::{State, TransactionMetadata};
use crate::waiting_requests::{AddPartitionsParams, Request};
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
        if self
            .entries
            .get(&add.id)
            .is_some_and(|entry| entry.is_starting_before_markers(add.producer))
        {
            let id = TransactionalId::clone(&add.id);
            return self.park_request(now, ticket, &id, Request::Add(add), effects);
        }
        let entry = match self.validated_entry(&add.id, add.producer) {
            Err(error)
                if add.is_from_partition_leader()
                    && self.is_stale_coordinator(&add.id, add.producer) =>
            {
                let reason = format!(
                    "another coordinator has newer state for this transactional ID: {}",
                    error.message
                );
                return effects.reply(
                    ticket,
                    Err(ApiError::new(ErrorCode::NotCoordinator, reason)),
                );
            }
            Ok(entry) => entry,
            Err(error) => return effects.reply(ticket, Err(error)),
        };
        let is_open = entry.state == State::Ongoing;
        let has = |(topic, partition): &(Box<str>, i32)| {
            is_open && entry.contains_partition(topic, *partition)
        };
        let known: Vec<bool> = add.partitions.iter().map(has).collect();
        let codes = if add.verify_only {
            // For a partition that is not in the transaction, return TRANSACTION_ABORTABLE, which makes the client
            // abort the transaction and start a new one.
            let code = |known: &bool| {
                if *known {
                    ErrorCode::None
                } else {
                    ErrorCode::TransactionAbortable
                }
            };
            known.iter().map(code).collect()
        } else {
            if known.contains(&false) {
                let entry = with_partitions(entry.clone(), now, &add);
                self.store_entry(&add.id, entry, effects);
                self.schedule_timeout(now, &add.id, effects);
            }
            vec![ErrorCode::None; add.partitions.len()]
        };
        effects.reply(ticket, Ok(TxnReply::Partitions(codes)));
    }

    /// Returns whether the given producer epoch is higher than any that this coordinator has issued. Only a newer
    /// coordinator can have issued such an epoch, so this coordinator has been replaced without knowing it yet.
    ///
    /// Kafka lacks this check, and needlessly fences the producer if a partition leader sends the request to the old
    /// coordinator.
    fn is_stale_coordinator(&self, id: &str, (producer_id, epoch): ProducerIdAndEpoch) -> bool {
        let known = self.entries.get(id).map(TransactionMetadata::next_producer);
        known.is_some_and(|(known_id, newest)| known_id == producer_id && epoch > newest)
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
        let entry = self
            .entries
            .get(id)
            .filter(|entry| entry.producer.0 == producer_id);
        let Some(entry) = entry else {
            let reason = format!("producer {producer_id} is not assigned to this transactional ID");
            return Err(ApiError::new(ErrorCode::InvalidProducerIdMapping, reason));
        };
        // While a transaction is ending, reject the request even if its epoch matches. The current epoch may be the
        // maximum epoch, which is reserved for fencing and must never be used to write.
        if entry.producer.1 != epoch || entry.state.is_prepared() {
            let reason = format!(
                "the current epoch of producer {producer_id} is {}, not {epoch}",
                entry.producer.1
            );
            return Err(ApiError::new(ErrorCode::ProducerFenced, reason));
        }
        Ok(entry)
    }
}

fn with_partitions(
    mut entry: TransactionMetadata,
    now: CurrentTime,
    add: &AddPartitionsParams,
) -> TransactionMetadata {
    if entry.state != State::Ongoing {
        entry.started_at = now.wall;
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
    entry.updated_at = now.wall;
    entry.client_version = add.client_version;
    entry
}
