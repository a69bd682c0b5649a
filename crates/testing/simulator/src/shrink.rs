//! Minimizes a failing simulation run by removing steps, clients and faults. A removal is kept only if the run still
//! fails.

use crate::options::{EnabledFaults, Options};
use crate::world::{RunOutcome, run};

/// The maximum number of runs spent on shrinking.
const MAX_SHRINK_RUNS: u32 = 60;

/// Returns the smallest failing run found, with its outcome. `options` must describe a failing run.
#[must_use]
pub fn shrink(options: &Options, outcome: RunOutcome) -> (Options, RunOutcome) {
    let mut best = (
        Options {
            step_count: outcome.executed_steps.min(options.step_count),
            ..options.clone()
        },
        outcome,
    );
    let mut runs = 0;
    let mut attempt = |candidate: Options, best: &mut (Options, RunOutcome)| {
        if runs == MAX_SHRINK_RUNS {
            return false;
        }
        runs += 1;
        let outcome = run(&candidate);
        let fails = outcome.violation.is_some();
        if fails {
            *best = (candidate, outcome);
        }
        fails
    };
    for client in 0..9 {
        let clients = best.0.clients & !(1 << client);
        attempt(
            Options {
                clients,
                ..best.0.clone()
            },
            &mut best,
        );
    }
    for leave_out in FAULT_DISABLERS {
        let mut faults = best.0.faults;
        leave_out(&mut faults);
        if faults != best.0.faults {
            attempt(
                Options {
                    faults,
                    ..best.0.clone()
                },
                &mut best,
            );
        }
    }
    for kind in best.0.faults.degradations.iter() {
        let faults = EnabledFaults {
            degradations: best.0.faults.degradations.without(kind),
            ..best.0.faults
        };
        attempt(
            Options {
                faults,
                ..best.0.clone()
            },
            &mut best,
        );
    }
    let mut steps_to_remove = best.0.step_count / 2;
    while steps_to_remove > 0 {
        let step_count = best.0.step_count.saturating_sub(steps_to_remove);
        if step_count == 0
            || !attempt(
                Options {
                    step_count,
                    ..best.0.clone()
                },
                &mut best,
            )
        {
            steps_to_remove /= 2;
        }
    }
    best
}

const FAULT_DISABLERS: [fn(&mut EnabledFaults); 7] = [
    |faults| faults.missing_log_dirs = false,
    |faults| faults.bit_flips = false,
    |faults| faults.disk_errors = false,
    |faults| faults.disconnects = false,
    |faults| faults.kills = false,
    |faults| faults.restarts = false,
    |faults| faults.power_losses = false,
];
