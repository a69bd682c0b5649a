//! Checks cuts against random interleavings of producers and sampling, in which the real transactions are known.

use super::{PartitionCut, PartitionHistory, find_cut, is_idle_in_first_gap};
use protocol::messages::sync_mirror_replicas_response::TransactionFragment;
use std::collections::{BTreeMap, BTreeSet};
use types::SeededRng;

const PARTITIONS: usize = 4;
const ROUNDS: usize = 8;
const SEEDS: u64 = 1_500;

#[derive(Default)]
struct Transaction {
    fragments: BTreeMap<usize, TransactionFragment>,
    /// Whether the transaction commits, once that is decided.
    commits: Option<bool>,
}

struct Source {
    rng: SeededRng,
    bumps_epochs: bool,
    /// The most producer steps between two reads of the sampler.
    speed: u64,
    ends: [i64; PARTITIONS],
    producers: Vec<Vec<Transaction>>,
}

impl Source {
    fn step(&mut self) {
        let id = self.rng.below(self.producers.len() as u64) as usize;
        let partition = self.rng.below(PARTITIONS as u64) as usize;
        let (history, end) = (&mut self.producers[id], &mut self.ends[partition]);
        let producer_epoch = if self.bumps_epochs {
            history.len() as i16
        } else {
            0
        };
        let current = history.last_mut().unwrap();
        match current.commits {
            None if self.rng.below(6) == 0 => current.commits = Some(self.rng.below(5) > 0),
            None => {
                let new = TransactionFragment {
                    producer_id: id as i64,
                    producer_epoch,
                    first_offset: *end,
                    ..Default::default()
                };
                current
                    .fragments
                    .entry(partition)
                    .or_insert(new)
                    .last_offset = *end;
            }
            Some(_) if current.fragments.values().all(|one| one.marker_offset >= 0) => {
                history.push(Transaction::default())
            }
            Some(commits) => {
                if let Some(open) = current
                    .fragments
                    .get_mut(&partition)
                    .filter(|one| one.marker_offset < 0)
                {
                    (open.marker_offset, open.is_aborted) = (*end, !commits);
                    open.marker_epoch = producer_epoch + i16::from(self.bumps_epochs);
                }
            }
        }
        *end += 1;
    }

    fn advance(&mut self) {
        (0..self.rng.below(self.speed + 1)).for_each(|_| self.step());
    }

    /// Returns the producer and index of each transaction whose commit is decided.
    fn committed(&self) -> BTreeSet<(usize, usize)> {
        let all = self
            .producers
            .iter()
            .enumerate()
            .flat_map(|(id, all)| (0..all.len()).map(move |at| (id, at)));
        all.filter(|(id, at)| {
            self.producers[*id][*at].commits == Some(true)
                && !self.producers[*id][*at].fragments.is_empty()
        })
        .collect()
    }

    /// Returns the transactions that are visible after a rollback to `cut`, or `None` if one is visible in part.
    fn visible(&self, cut: &[PartitionCut]) -> Option<BTreeSet<(usize, usize)>> {
        let mut visible = BTreeSet::new();
        for (id, at) in self
            .producers
            .iter()
            .enumerate()
            .flat_map(|(id, all)| (0..all.len()).map(move |at| (id, at)))
        {
            let Transaction { fragments, commits } = &self.producers[id][at];
            let is_visible = |(partition, one): (&usize, &TransactionFragment)| {
                (!one.is_aborted && (0..cut[*partition].offset).contains(&one.marker_offset))
                    || cut[*partition].commits.contains(&one.first_offset)
            };
            if fragments.iter().any(is_visible) {
                let is_complete = fragments
                    .iter()
                    .all(|one| is_visible(one) && one.1.last_offset < cut[*one.0].offset);
                (is_complete && *commits == Some(true)).then(|| visible.insert((id, at)))?;
            }
        }
        Some(visible)
    }
}

#[derive(Debug, Default)]
struct Counts {
    cuts: u64,
    exact_cuts: u64,
    /// The samples in which simply cutting at the last round would have exposed part of a transaction.
    naive_failures: u64,
}

fn check_seed(
    seed: u64,
    (producers, speed): (usize, u64),
    bumps_epochs: bool,
    counts: &mut Counts,
) {
    let producers = (0..producers)
        .map(|_| vec![Transaction::default()])
        .collect();
    let mut source = Source {
        rng: SeededRng::new(seed),
        bumps_epochs,
        speed,
        ends: [0; PARTITIONS],
        producers,
    };
    (0..100).for_each(|_| source.step());
    let (before, mut in_first_gap) = (source.committed(), BTreeSet::new());
    let (mut ends, mut ongoing) = (vec![Vec::new(); PARTITIONS], Vec::new());
    for round in 0..ROUNDS {
        let first = source.rng.below(PARTITIONS as u64) as usize;
        for partition in (0..PARTITIONS).map(|at| (first + at) % PARTITIONS) {
            ends[partition].push(source.ends[partition]);
            source.advance();
        }
        if round == 0 {
            in_first_gap = source.committed();
        }
        source.advance();
        // Odd seeds have a source that cannot list its transactions.
        let writing = source
            .producers
            .iter()
            .zip(0..)
            .filter(|(all, _)| seed.is_multiple_of(2) && all.last().unwrap().commits.is_none());
        ongoing.push(writing.map(|(_, id)| id).collect::<BTreeSet<i64>>());
        source.advance();
    }
    let report = |partition: usize| {
        source.advance();
        let all = source
            .producers
            .iter()
            .flatten()
            .filter_map(|one| one.fragments.get(&partition));
        all.filter(|one| one.first_offset < ends[partition][ROUNDS - 1])
            .cloned()
            .collect()
    };
    let fragments: Vec<Vec<_>> = (0..PARTITIONS).map(report).collect();
    (0..200).for_each(|_| source.step());
    let histories: Vec<_> = ends
        .iter()
        .zip(&fragments)
        .map(|(ends, fragments)| PartitionHistory { ends, fragments })
        .collect();
    let at_round = |round: usize| -> Vec<_> {
        ends.iter()
            .map(|ends| PartitionCut {
                offset: ends[round],
                commits: Vec::new(),
            })
            .collect()
    };
    counts.naive_failures += u64::from(source.visible(&at_round(ROUNDS - 1)).is_none());
    if is_idle_in_first_gap(&histories, &ongoing[0]) {
        assert_eq!(
            source.visible(&at_round(1)),
            Some(in_first_gap),
            "seed {seed}"
        );
        counts.exact_cuts += 1;
    }
    if let Ok(cut) = find_cut(&histories, &ongoing[..ROUNDS - 1]) {
        let visible = source
            .visible(&cut)
            .unwrap_or_else(|| panic!("seed {seed} exposes part of a transaction"));
        assert!(
            before.is_subset(&visible),
            "seed {seed} loses a transaction that group offsets may include"
        );
        let mut excluded = source
            .committed()
            .into_iter()
            .filter(|one| !visible.contains(one));
        assert!(
            excluded.all(|(id, at)| visible.range((id, at)..(id + 1, 0)).next().is_none()),
            "seed {seed} skips one"
        );
        counts.cuts += 1;
    }
}

fn check(load: (usize, u64), bumps_epochs: bool) -> Counts {
    let mut counts = Counts::default();
    (0..SEEDS).for_each(|seed| check_seed(seed, load, bumps_epochs, &mut counts));
    assert!(
        counts.naive_failures > SEEDS / 5,
        "{load:?} does not test enough: {counts:?}"
    );
    counts
}

#[test]
fn cuts_are_atomic_when_transactions_share_an_epoch() {
    for load in [(1, 1), (1, 3), (3, 2), (3, 6)] {
        let counts = check(load, false);
        assert!(
            counts.cuts > SEEDS / 10 && counts.exact_cuts > 0,
            "{load:?}: {counts:?}"
        );
    }
    check((2, 30), false);
}

#[test]
fn cuts_are_found_at_any_rate_when_each_transaction_has_its_own_epoch() {
    for load in [(1, 3), (3, 30), (8, 60)] {
        let counts = check(load, true);
        assert!(counts.cuts > SEEDS * 9 / 10, "{load:?}: {counts:?}");
    }
    check((3, 1), true);
}
