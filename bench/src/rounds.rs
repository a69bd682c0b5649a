//! Runs a case: one load on each contestant in turn, round by round, so that a busy host slows all of them equally.

use crate::figures::{ContestantResults, Measure, Row};
use crate::options::Options;
use conformance::fault::{ErrorContext, Fault};
use conformance::process::now;
use std::rc::Rc;
use std::time::Duration;
use types::SeededRng;

/// A contestant's time budget, as a multiple of the nominal length of all rounds.
const PATIENCE: f64 = 3.0;
/// The additional time budget per round for setup and teardown.
const AROUND: Duration = Duration::from_secs(1);

/// A node or a cluster that takes turns with others.
pub trait Named {
    /// Returns the contestant's name, a constant of [`crate::lab`].
    fn name(&self) -> &'static str;
}

/// The description of a case.
pub struct Case {
    /// The workload name that selects the case on the command line.
    pub workload: &'static str,
    /// The unique case name.
    pub name: String,
    /// A description of the load.
    pub load: String,
    /// A description of what a response guarantees on each contestant.
    pub promise: &'static str,
}

/// Identifies a round of a case.
#[derive(Clone, Copy)]
pub struct Round {
    /// The round number. Round 0 is the warm-up, which is not counted.
    pub number: usize,
    /// Whether the written records are verified after this round. True for the first counted round.
    pub checked: bool,
}

/// Runs a warm-up and the rounds. A contestant that takes several times the requested time gets fewer rounds, but at
/// least one.
pub fn interleave<C: Named>(
    options: &Options,
    case: Case,
    contestants: &[Rc<C>],
    mut round: impl FnMut(&C, Round) -> Result<Measure, Fault>,
) -> Result<Row, Fault> {
    // A very slow contestant must not use up the time of the later workloads.
    let patience = (options.time.mul_f64(PATIENCE) + AROUND) * options.rounds as u32;
    let mut spent = vec![Duration::ZERO; contestants.len()];
    let mut contests: Vec<ContestantResults> =
        contestants.iter().map(|one| ContestantResults::new(one.name())).collect();
    for number in 0..=options.rounds {
        let at = Round { number, checked: number == 1 };
        for place in order(contestants.len(), number) {
            let (one, contest, spent) = (&contestants[place], &mut contests[place], &mut spent[place]);
            if number > 1 && *spent > patience {
                continue;
            }
            let started = now();
            let measure = round(one, at).during(format!("{}, round {number} of {}", case.name, one.name()))?;
            // A JVM's warm-up is deliberately long, so it is not counted.
            if number > 0 {
                *spent += now() - started;
                contest.add(measure);
            }
        }
    }
    Ok(case.row(contests))
}

/// Returns the order in which `count` contestants run round `number`. It varies between rounds because a contestant's
/// speed depends on the memory that the previous one freed. With a fixed order, one binary measured 1.47 times faster
/// than itself.
fn order(count: usize, number: usize) -> Vec<usize> {
    let (mut order, mut rng) = (Vec::from_iter(0..count), SeededRng::new(number as u64));
    for last in (1..count).rev() {
        order.swap(last, rng.below(last as u64 + 1) as usize);
    }
    order
}

/// Runs rounds of unbounded length, without a warm-up. Each contestant has its own number of rounds, spread evenly
/// among those of the others. `round` receives the number of rounds the contestant has already run.
pub fn take_turns<C: Named>(
    case: Case,
    contestants: &[Rc<C>],
    rounds: impl Fn(&C) -> usize,
    mut round: impl FnMut(&C, usize) -> Result<Measure, Fault>,
) -> Result<Row, Fault> {
    let mut contests: Vec<ContestantResults> =
        contestants.iter().map(|one| ContestantResults::new(one.name())).collect();
    let turns = contestants.iter().map(|one| rounds(one)).max().unwrap_or(0);
    for turn in 0..turns {
        for (one, contest) in contestants.iter().zip(&mut contests) {
            for number in turn * rounds(one) / turns..(turn + 1) * rounds(one) / turns {
                let about = format!("{}, round {} of {}", case.name, number + 1, one.name());
                let measure = round(one, number).during(&about)?;
                let figures =
                    measure.0.iter().map(|(figure, value)| format!("{} {value:.0} {}", figure.name, figure.unit));
                println!("    {about}: {}", figures.collect::<Vec<_>>().join(", "));
                contest.add(measure);
            }
        }
    }
    Ok(case.row(contests))
}

impl Case {
    /// Combines the case with its results.
    pub fn row(self, contests: Vec<ContestantResults>) -> Row {
        Row {
            workload: self.workload.to_owned(),
            case: self.name,
            load: self.load,
            promise: self.promise.to_owned(),
            contests,
            seconds: 0.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::order;
    use std::collections::BTreeSet;

    #[test]
    fn order_covers_all_contestants_and_all_adjacent_pairs() {
        let orders: Vec<Vec<usize>> = (0..30).map(|number| order(4, number)).collect();
        assert!(orders.iter().all(|order| order.len() == 4 && (0..4).all(|place| order.contains(&place))));
        let neighbours: BTreeSet<&[usize]> = orders.iter().flat_map(|order| order.windows(2)).collect();
        assert_eq!(neighbours.len(), 4 * 3);
    }
}
