//! Checks cuts against random interleavings of producers and sampling, in which the real transactions are known.

use super::{PartitionCut, PartitionHistory, find_cut, is_idle_in_first_gap};
use crate::timeline::{OngoingTransaction, RequestSpan, Tick, Timeline};
use protocol::messages::sync_mirror_replicas_response::TransactionFragment;
use std::collections::{BTreeMap, BTreeSet};
use types::SeededRng;

const PARTITIONS: usize = 4;
const ROUNDS: usize = 8;
const SEEDS: u64 = 1_000;

/// A producer, and the index of one of its transactions.
type TransactionId = (usize, usize);

#[derive(Default)]
struct Transaction {
    fragments: BTreeMap<usize, TransactionFragment>,
    /// Whether the transaction commits, once that is decided.
    commits: Option<bool>,
}

/// The logs of a source.
struct Source {
    bumps_epochs: bool,
    ends: [i64; PARTITIONS],
    producers: Vec<Vec<Transaction>>,
}

impl Source {
    fn new(producers: usize, bumps_epochs: bool) -> Source {
        Source {
            bumps_epochs,
            ends: [0; PARTITIONS],
            producers: (0..producers)
                .map(|_| vec![Transaction::default()])
                .collect(),
        }
    }

    fn current(&mut self, producer: usize) -> &mut Transaction {
        self.producers[producer]
            .last_mut()
            .expect("there is always one")
    }

    fn write(&mut self, producer: usize, partition: usize) {
        let offset = self.ends[partition];
        self.ends[partition] += 1;

        let epoch = self.producers[producer].len() as i16;
        let new = TransactionFragment {
            producer_id: producer as i64,
            producer_epoch: if self.bumps_epochs { epoch } else { 0 },
            first_offset: offset,
            ..Default::default()
        };
        let fragments = &mut self.current(producer).fragments;
        fragments.entry(partition).or_insert(new).last_offset = offset;
    }

    /// Writes a marker of a decided transaction, if the partition lacks it.
    fn mark(&mut self, producer: usize, partition: usize) {
        let offset = self.ends[partition];
        self.ends[partition] += 1;

        let bump = i16::from(self.bumps_epochs);
        let current = self.current(producer);
        if let Some(open) = current.fragments.get_mut(&partition)
            && open.marker_offset < 0
        {
            open.marker_offset = offset;
            open.marker_epoch = open.producer_epoch + bump;
            open.is_aborted = current.commits == Some(false);
        }
    }

    fn random_step(&mut self, rng: &mut SeededRng) {
        let producer = rng.below(self.producers.len() as u64) as usize;
        let partition = rng.below(PARTITIONS as u64) as usize;

        let current = self.current(producer);
        let has_all_markers = current.fragments.values().all(|one| one.marker_offset >= 0);
        match current.commits {
            None if rng.below(6) == 0 => current.commits = Some(rng.below(5) > 0),
            None => self.write(producer, partition),
            Some(_) if has_all_markers => self.producers[producer].push(Transaction::default()),
            Some(_) => self.mark(producer, partition),
        }
    }

    fn transactions(&self) -> impl Iterator<Item = (TransactionId, &Transaction)> {
        self.producers
            .iter()
            .enumerate()
            .flat_map(|(producer, all)| {
                all.iter()
                    .enumerate()
                    .map(move |(index, one)| ((producer, index), one))
            })
    }

    /// Returns the transactions with records whose commit is decided.
    fn committed(&self) -> BTreeSet<TransactionId> {
        self.transactions()
            .filter(|(_, one)| one.commits == Some(true) && !one.fragments.is_empty())
            .map(|(id, _)| id)
            .collect()
    }

    /// Returns the transactions that are visible after a rollback to `cut`, or `None` if one is visible in part.
    fn visible(&self, cut: &[PartitionCut]) -> Option<BTreeSet<TransactionId>> {
        let is_visible = |(partition, one): (&usize, &TransactionFragment)| {
            let keeps_commit =
                !one.is_aborted && (0..cut[*partition].offset).contains(&one.marker_offset);
            keeps_commit || cut[*partition].commits.contains(&one.first_offset)
        };
        let is_retained = |(partition, one): (&usize, &TransactionFragment)| {
            one.last_offset < cut[*partition].offset
        };

        let mut visible = BTreeSet::new();
        for (id, Transaction { fragments, commits }) in self.transactions() {
            if !fragments.iter().any(is_visible) {
                continue;
            }

            let is_complete = fragments.iter().all(is_visible) && fragments.iter().all(is_retained);
            if !is_complete || *commits != Some(true) {
                return None;
            }
            visible.insert(id);
        }
        Some(visible)
    }
}

/// What the source or the coordinator does for a sample.
#[derive(Clone, Copy)]
enum Event {
    Send(usize),
    ReadPartition(usize, usize),
    ReadTransactions(usize),
    Receive(usize),
}

/// Takes a sample, in which each round also asks for the ongoing transactions.
#[derive(Default)]
struct Sampler {
    clock: u32,
    spans: BTreeMap<usize, RequestSpan>,
    ends: BTreeMap<(usize, usize), i64>,
    /// The rounds that have reported each transaction as ongoing.
    reports: BTreeMap<TransactionId, Vec<usize>>,
    fragments: Vec<Vec<TransactionFragment>>,
}

impl Sampler {
    fn apply(&mut self, event: Event, source: &Source) {
        self.clock += 1;
        let now = Tick(self.clock);

        match event {
            Event::Send(round) => {
                self.spans.insert(
                    round,
                    RequestSpan {
                        sent: now,
                        received: now,
                    },
                );
            }
            Event::ReadPartition(round, partition) => {
                self.ends.insert((partition, round), source.ends[partition]);
            }
            Event::ReadTransactions(round) => {
                for (id, transaction) in source.transactions() {
                    if transaction.commits.is_none() && !transaction.fragments.is_empty() {
                        self.reports.entry(id).or_default().push(round);
                    }
                }
            }
            Event::Receive(round) => {
                self.spans.get_mut(&round).expect("it was sent").received = now
            }
        }
    }

    /// Takes the fragments of the next partition, as its leader would report them.
    fn collect_fragments(&mut self, source: &Source) {
        let partition = self.fragments.len();
        let end = self.ends[&(partition, self.spans.len() - 1)];

        let all = source
            .transactions()
            .filter_map(|(_, one)| one.fragments.get(&partition));
        self.fragments
            .push(all.filter(|one| one.first_offset < end).cloned().collect());
    }

    fn timeline(&self) -> Timeline {
        let mut ongoing = Vec::new();
        for ((producer, _), rounds) in &self.reports {
            let spans = rounds.iter().map(|round| self.spans[round]);
            ongoing.push(OngoingTransaction {
                producer_id: *producer as i64,
                began_before: spans
                    .clone()
                    .map(|one| one.received)
                    .min()
                    .expect("it was reported"),
                lasted_past: spans.map(|one| one.sent).max().expect("it was reported"),
            });
        }

        Timeline {
            rounds: self.spans.values().copied().collect(),
            ongoing,
        }
    }

    /// Returns the highest offset that each partition has shown up to each round.
    fn ends(&self) -> Vec<Vec<i64>> {
        let mut ends = vec![Vec::new(); PARTITIONS];
        for (&(partition, _), &end) in &self.ends {
            let highest = ends[partition].last().copied().unwrap_or(0).max(end);
            ends[partition].push(highest);
        }
        ends
    }
}

fn histories<'a>(ends: &'a [Vec<i64>], sampler: &'a Sampler) -> Vec<PartitionHistory<'a>> {
    ends.iter()
        .zip(&sampler.fragments)
        .map(|(ends, fragments)| PartitionHistory { ends, fragments })
        .collect()
}

/// Returns the transactions of a cut, after checking that they are complete and that no producer skips one.
fn check_cut(source: &Source, cut: &[PartitionCut], seed: u64) -> BTreeSet<TransactionId> {
    let visible = source.visible(cut);
    let visible = visible.unwrap_or_else(|| panic!("seed {seed} exposes part of a transaction"));

    for &(producer, index) in source.committed().difference(&visible) {
        let mut later = visible.range((producer, index)..(producer + 1, 0));
        assert!(later.next().is_none(), "seed {seed} skips a transaction");
    }
    visible
}

#[derive(Clone, Copy, Debug)]
struct Load {
    producers: usize,
    /// The most producer steps between two events of the sampler.
    speed: u64,
    bumps_epochs: bool,
    /// The most rounds that are in flight together.
    overlap: usize,
}

#[derive(Debug, Default)]
struct Counts {
    cuts: u64,
    exact_cuts: u64,
    /// The samples in which simply cutting at the last round would have exposed part of a transaction.
    naive_failures: u64,
}

/// Returns the events of one round, last first.
fn round_events(round: usize, reads_transactions: bool, rng: &mut SeededRng) -> Vec<Event> {
    let mut events: Vec<Event> = (0..PARTITIONS)
        .map(|partition| Event::ReadPartition(round, partition))
        .collect();
    if reads_transactions {
        events.push(Event::ReadTransactions(round));
    }

    let first = rng.below(events.len() as u64) as usize;
    events.rotate_left(first);
    events.insert(0, Event::Receive(round));
    events
}

fn check_random_seed(seed: u64, load: Load, counts: &mut Counts) {
    let mut rng = SeededRng::new(seed);
    let mut source = Source::new(load.producers, load.bumps_epochs);
    let mut sampler = Sampler::default();
    (0..100).for_each(|_| source.random_step(&mut rng));

    let before = source.committed();
    let mut in_first_gap = BTreeSet::new();
    let round_count = ROUNDS * load.overlap;
    let mut in_flight: Vec<Vec<Event>> = Vec::new();

    while sampler.spans.len() < round_count || !in_flight.is_empty() {
        let round = sampler.spans.len();
        let is_alone = round <= 1 || round == round_count - 1;
        let room = if is_alone { 1 } else { load.overlap };

        if round < round_count && in_flight.len() < room {
            if round == 1 {
                in_first_gap = source.committed();
            }
            // Odd seeds have a source that cannot describe its transactions.
            let reads_transactions = round > 0 && seed.is_multiple_of(2);
            sampler.apply(Event::Send(round), &source);
            in_flight.push(round_events(round, reads_transactions, &mut rng));
        } else {
            let lane = rng.below(in_flight.len() as u64) as usize;
            let event = in_flight[lane].pop().expect("finished rounds are removed");
            sampler.apply(event, &source);
            in_flight.retain(|events| !events.is_empty());
        }

        if rng.below(load.overlap as u64) == 0 {
            (0..rng.below(load.speed + 1)).for_each(|_| source.random_step(&mut rng));
        }
    }

    for _ in 0..PARTITIONS {
        (0..rng.below(load.speed + 1)).for_each(|_| source.random_step(&mut rng));
        sampler.collect_fragments(&source);
    }
    (0..200).for_each(|_| source.random_step(&mut rng));

    let ends = sampler.ends();
    let timeline = sampler.timeline();
    let histories = histories(&ends, &sampler);
    let at_round = |round: usize| -> Vec<_> {
        ends.iter()
            .map(|ends| PartitionCut::at(ends[round]))
            .collect()
    };

    counts.naive_failures += u64::from(source.visible(&at_round(round_count - 1)).is_none());

    if is_idle_in_first_gap(&histories, &timeline) {
        assert_eq!(
            source.visible(&at_round(1)),
            Some(in_first_gap),
            "seed {seed}"
        );
        counts.exact_cuts += 1;
    }

    if let Ok(cut) = find_cut(&histories, &timeline) {
        let visible = check_cut(&source, &cut, seed);
        assert!(
            before.is_subset(&visible),
            "seed {seed} loses a transaction that group offsets may include"
        );
        counts.cuts += 1;
    }
}

fn check_random(producers: usize, speed: u64, bumps_epochs: bool) -> Counts {
    let mut counts = Counts::default();
    for seed in 0..SEEDS {
        let overlap = 1 + (seed / 2 % 3) as usize;
        let load = Load {
            producers,
            speed,
            bumps_epochs,
            overlap,
        };
        check_random_seed(seed, load, &mut counts);
    }

    assert!(
        counts.naive_failures > SEEDS / 5,
        "the load does not test enough: {counts:?}"
    );
    counts
}

#[test]
fn cuts_are_atomic_when_transactions_share_an_epoch() {
    for (producers, speed) in [(1, 1), (1, 3), (3, 2), (3, 6)] {
        let counts = check_random(producers, speed, false);

        assert!(
            counts.cuts > SEEDS / 10 && counts.exact_cuts > 0,
            "{producers}, {speed}: {counts:?}"
        );
    }
    check_random(2, 30, false);
}

#[test]
fn cuts_are_found_at_any_rate_when_each_transaction_has_its_own_epoch() {
    for (producers, speed) in [(1, 3), (3, 30), (8, 60)] {
        let counts = check_random(producers, speed, true);

        assert!(
            counts.cuts > SEEDS * 9 / 10,
            "{producers}, {speed}: {counts:?}"
        );
    }
    check_random(3, 1, true);
}

/// When and where a producer that commits every 100 ms writes.
#[derive(Clone, Copy, Debug)]
enum Pattern {
    /// To all partitions, 5 ms into the transaction.
    EarlyEverywhere,
    /// To one random partition, 5 ms into the transaction.
    EarlyAnywhere,
    /// To all partitions, just before the commit.
    LateEverywhere,
}

/// Returns the events of 50 rounds over a link with a round trip of 70 ms, by their time in milliseconds.
fn distant_events(reads_transactions: bool, rng: &mut SeededRng) -> BTreeMap<u64, Vec<Event>> {
    let mut events: BTreeMap<u64, Vec<Event>> = BTreeMap::new();

    for round in 0..50 {
        let sent = 200 + round as u64 * 9;
        let mut at_source = || sent + 33 + rng.below(5);

        events.entry(sent).or_default().push(Event::Send(round));
        for partition in 0..PARTITIONS {
            events
                .entry(at_source())
                .or_default()
                .push(Event::ReadPartition(round, partition));
        }
        if reads_transactions {
            events
                .entry(at_source())
                .or_default()
                .push(Event::ReadTransactions(round));
        }
        events
            .entry(sent + 70)
            .or_default()
            .push(Event::Receive(round));
    }
    events
}

/// Returns whether a sample over the long link finds a cut, with four producers that do not use KIP-890.
fn finds_distant_cut(seed: u64, pattern: Pattern, reads_transactions: bool) -> bool {
    let mut rng = SeededRng::new(seed);
    let mut source = Source::new(4, false);
    let mut sampler = Sampler::default();
    let mut events = distant_events(reads_transactions, &mut rng);
    let phases: Vec<u64> = (0..4).map(|_| rng.below(104)).collect();

    for now in 0..750 {
        for (producer, phase) in phases.iter().enumerate() {
            match ((now + phase) % 104, pattern) {
                (5, Pattern::EarlyEverywhere) | (99, Pattern::LateEverywhere) => {
                    (0..PARTITIONS).for_each(|partition| source.write(producer, partition));
                }
                (5, Pattern::EarlyAnywhere) => {
                    source.write(producer, rng.below(PARTITIONS as u64) as usize)
                }
                (101, _) => source.current(producer).commits = Some(true),
                (103, _) if source.current(producer).commits.is_some() => {
                    (0..PARTITIONS).for_each(|partition| source.mark(producer, partition));
                    source.producers[producer].push(Transaction::default());
                }
                _ => {}
            }
        }

        for event in events.remove(&now).unwrap_or_default() {
            sampler.apply(event, &source);
        }
    }
    (0..PARTITIONS).for_each(|_| sampler.collect_fragments(&source));

    let ends = sampler.ends();
    let cut = find_cut(&histories(&ends, &sampler), &sampler.timeline());
    cut.is_ok_and(|cut| !check_cut(&source, &cut, seed).is_empty())
}

#[test]
fn overlapping_rounds_separate_commits_that_are_little_more_than_a_round_trip_apart() {
    for (pattern, reads_transactions) in [
        (Pattern::EarlyEverywhere, false),
        (Pattern::LateEverywhere, false),
        (Pattern::EarlyAnywhere, true),
    ] {
        let cuts = (0..100).filter(|seed| finds_distant_cut(*seed, pattern, reads_transactions));

        assert_eq!(cuts.count(), 100, "{pattern:?}");
    }
}
