//! Measures the memory used by a transactional ID with an open transaction. Runs in its own process because it counts
//! the entire heap.

use coordinator_core::{CurrentTime, Effects, PendingRequestId, Shard};
use thalweg_txn_coordinator::{
    AddPartitionsParams, InitProducerIdParams, Settings, TransactionShardState, TransactionalId,
    TxnReply,
};
use types::{MonotonicTime, Offset, ProducerId, Timestamp};

#[global_allocator]
static ALLOCATOR: counting_allocator::CountingAllocator = counting_allocator::CountingAllocator;

const TRANSACTIONAL_ID_COUNT: i64 = 100_000;
const BYTES_MAX: i64 = 1_024;
const NOW: CurrentTime = CurrentTime {
    monotonic: MonotonicTime(1),
    wall: Timestamp(1_000_000),
    correction: coordinator_core::ClockCorrection::NONE,
};

/// A transaction coordinator whose log commits records immediately and then discards them.
struct AutoCommitShard {
    shard: Shard<TransactionShardState>,
    end: i64,
    request_count: u64,
}

impl AutoCommitShard {
    fn send_request(
        &mut self,
        decide: impl FnOnce(
            &mut TransactionShardState,
            PendingRequestId,
            &mut Effects<TransactionShardState>,
        ),
    ) -> TxnReply {
        self.request_count += 1;
        let ticket = PendingRequestId(self.request_count);
        self.shard
            .run_operation(|machine, effects| decide(machine, ticket, effects));
        while let Some(batch) = self.shard.take_batch() {
            self.end += i64::try_from(batch.records.len()).expect("few");
            self.shard.on_appended(Offset(self.end));
            self.shard.on_high_watermark(Offset(self.end));
        }
        self.shard
            .take_ready_responses()
            .pop()
            .expect("answered")
            .reply
            .expect("the request should succeed")
    }
}

#[test]
fn open_transaction_uses_at_most_one_kilobyte() {
    let mut log = AutoCommitShard {
        shard: Shard::new(TransactionShardState::new(Settings::default(), 2)),
        end: 0,
        request_count: 0,
    };
    log.shard.finish_loading(NOW, Offset::ZERO, Offset::ZERO);
    let before = counting_allocator::live_bytes();
    for number in 0..TRANSACTIONAL_ID_COUNT {
        let id: TransactionalId = format!("an-application-of-average-name-{number}").into();
        let new_producer_id = Some(ProducerId(number));
        let init = InitProducerIdParams {
            id: TransactionalId::clone(&id),
            timeout_ms: 60_000,
            current_producer: None,
            new_producer_id,
        };
        let reply = log.send_request(|machine, ticket, effects| {
            machine.init_producer_id(NOW, ticket, init, effects)
        });
        let TxnReply::Producer(producer) = reply else {
            panic!("{reply:?}")
        };
        let partitions = vec![("a-topic-of-average-name".into(), 7)];
        let add = AddPartitionsParams {
            id,
            producer,
            partitions,
            verify_only: false,
            client_version: 2,
        };
        log.send_request(|machine, ticket, effects| {
            machine.add_partitions(NOW, ticket, add, effects)
        });
    }
    let each = (counting_allocator::live_bytes() - before) / TRANSACTIONAL_ID_COUNT;
    assert!(
        each <= BYTES_MAX,
        "{each} bytes for each of {TRANSACTIONAL_ID_COUNT} IDs"
    );
}
