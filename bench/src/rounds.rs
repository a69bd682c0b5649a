//! Runs a case: one load on each contestant in turn, round by round, so that a busy host slows all of them equally.

use crate::metrics::{ContestantResults, RoundMetrics, Row};
use crate::options::Options;
use conformance::error::{ErrorContext, TestError};
use conformance::process::now;
use std::rc::Rc;
use std::time::Duration;
use types::SeededRng;

/// A contestant's time budget, as a multiple of the nominal length of all rounds.
const TIME_BUDGET_FACTOR: f64 = 3.0;
/// The additional time budget per round for setup and teardown.
const ROUND_OVERHEAD: Duration = Duration::from_secs(1);

/// A node or a cluster that takes turns with others.
pub trait BenchContestant {
    /// Returns the contestant's name, a constant of [`crate::context`].
    fn name(&self) -> &'static str;
}

/// The description of a case.
pub struct BenchCase {
    /// The workload name that selects the case on the command line.
    pub workload: &'static str,
    /// The unique case name.
    pub name: String,
    /// A description of the load.
    pub load: String,
    /// A description of what a response guarantees on each contestant.
    pub guarantee: &'static str,
}

/// Identifies a round of a case.
#[derive(Clone, Copy)]
pub struct Round {
    /// The round number. Round 0 is the warm-up, which is not counted.
    pub number: usize,
    /// Whether the written records are verified after this round. True for the first counted round.
    pub should_verify: bool,
}

/// Runs a warm-up and the rounds. A contestant that takes several times the requested time gets fewer rounds, but at
/// least one.
pub fn run_interleaved<C: BenchContestant>(
    options: &Options,
    case: BenchCase,
    contestants: &[Rc<C>],
    mut round: impl FnMut(&C, Round) -> Result<RoundMetrics, TestError>,
) -> Result<Row, TestError> {
    // A very slow contestant must not use up the time of the later workloads.
    let time_budget = (options.time.mul_f64(TIME_BUDGET_FACTOR) + ROUND_OVERHEAD) * options.rounds as u32;
    let mut spent = vec![Duration::ZERO; contestants.len()];
    let mut contests: Vec<ContestantResults> =
        contestants.iter().map(|one| ContestantResults::new(one.name())).collect();
    for number in 0..=options.rounds {
        let at = Round { number, should_verify: number == 1 };
        for index in round_order(contestants.len(), number) {
            let (one, results, spent) = (&contestants[index], &mut contests[index], &mut spent[index]);
            if number > 1 && *spent > time_budget {
                continue;
            }
            let started = now();
            let measure = round(one, at).context(format!("{}, round {number} of {}", case.name, one.name()))?;
            // A JVM's warm-up is deliberately long, so it is not counted.
            if number > 0 {
                *spent += now() - started;
                results.add(measure);
            }
        }
    }
    Ok(case.row(contests))
}

/// Returns the order in which `count` contestants run round `number`. It varies between rounds because a contestant's
/// speed depends on the memory that the previous one freed. With a fixed order, one binary measured 1.47 times faster
/// than itself.
fn round_order(count: usize, number: usize) -> Vec<usize> {
    let (mut order, mut rng) = (Vec::from_iter(0..count), SeededRng::new(number as u64));
    for last in (1..count).rev() {
        order.swap(last, rng.below(last as u64 + 1) as usize);
    }
    order
}

/// Runs rounds of unbounded length, without a warm-up. Each contestant has its own number of rounds, spread evenly
/// among those of the others. `round` receives the number of rounds the contestant has already run.
pub fn run_alternating<C: BenchContestant>(
    case: BenchCase,
    contestants: &[Rc<C>],
    rounds: impl Fn(&C) -> usize,
    mut round: impl FnMut(&C, usize) -> Result<RoundMetrics, TestError>,
) -> Result<Row, TestError> {
    let mut contests: Vec<ContestantResults> =
        contestants.iter().map(|one| ContestantResults::new(one.name())).collect();
    let max_rounds = contestants.iter().map(|one| rounds(one)).max().unwrap_or(0);
    for iteration in 0..max_rounds {
        for (one, results) in contestants.iter().zip(&mut contests) {
            for number in iteration * rounds(one) / max_rounds..(iteration + 1) * rounds(one) / max_rounds {
                let label = format!("{}, round {} of {}", case.name, number + 1, one.name());
                let measure = round(one, number).context(&label)?;
                let metrics =
                    measure.0.iter().map(|(metric, value)| format!("{} {value:.0} {}", metric.name, metric.unit));
                println!("    {label}: {}", metrics.collect::<Vec<_>>().join(", "));
                results.add(measure);
            }
        }
    }
    Ok(case.row(contests))
}

impl BenchCase {
    /// Combines the case with its results.
    pub fn row(self, contests: Vec<ContestantResults>) -> Row {
        Row {
            workload: self.workload.to_owned(),
            case: self.name,
            load: self.load,
            promise: self.guarantee.to_owned(),
            contests,
            seconds: 0.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::round_order;
    use std::collections::BTreeSet;

    #[test]
    fn order_covers_all_contestants_and_all_adjacent_pairs() {
        let orders: Vec<Vec<usize>> = (0..30).map(|number| round_order(4, number)).collect();
        assert!(orders.iter().all(|order| order.len() == 4 && (0..4).all(|index| order.contains(&index))));
        let neighbours: BTreeSet<&[usize]> = orders.iter().flat_map(|order| order.windows(2)).collect();
        assert_eq!(neighbours.len(), 4 * 3);
    }
}
