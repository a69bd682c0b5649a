//! Holds requests that arrive while the previous transaction's markers are being written. Kafka rejects such requests,
//! and clients retry after 20 to 100 ms. Thalweg instead makes them wait until the markers are written, which takes a
//! few milliseconds.

use crate::requests::{Request, WaitingTxnRequest};
use crate::{Timer, TransactionShardState, TransactionalId, TxnReply};
use coordinator_core::{CurrentTime, Effects, PendingRequestId};
use types::{ApiError, ErrorCode};

/// Maximum time in ms that a request waits for transaction markers to be written. The limit is needed because markers
/// cannot be written while a partition has no leader.
const WAIT_MS_MAX: i64 = 1_000;
/// Maximum number of waiting requests per transactional ID. Further requests are rejected immediately.
const MAX_WAITING_REQUESTS: usize = 32;

impl TransactionShardState {
    /// Parks a request until the transaction of `id` completes.
    pub(crate) fn park_request(
        &mut self,
        now: CurrentTime,
        request_id: PendingRequestId,
        id: &TransactionalId,
        request: Request,
        effects: &mut Effects<TransactionShardState>,
    ) {
        let Some(entry) = self.entries.get_mut(id) else {
            return effects.reply(request_id, concurrent_txn_error());
        };
        if entry.waiting_requests.len() >= MAX_WAITING_REQUESTS {
            return effects.reply(request_id, concurrent_txn_error());
        }

        let deadline = now.monotonic.plus_millis(WAIT_MS_MAX);
        entry.waiting_requests.push(WaitingTxnRequest {
            request_id,
            deadline,
            request,
        });
        effects.schedule_timer(Timer::Id(TransactionalId::clone(id)), deadline);
    }

    /// Processes the requests that waited for the transaction to complete, in arrival order.
    pub(crate) fn process_waiting_requests(
        &mut self,
        now: CurrentTime,
        id: &TransactionalId,
        effects: &mut Effects<TransactionShardState>,
    ) {
        let Some(entry) = self.entries.get_mut(id) else {
            return;
        };

        for waiting in std::mem::take(&mut entry.waiting_requests) {
            let request_id = waiting.request_id;
            match waiting.request {
                Request::Init(init) => self.init_producer_id(now, request_id, init, effects),
                Request::Add(add) => self.add_partitions(now, request_id, add, effects),
                Request::End(end) => self.end_txn(now, request_id, &end, effects),
            }
        }
    }

    /// Rejects waiting requests whose deadline has passed.
    pub(crate) fn reject_expired_requests(
        &mut self,
        now: CurrentTime,
        id: &TransactionalId,
        effects: &mut Effects<TransactionShardState>,
    ) {
        let Some(entry) = self.entries.get_mut(id) else {
            return;
        };

        let expired = entry
            .waiting_requests
            .extract_if(.., |waiting| waiting.deadline <= now.monotonic);
        for waiting in expired {
            effects.reply(waiting.request_id, concurrent_txn_error());
        }
    }
}

fn concurrent_txn_error() -> Result<TxnReply, ApiError> {
    Err(ApiError::new(
        ErrorCode::ConcurrentTransactions,
        "the previous transaction has not completed in all of its partitions yet",
    ))
}
