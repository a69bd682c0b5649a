//! Runs a benchmark case. In each round, the same load is run against every broker in turn, so that a busy host slows
//! all brokers equally.

use crate::metrics::{BrokerResults, CaseResults, RoundMetrics};
use crate::options::Options;
use conformance::error::{ErrorContext, TestError};
use conformance::process::now;
use std::rc::Rc;
use std::time::Duration;
use types::SeededRng;

/// Limits the time that each broker may spend on a benchmark case. The limit is this factor times the configured total
/// duration of the rounds.
const TIME_BUDGET_FACTOR: f64 = 3.0;
/// The additional time budget per round for setup and teardown.
const ROUND_OVERHEAD: Duration = Duration::from_secs(1);

/// A node or cluster under test. Each benchmark round runs the same load against each of them in turn.
pub trait SystemUnderTest {
    /// Returns the name used in reports: one of the name constants in [`crate::context`].
    fn name(&self) -> &'static str;
}

/// The name and description of a benchmark case, as shown in reports.
pub struct CaseDescription {
    /// The workload name that selects the case on the command line.
    pub workload: &'static str,
    /// The unique case name.
    pub name: String,
    /// A description of the load.
    pub load: String,
    /// A description of the durability guarantee that each broker gives when it responds.
    pub durability_description: &'static str,
}

/// Identifies a round of a case.
#[derive(Clone, Copy)]
pub struct Round {
    /// The round number. Round 0 is the warm-up, whose results are discarded.
    pub number: usize,
    /// Whether the written records are verified after this round. True for the first round after the warm-up.
    pub should_verify: bool,
}

/// Runs a warm-up round and then the measured rounds, each against every broker in turn. If a broker's rounds take
/// several times longer than configured, it runs fewer rounds, but always at least one.
pub fn run_timed_rounds<C: SystemUnderTest>(
    options: &Options,
    case: CaseDescription,
    contestants: &[Rc<C>],
    mut round: impl FnMut(&C, Round) -> Result<RoundMetrics, TestError>,
) -> Result<CaseResults, TestError> {
    // A very slow broker must not use up the time of the later workloads.
    let time_budget = (options.time.mul_f64(TIME_BUDGET_FACTOR) + ROUND_OVERHEAD) * options.rounds as u32;
    let mut spent = vec![Duration::ZERO; contestants.len()];
    let mut contests: Vec<BrokerResults> = contestants.iter().map(|one| BrokerResults::new(one.name())).collect();
    for number in 0..=options.rounds {
        let at = Round { number, should_verify: number == 1 };
        for index in round_order(contestants.len(), number) {
            let (one, results, spent) = (&contestants[index], &mut contests[index], &mut spent[index]);
            if number > 1 && *spent > time_budget {
                continue;
            }
            let started = now();
            let measure = round(one, at).context(format!("{}, round {number} of {}", case.name, one.name()))?;
            // Round 0 is the warm-up. It does not count against the time budget, because a JVM's warm-up is
            // deliberately long.
            if number > 0 {
                *spent += now() - started;
                results.add_round(measure);
            }
        }
    }
    Ok(case.into_case_results(contests))
}

/// Returns the order in which `count` brokers run in round `number`.
///
/// The order varies between rounds, because a broker's speed depends on the memory that the previous broker freed. With
/// a fixed order, two copies of the same binary differed in speed by a factor of 1.47.
fn round_order(count: usize, number: usize) -> Vec<usize> {
    let (mut order, mut rng) = (Vec::from_iter(0..count), SeededRng::new(number as u64));
    for last in (1..count).rev() {
        order.swap(last, rng.below(last as u64 + 1) as usize);
    }
    order
}

/// Runs a benchmark case whose rounds have no time limit, without a warm-up.
///
/// `rounds` returns how many rounds a broker runs. If a broker runs fewer rounds than the others, its rounds are spread
/// evenly over the whole case. `round` runs one round, and receives the number of rounds that the broker has already
/// run.
pub fn run_untimed_rounds<C: SystemUnderTest>(
    case: CaseDescription,
    contestants: &[Rc<C>],
    rounds: impl Fn(&C) -> usize,
    mut round: impl FnMut(&C, usize) -> Result<RoundMetrics, TestError>,
) -> Result<CaseResults, TestError> {
    let mut contests: Vec<BrokerResults> = contestants.iter().map(|one| BrokerResults::new(one.name())).collect();
    let max_rounds = contestants.iter().map(|one| rounds(one)).max().unwrap_or(0);
    for iteration in 0..max_rounds {
        for (one, results) in contestants.iter().zip(&mut contests) {
            for number in iteration * rounds(one) / max_rounds..(iteration + 1) * rounds(one) / max_rounds {
                let label = format!("{}, round {} of {}", case.name, number + 1, one.name());
                let measure = round(one, number).context(&label)?;
                let metrics =
                    measure.0.iter().map(|(metric, value)| format!("{} {value:.0} {}", metric.name, metric.unit));
                println!("    {label}: {}", metrics.collect::<Vec<_>>().join(", "));
                results.add_round(measure);
            }
        }
    }
    Ok(case.into_case_results(contests))
}

impl CaseDescription {
    /// Builds the results of this benchmark case from the results of each broker.
    pub fn into_case_results(self, contests: Vec<BrokerResults>) -> CaseResults {
        CaseResults {
            workload: self.workload.to_owned(),
            case: self.name,
            load: self.load,
            promise: self.durability_description.to_owned(),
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
    fn round_order_varies_so_that_each_broker_follows_every_other_broker() {
        let orders: Vec<Vec<usize>> = (0..30).map(|number| round_order(4, number)).collect();
        assert!(orders.iter().all(|order| order.len() == 4 && (0..4).all(|index| order.contains(&index))));
        let neighbours: BTreeSet<&[usize]> = orders.iter().flat_map(|order| order.windows(2)).collect();
        assert_eq!(neighbours.len(), 4 * 3);
    }
}
