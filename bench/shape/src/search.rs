//! The search for the highest rate that a cluster sustains. It doubles or halves the rate until one has passed and one
//! has failed, and then bisects.

use std::io;

/// The search ends when the lowest failed rate is at most this multiple of the highest passed rate.
const PRECISION: f64 = 1.05;
/// The search gives up if the first rate must be divided by more than this.
const MAX_REDUCTION: f64 = 32.0;

/// Returns the result of the highest rate for which `attempt` has one.
pub(crate) fn highest_rate<T>(
    first_rate: f64,
    mut attempt: impl FnMut(f64) -> io::Result<Option<T>>,
) -> io::Result<Option<T>> {
    let mut best = None;
    let mut passed: Option<f64> = None;
    let mut failed: Option<f64> = None;

    let mut rate = first_rate;
    loop {
        match attempt(rate)? {
            Some(result) => (best, passed) = (Some(result), Some(rate)),
            None => failed = Some(rate),
        }

        rate = match (passed, failed) {
            (Some(low), Some(high)) if high <= low * PRECISION => return Ok(best),
            (Some(low), Some(high)) => (low * high).sqrt(),
            (Some(low), None) => low * 2.0,
            (None, _) if rate * MAX_REDUCTION <= first_rate => return Ok(None),
            (None, _) => rate / 2.0,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::{PRECISION, highest_rate};

    fn search_up_to(limit: f64) -> Option<f64> {
        highest_rate(50_000.0, |rate| Ok((rate <= limit).then_some(rate))).unwrap()
    }

    #[test]
    fn search_ends_just_below_the_limit_from_either_side() {
        for limit in [2_000.0, 49_000.0, 50_000.0, 777_000.0] {
            let found = search_up_to(limit).unwrap();
            assert!(found <= limit && limit <= found * PRECISION, "{found}");
        }
    }

    #[test]
    fn search_gives_up_if_no_rate_passes() {
        assert_eq!(search_up_to(0.0), None);
    }
}
