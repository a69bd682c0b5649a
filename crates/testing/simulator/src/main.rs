//! The simulator's command line: `cargo xtask sim [--seed N] [--seeds K] [--first N] [--steps M] [--disk-errors]
//! [--controls]`. Runs one simulation per seed. If one fails, reduces it to a smaller run that still fails, and prints
//! that run's last events.

use std::process::ExitCode;
use std::time::Instant;
use thalweg_simulator::{
    CLUSTER_INJECTED_BUGS, Degradation, Factor, Factors, InjectedBug, MIRROR_INJECTED_BUGS,
    Options, PairCoverage, REAL_CLIENTS_INJECTED_BUGS, SINGLE_NODE_INJECTED_BUGS,
    STREAMS_INJECTED_BUGS, SWARM_INJECTED_BUGS, TIERED_STORAGE_INJECTED_BUGS, find_detecting_seed,
    run, shrink,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "usage: sim [--seed N] [--first N] [--seeds K] [--steps M] [--swarm [--factors A,B] | --mirror | --real-clients | --roles | [--nodes N] [--tiered-storage | --streams]] [--all] [--disk-errors] [--slow-links] [--slow-disks] [--full-disks] [--corrupt-replicas] [--long-absences] [--no-shrink] [--log] [--logs PARTITION] [--controls [--control NAME]]";

struct Args {
    first_seed: u64,
    seed_count: u64,
    steps: Option<u64>,
    negative_controls: bool,
    no_shrink: bool,
    keep_going: bool,
    /// Inject disk errors in every run, regardless of the seed.
    disk_errors: bool,
    /// If not empty, every run has exactly these degradations, regardless of the seed.
    degradations: Vec<Degradation>,
    nodes: u64,
    /// Give nodes different process roles. The seed determines the number of nodes.
    split_roles: bool,
    /// Enable tiered storage.
    tiered_storage: bool,
    /// Run a streams application instead of the simulated clients.
    streams: bool,
    /// Run two clusters with a mirror.
    mirror: bool,
    /// Run the real producer and consumers against a topic that keeps changing.
    real_clients: bool,
    /// Let each seed draw its features, faults and operator actions.
    swarm: bool,
    /// If set, every swarm run has these factors, regardless of the seed.
    factors: Option<Factors>,
    /// If set, only the deliberately injected bug with this name is tested.
    control: Option<String>,
    /// The partition whose logs are printed when a run fails.
    logs: Option<String>,
}

impl Args {
    /// Returns the number of simulation steps per run. The default is the same as in the tests, so that a seed that
    /// failed in a test also fails on the command line.
    fn step_count(&self) -> u64 {
        if self.mirror {
            return self.steps.unwrap_or(Options::DEFAULT_MIRROR_STEPS);
        }
        if self.real_clients {
            return self.steps.unwrap_or(Options::DEFAULT_REAL_CLIENTS_STEPS);
        }
        let cluster_steps =
            Options::DEFAULT_CLUSTER_STEPS * Options::step_factor(self.nodes as usize);
        self.steps.unwrap_or(if self.is_cluster() {
            cluster_steps
        } else {
            Options::DEFAULT_STEPS
        })
    }

    fn is_cluster(&self) -> bool {
        self.nodes > 1 || self.split_roles || self.swarm
    }
}

fn parse_args() -> Result<Args, String> {
    let (negative_controls, no_shrink, keep_going, disk_errors) = (false, false, false, false);
    let mut args = Args {
        first_seed: 0,
        seed_count: 100,
        steps: None,
        negative_controls,
        no_shrink,
        keep_going,
        disk_errors,
        degradations: Vec::new(),
        nodes: 1,
        split_roles: false,
        tiered_storage: false,
        streams: false,
        mirror: false,
        real_clients: false,
        swarm: false,
        factors: None,
        control: None,
        logs: None,
    };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        let mut number = || {
            let value = words
                .next()
                .ok_or_else(|| format!("{word} needs a number"))?;
            value
                .parse::<u64>()
                .map_err(|error| format!("{word} {value}: {error}"))
        };
        match word.as_str() {
            "--seed" => (args.first_seed, args.seed_count) = (number()?, 1),
            "--first" => args.first_seed = number()?,
            "--seeds" => args.seed_count = number()?,
            "--steps" => args.steps = Some(number()?),
            "--logs" => args.logs = Some(words.next().ok_or("--logs needs a partition")?),
            "--control" => args.control = Some(words.next().ok_or("--control needs a name")?),
            "--nodes" => args.nodes = number()?,
            "--roles" => args.split_roles = true,
            "--tiered-storage" => args.tiered_storage = true,
            "--streams" => args.streams = true,
            "--mirror" => args.mirror = true,
            "--real-clients" => args.real_clients = true,
            "--swarm" => args.swarm = true,
            "--factors" => {
                args.factors = Some(parse_factors(
                    &words.next().ok_or("--factors needs a list")?,
                )?)
            }
            "--controls" => args.negative_controls = true,
            "--no-shrink" => args.no_shrink = true,
            "--all" => args.keep_going = true,
            "--disk-errors" => args.disk_errors = true,
            "--log" => {
                let levels = std::env::var("THALWEG_LOG").unwrap_or_default().parse()?;
                telemetry::init_logs(telemetry::LogFormat::Text, &levels);
            }
            _ => {
                let kind = Degradation::ALL
                    .into_iter()
                    .find(|kind| kind.switch() == word);
                args.degradations
                    .push(kind.ok_or_else(|| format!("unknown argument `{word}`; {USAGE}"))?);
            }
        }
    }
    let selects_runs = args.nodes > 1
        || args.split_roles
        || args.tiered_storage
        || args.streams
        || args.mirror
        || args.disk_errors
        || !args.degradations.is_empty();
    if args.real_clients && (selects_runs || args.swarm) {
        return Err(
            "--real-clients has its own cluster and faults; remove the switches that select others"
                .to_owned(),
        );
    }
    if args.swarm && selects_runs {
        return Err(
            "--swarm draws its own clusters and faults; use --factors to choose them".to_owned(),
        );
    }
    if args.factors.is_some() && (!args.swarm || args.negative_controls) {
        return Err("--factors needs --swarm, and excludes --controls".to_owned());
    }
    if args.mirror && (args.is_cluster() || args.tiered_storage || args.streams || args.disk_errors)
    {
        return Err(
            "--mirror excludes --nodes, --roles, --tiered-storage, --streams and --disk-errors"
                .to_owned(),
        );
    }
    if args.split_roles
        && (args.nodes > 1 || args.tiered_storage || args.streams || args.negative_controls)
    {
        return Err(
            "--roles defines its own clusters; remove --nodes, --tiered-storage, --streams and --controls".to_owned()
        );
    }
    if let Some(kind) = args
        .degradations
        .first()
        .filter(|_| !args.is_cluster() || args.streams || args.negative_controls)
    {
        return Err(format!(
            "{} needs --nodes 3 or --roles, and excludes --streams and --controls",
            kind.switch()
        ));
    }
    Ok(args)
}

/// Parses a comma-separated list of factors that can all be combined.
fn parse_factors(list: &str) -> Result<Factors, String> {
    let parse = |name: &str| {
        let factor = Factor::all().find(|factor| format!("{factor:?}") == name);
        factor.ok_or_else(|| {
            format!(
                "unknown factor `{name}`; use {:?}",
                Factor::all().collect::<Factors>()
            )
        })
    };
    let factors: Factors = list.split(',').map(parse).collect::<Result<_, _>>()?;

    for first in factors.iter() {
        if let Some(second) = factors
            .iter()
            .find(|second| !first.is_supported_with(*second))
        {
            return Err(format!("{first:?} with {second:?} is unsupported"));
        }
    }

    Ok(factors)
}

fn main() -> ExitCode {
    match parse_args().and_then(|args| {
        if args.negative_controls {
            run_negative_controls(&args)
        } else {
            run_seeds(&args)
        }
    }) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("sim: {reason}");
            ExitCode::FAILURE
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the elapsed time is only printed and does not affect the run"
)]
fn run_seeds(args: &Args) -> Result<(), String> {
    let started = Instant::now();
    let (mut steps, mut breaches) = (0, 0);
    let mut seen = thalweg_simulator::EventCounts::default();
    let mut coverage = PairCoverage::default();
    for seed in args.first_seed..args.first_seed + args.seed_count {
        let mut options = match args.nodes {
            _ if args.swarm => match args.factors {
                Some(factors) => Options::for_factors(seed, args.step_count(), factors),
                None => Options::for_swarm(seed, args.step_count()),
            },
            _ if args.mirror => Options::for_mirror(seed, args.step_count()),
            _ if args.real_clients => Options::for_real_clients(seed, args.step_count()),
            _ if args.split_roles => Options::with_split_roles(seed, args.step_count()),
            nodes if args.tiered_storage => {
                Options::for_tiered_storage(seed, args.step_count(), nodes as usize)
            }
            nodes if args.streams => {
                Options::for_streams_app(seed, args.step_count(), nodes as usize)
            }
            1 => Options::new(seed, args.step_count()),
            nodes => Options::for_cluster(seed, args.step_count(), nodes as usize),
        };
        options.faults.disk_errors |= args.disk_errors;
        if !args.degradations.is_empty() {
            options = options.with_degradations(args.degradations.iter().copied());
        }
        options.logs.clone_from(&args.logs);
        let outcome = run(&options);
        steps += outcome.executed_steps;
        seen.add(&outcome.counts);
        coverage.add_run(outcome.observed);
        if let Some(drawn) = options.swarm
            && (outcome.violation.is_some() || args.seed_count == 1)
        {
            println!(
                "seed {seed} drew {drawn:?}, and observed {:?}",
                outcome.observed
            );
        }
        if args.keep_going && outcome.violation.is_some() {
            breaches += 1;
            println!(
                "seed {seed}, step {}: {}",
                outcome.executed_steps,
                outcome.violation.unwrap_or_default()
            );
        } else if outcome.violation.is_some() {
            let (options, outcome) = if args.no_shrink {
                (options, outcome)
            } else {
                shrink(&options, outcome)
            };
            println!("{}{}", outcome.trace, outcome.logs);
            println!(
                "seed {seed}: steps {}, clients {:#011b}, {:?}",
                options.step_count,
                options.clients & 0x1ff,
                options.faults
            );
            return Err(format!(
                "seed {seed}, step {}: {}",
                outcome.executed_steps,
                outcome.violation.unwrap_or_default()
            ));
        }
        if args.seed_count == 1 {
            println!("{}hash {:016x}", outcome.trace, outcome.hash);
        }
    }
    let elapsed_secs = started.elapsed().as_secs_f64();
    let rate = steps as f64 / elapsed_secs.max(1e-9);
    println!(
        "{} seeds, {steps} steps, {elapsed_secs:.1} s, {rate:.0} steps/s",
        args.seed_count
    );
    println!("{seen:?}");
    if args.is_cluster() {
        thalweg_simulator::ALL_SCENARIOS.iter().for_each(|branch| {
            println!(
                "{:>9} times {branch:?}",
                seen.scenario_counts.count(*branch)
            )
        });
    }
    if args.swarm {
        print!("{coverage}");
    }
    if breaches == 0 {
        Ok(())
    } else {
        Err(format!("{breaches} of {} seeds failed", args.seed_count))
    }
}

fn run_negative_controls(args: &Args) -> Result<(), String> {
    let controls: &[InjectedBug] = match args.nodes {
        _ if args.swarm => &SWARM_INJECTED_BUGS.map(|(bug, _)| bug),
        _ if args.tiered_storage => &TIERED_STORAGE_INJECTED_BUGS,
        _ if args.streams => &STREAMS_INJECTED_BUGS,
        _ if args.mirror => &MIRROR_INJECTED_BUGS,
        _ if args.real_clients => &REAL_CLIENTS_INJECTED_BUGS,
        1 => &SINGLE_NODE_INJECTED_BUGS,
        _ => &CLUSTER_INJECTED_BUGS,
    };
    let mut missed = Vec::new();
    for control in controls.iter().copied().filter(|control| {
        args.control
            .as_ref()
            .is_none_or(|name| format!("{control:?}") == *name)
    }) {
        match find_detecting_seed(
            control,
            args.first_seed..args.first_seed + args.seed_count,
            args.step_count(),
        ) {
            Some((seed, outcome)) => {
                println!(
                    "{control:?}: seed {seed}, step {}: {}",
                    outcome.executed_steps,
                    outcome.violation.unwrap_or_default()
                );
            }
            None => missed.push(format!(
                "{control:?} was not caught within {} seeds",
                args.seed_count
            )),
        }
    }
    if missed.is_empty() {
        Ok(())
    } else {
        Err(missed.join("; "))
    }
}
