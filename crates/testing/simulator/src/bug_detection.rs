//! Checks that the simulator detects a deliberately injected bug.

use crate::negative_controls::{
    InjectedBug, MIRROR_INJECTED_BUGS, REAL_CLIENTS_INJECTED_BUGS, STREAMS_INJECTED_BUGS,
    SWARM_INJECTED_BUGS, TIERED_STORAGE_INJECTED_BUGS,
};
use crate::options::{Degradation, Options};
use crate::swarm::Factors;
use crate::world::{RunOutcome, run};
use std::ops::Range;

/// Runs the simulation with the injected bug `control` for each of `seeds`. Returns the first seed whose run detects
/// the bug, with that run's outcome.
#[must_use]
pub fn find_detecting_seed(
    control: InjectedBug,
    mut seeds: Range<u64>,
    steps: u64,
) -> Option<(u64, RunOutcome)> {
    let factors = required_factors(control);

    seeds.find_map(|seed| {
        let options = match control.required_node_count() {
            _ if TIERED_STORAGE_INJECTED_BUGS.contains(&control) => {
                Options::for_tiered_storage(seed, steps, 1)
            }
            _ if STREAMS_INJECTED_BUGS.contains(&control) => {
                Options::for_streams_app(seed, steps, 1)
            }
            _ if MIRROR_INJECTED_BUGS.contains(&control) => Options::for_mirror(seed, steps),
            _ if REAL_CLIENTS_INJECTED_BUGS.contains(&control) => {
                Options::for_real_clients(seed, steps)
            }
            _ if factors != Factors::default() => Options::for_factors(seed, steps, factors),
            1 => Options::new(seed, steps),
            nodes => Options::for_cluster(seed, steps, nodes),
        };
        let mut options = Options {
            control: Some(control),
            ..options
        }
        .with_degradations(required_degradation(control));
        // Inject disk errors only for `FailedFsyncRetried`, because that injected bug has no effect until a sync fails.
        options.faults.disk_errors = control == InjectedBug::FailedFsyncRetried;
        options.faults.bit_flips = false;
        let outcome = run(&options);
        outcome.violation.is_some().then_some((seed, outcome))
    })
}

/// Returns the factors of the swarm run that exposes `control`, which are none if it needs no such run.
fn required_factors(control: InjectedBug) -> Factors {
    let mut factors = Factors::default();
    for (bug, factor) in SWARM_INJECTED_BUGS {
        if bug == control {
            factors.insert(factor);
        }
    }
    factors
}

/// Returns the degradation without which `control` has no effect.
fn required_degradation(control: InjectedBug) -> Option<Degradation> {
    match control {
        InjectedBug::ProgressIgnored => Some(Degradation::SlowLinks),
        InjectedBug::DiskStallIgnored | InjectedBug::SlowDiskIgnored => {
            Some(Degradation::SlowDisks)
        }
        InjectedBug::NoDiskReserve => Some(Degradation::FullDisks),
        InjectedBug::NoScrub => Some(Degradation::CorruptReplicas),
        _ => None,
    }
}
