//! Randomized tests of the transaction coordinator, with producers that compete for two transactional IDs.
//!
//! They also check that each transaction has only one outcome, and that a transaction's markers are not written until
//! the previous transaction has completed.

use super::producer;
use crate::{
    AddPartitionsParams, EndTxnParams, InitProducerIdParams, Partitions, Settings,
    TransactionShardState, TxnMarkerWrite, TxnReply,
};
use coordinator_core::testing::{TestDriver, run_random_steps};
use coordinator_core::{
    CurrentTime, Effects, PendingRequestId, ProducerIdAndEpoch, TransactionOutcome,
};
use std::collections::BTreeMap;
use types::{ApiError, ProducerId, SeededRng};

#[derive(Default)]
struct ProducerDriver {
    producers: Vec<ProducerIdAndEpoch>,
    pending_requests: BTreeMap<PendingRequestId, usize>,
    next_producer_id: i64,
    markers: Vec<TxnMarkerWrite>,
    /// The outcome of each transaction, keyed by transactional ID and the producer ID and epoch in its markers.
    outcomes: BTreeMap<(String, ProducerIdAndEpoch), TransactionOutcome>,
}

const PRODUCER_COUNT: usize = 4;

fn transactional_id(client: usize) -> &'static str {
    if client.is_multiple_of(2) {
        "even"
    } else {
        "odd"
    }
}

impl TestDriver for ProducerDriver {
    type Machine = TransactionShardState;

    fn new_machine(&mut self) -> TransactionShardState {
        self.producers.resize(PRODUCER_COUNT, producer(-1, -1));
        TransactionShardState::new(Settings::default(), 2)
    }

    fn send_random_request(
        &mut self,
        rng: &mut SeededRng,
        machine: &mut TransactionShardState,
        now: CurrentTime,
        ticket: PendingRequestId,
        effects: &mut Effects<TransactionShardState>,
    ) {
        let client = usize::try_from(rng.below(PRODUCER_COUNT as u64)).expect("few");
        let (id, producer) = (transactional_id(client), self.producers[client]);
        self.next_producer_id += 1;
        let new_producer_id = Some(ProducerId(self.next_producer_id));
        match rng.below(12) {
            0..2 => {
                self.pending_requests.insert(ticket, client);
                let current_producer = (rng.below(2) == 0 && producer.0.0 >= 0).then_some(producer);
                machine.init_producer_id(
                    now,
                    ticket,
                    InitProducerIdParams {
                        id: id.into(),
                        timeout_ms: 5_000,
                        current_producer,
                        new_producer_id,
                    },
                    effects,
                );
            }
            2..6 => {
                let partition = i32::try_from(rng.below(3)).expect("few");
                let (verify_only, partitions) = (rng.below(3) == 0, vec![("t".into(), partition)]);
                let add = AddPartitionsParams {
                    id: id.into(),
                    producer,
                    partitions,
                    verify_only,
                    client_version: 2,
                };
                machine.add_partitions(now, ticket, add, effects);
            }
            6..8 => {
                self.pending_requests.insert(ticket, client);
                let outcome = if rng.below(2) == 0 {
                    TransactionOutcome::Commit
                } else {
                    TransactionOutcome::Abort
                };
                machine.end_txn(
                    now,
                    ticket,
                    &EndTxnParams {
                        id: id.into(),
                        producer,
                        outcome,
                        client_version: 2,
                        new_producer_id,
                    },
                    effects,
                );
            }
            // Report the result of a marker write to the coordinator. Some writes are reported as failed, and some
            // results are reported twice.
            _ => {
                if !self.markers.is_empty() {
                    let at = usize::try_from(rng.below(self.markers.len() as u64)).expect("few");
                    let markers = self.markers[at].clone();
                    let (written, failed) = if rng.below(3) == 0 {
                        (Partitions::new(), markers.partitions.clone())
                    } else {
                        (markers.partitions.clone(), Partitions::new())
                    };
                    if rng.below(4) > 0 {
                        self.markers.remove(at);
                    }
                    machine.on_markers_written(
                        now,
                        &markers.id,
                        markers.transaction,
                        &written,
                        &failed,
                        effects,
                    );
                }
                effects.reply(ticket, Ok(TxnReply::NeedsProducerId));
            }
        }
    }

    fn on_response(&mut self, ticket: PendingRequestId, reply: Result<TxnReply, ApiError>) {
        if let (Some(client), Ok(TxnReply::Producer(producer))) =
            (self.pending_requests.remove(&ticket), reply)
        {
            self.producers[client] = producer;
        }
    }

    fn on_action(&mut self, markers: TxnMarkerWrite) {
        let one = (markers.id.to_string(), markers.transaction);
        let known = *self.outcomes.entry(one).or_insert(markers.outcome);
        assert_eq!(
            known, markers.outcome,
            "{markers:?} has two different outcomes"
        );
        self.markers.push(markers);
    }

    fn on_restart(&mut self) {
        self.pending_requests.clear();
    }

    fn check_same_state(
        &self,
        live: &TransactionShardState,
        folded: &TransactionShardState,
    ) -> Result<(), String> {
        let summarize = |machine: &TransactionShardState| -> Vec<_> {
            let all = machine.entries();
            all.map(|(id, entry)| {
                (
                    id.clone(),
                    entry.producer,
                    entry.state,
                    entry.partitions.clone(),
                )
            })
            .collect()
        };
        if summarize(live) == summarize(folded) {
            Ok(())
        } else {
            Err(format!(
                "the live state is {live:?}, but the log gives {folded:?}"
            ))
        }
    }
}

#[test]
fn transactions_keep_invariants_under_random_operations() {
    for seed in 0..200 {
        run_random_steps(&mut ProducerDriver::default(), seed, 800);
    }
}
