//! A case: one load on each contestant in turn, round by round, so that a busy host slows all of them alike.

use crate::figures::{Contest, Measure, Row};
use crate::options::Options;
use conformance::fault::{During, Fault};
use conformance::process::now;
use std::rc::Rc;
use std::time::Duration;
use types::SeededRng;

/// A contestant may take so many times the length of all rounds.
const PATIENCE: f64 = 3.0;
/// And so long for what is around each of its rounds.
const AROUND: Duration = Duration::from_secs(1);

/// A node or a cluster that takes turns with others.
pub trait Named {
    /// The contestant's name, a constant of [`crate::lab`].
    fn name(&self) -> &'static str;
}

/// The description of a case.
pub struct Case {
    /// The word that selects it on the command line.
    pub workload: &'static str,
    /// Unique.
    pub name: String,
    /// The load in words.
    pub load: String,
    /// The meaning of an answer on each side.
    pub promise: &'static str,
}

/// Which round of a case.
#[derive(Clone, Copy)]
pub struct Round {
    /// 0 is the warm-up, which is not counted.
    pub number: usize,
    /// The one after which a second reader checks what was written: the first that counts.
    pub checked: bool,
}

/// Runs a warm-up and the rounds. A contestant that needs several times the asked time gets fewer rounds, but one at
/// least.
pub fn interleave<C: Named>(
    options: &Options,
    case: Case,
    contestants: &[Rc<C>],
    mut round: impl FnMut(&C, Round) -> Result<Measure, Fault>,
) -> Result<Row, Fault> {
    // One that is much slower than asked for must not take the time of the others' next workloads.
    let patience = (options.time.mul_f64(PATIENCE) + AROUND) * options.rounds as u32;
    let mut spent = vec![Duration::ZERO; contestants.len()];
    let mut contests: Vec<Contest> = contestants.iter().map(|one| Contest::new(one.name())).collect();
    for number in 0..=options.rounds {
        let at = Round { number, checked: number == 1 };
        for place in order(contestants.len(), number) {
            let (one, contest, spent) = (&contestants[place], &mut contests[place], &mut spent[place]);
            if number > 1 && *spent > patience {
                continue;
            }
            let started = now();
            let measure = round(one, at).during(format!("{}, round {number} of {}", case.name, one.name()))?;
            // The warm-up of a JVM is long on purpose.
            if number > 0 {
                *spent += now() - started;
                contest.add(measure);
            }
        }
    }
    Ok(case.row(contests))
}

/// The order in which `count` contestants take round `number`. It differs between rounds, because a turn is faster or
/// slower by the memory that the turn before it has freed. In a fixed order, one program measured 1.47 times itself.
fn order(count: usize, number: usize) -> Vec<usize> {
    let (mut order, mut rng) = (Vec::from_iter(0..count), SeededRng::new(number as u64));
    for last in (1..count).rev() {
        order.swap(last, rng.below(last as u64 + 1) as usize);
    }
    order
}

/// Runs rounds that last as long as they take, without a warm-up. Each contestant gets its own number of them, spread
/// evenly between those of the others; `round` is told how many the contestant has had.
pub fn take_turns<C: Named>(
    case: Case,
    contestants: &[Rc<C>],
    rounds: impl Fn(&C) -> usize,
    mut round: impl FnMut(&C, usize) -> Result<Measure, Fault>,
) -> Result<Row, Fault> {
    let mut contests: Vec<Contest> = contestants.iter().map(|one| Contest::new(one.name())).collect();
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
    /// The case with its rounds.
    pub fn row(self, contests: Vec<Contest>) -> Row {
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
    fn each_contestant_takes_every_round_and_follows_each_other_one_in_some() {
        let orders: Vec<Vec<usize>> = (0..30).map(|number| order(4, number)).collect();
        assert!(orders.iter().all(|order| order.len() == 4 && (0..4).all(|place| order.contains(&place))));
        let neighbours: BTreeSet<&[usize]> = orders.iter().flat_map(|order| order.windows(2)).collect();
        assert_eq!(neighbours.len(), 4 * 3);
    }
}
