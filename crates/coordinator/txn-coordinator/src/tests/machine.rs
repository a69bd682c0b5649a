//! Runs the randomized machine harness with producers that share two transactional IDs.
//!
//! Also checks that each transaction has only one outcome, and that no markers of the next transaction are written
//! before the previous one completes.

use super::producer;
use crate::{Add, End, Init, Markers, Partitions, Reply, Settings, Transactions};
use coordinator_core::testing::{Script, play};
use coordinator_core::{Effects, Now, Outcome, PendingRequestId, Transaction};
use std::collections::BTreeMap;
use types::{ProducerId, Refusal, SeededRng};

#[derive(Default)]
struct Producers {
    known: Vec<Transaction>,
    asked: BTreeMap<PendingRequestId, usize>,
    spare: i64,
    markers: Vec<Markers>,
    /// The outcome of each transaction, keyed by transactional ID and the producer ID and epoch in its markers.
    ended: BTreeMap<(String, Transaction), Outcome>,
}

const PRODUCERS: usize = 4;

fn id_of(client: usize) -> &'static str {
    if client.is_multiple_of(2) { "even" } else { "odd" }
}

impl Script for Producers {
    type Machine = Transactions;

    fn machine(&mut self) -> Transactions {
        self.known.resize(PRODUCERS, producer(-1, -1));
        Transactions::new(Settings::default(), 2)
    }

    fn act(
        &mut self,
        rng: &mut SeededRng,
        machine: &mut Transactions,
        now: Now,
        ticket: PendingRequestId,
        effects: &mut Effects<Transactions>,
    ) {
        let client = usize::try_from(rng.below(PRODUCERS as u64)).expect("few");
        let (id, it) = (id_of(client), self.known[client]);
        self.spare += 1;
        let spare = Some(ProducerId(self.spare));
        match rng.below(12) {
            0..2 => {
                self.asked.insert(ticket, client);
                let known = (rng.below(2) == 0 && it.0.0 >= 0).then_some(it);
                machine.init(now, ticket, Init { id: id.into(), timeout_ms: 5_000, known, spare }, effects);
            }
            2..6 => {
                let partition = i32::try_from(rng.below(3)).expect("few");
                let (verifies, partitions) = (rng.below(3) == 0, vec![("t".into(), partition)]);
                let add = Add { id: id.into(), producer: it, partitions, verifies, client_version: 2 };
                machine.add(now, ticket, add, effects);
            }
            6..8 => {
                self.asked.insert(ticket, client);
                let outcome = if rng.below(2) == 0 { Outcome::Commit } else { Outcome::Abort };
                machine.end(
                    now,
                    ticket,
                    &End { id: id.into(), producer: it, outcome, client_version: 2, spare },
                    effects,
                );
            }
            // Report marker results, sometimes twice and sometimes as failed.
            _ => {
                if !self.markers.is_empty() {
                    let at = usize::try_from(rng.below(self.markers.len() as u64)).expect("few");
                    let markers = self.markers[at].clone();
                    let (told, failed) = if rng.below(3) == 0 {
                        (Partitions::new(), markers.partitions.clone())
                    } else {
                        (markers.partitions.clone(), Partitions::new())
                    };
                    if rng.below(4) > 0 {
                        self.markers.remove(at);
                    }
                    machine.on_markers_written(now, &markers.id, markers.transaction, &told, &failed, effects);
                }
                effects.reply(ticket, Ok(Reply::NeedsProducerId));
            }
        }
    }

    fn hear(&mut self, ticket: PendingRequestId, reply: Result<Reply, Refusal>) {
        if let (Some(client), Ok(Reply::Producer(producer))) = (self.asked.remove(&ticket), reply) {
            self.known[client] = producer;
        }
    }

    fn carry_out(&mut self, markers: Markers) {
        let one = (markers.id.to_string(), markers.transaction);
        let known = *self.ended.entry(one).or_insert(markers.outcome);
        assert_eq!(known, markers.outcome, "{markers:?} ends twice");
        self.markers.push(markers);
    }

    fn restarted(&mut self) {
        self.asked.clear();
    }

    fn compare(&self, live: &Transactions, folded: &Transactions) -> Result<(), String> {
        let shown = |machine: &Transactions| -> Vec<_> {
            let all = machine.entries();
            all.map(|(id, entry)| (id.clone(), entry.producer, entry.state, entry.partitions.clone())).collect()
        };
        if shown(live) == shown(folded) { Ok(()) } else { Err(format!("{live:?}, in the log {folded:?}")) }
    }
}

#[test]
fn i13_transactions_satisfy_machine_invariants() {
    for seed in 0..200 {
        play(&mut Producers::default(), seed, 800);
    }
}
