//! Runs every target on its seeds and on a fixed number of inputs that `fuzz::mutate` derives from them. Each target
//! runs in its own process, which aborts if an input uses too much memory or stack. The failing input is then printed
//! as a line that can be added to the target's file in `fuzz/seeds`.
//!
//! `cargo xtask test fuzz [NAME..]` runs only the targets whose names contain one of the given names.

use fuzz::{TARGETS, find_target, mutate};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The number of mutated inputs per target, in addition to its seeds.
const DEFAULT_INPUT_COUNT: usize = 60_000;
/// The slow targets, which recover a log, start a node or parse a schema for each input. They get fewer inputs and are
/// started first.
const SLOW_TARGETS: [(&str, usize); 11] = [
    ("requests", 400),
    ("write_ahead", 12_000),
    ("node", 12_000),
    ("recovery", 12_000),
    ("registry", 12_000),
    ("schema", 12_000),
    ("schema_data", 12_000),
    ("backup", 12_000),
    ("sql", 6_000),
    ("postgres_sql", 6_000),
    ("jwt", 6_000),
];
/// Overrides the number of inputs for each target, for a longer run.
const INPUT_COUNT_ENV: &str = "THALWEG_FUZZ_INPUTS";
/// Selects another series of mutated inputs. The default is 0.
const SEED_ENV: &str = "THALWEG_FUZZ_SEED";
/// The flag that runs a single target. It is followed by the target name and the path of the progress file.
const RUN_FLAG: &str = "--run";
/// The stack size in KiB, a tenth of a node thread's stack. The small stack makes this test overflow if any code
/// recurses to a depth that the input controls.
const STACK_KIB: u32 = 1024;
/// The CPU time limit in seconds. It is many times what a target needs, so it catches infinite loops without failing on
/// a busy machine.
const CPU_SECONDS_MAX: u32 = 1_800;
/// The limit on peak resident memory, in KiB. It includes allocations by C code, which `fuzz::heap` does not see.
const MAX_RSS_KIB: u64 = 1 << 20;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [flag, name, progress] = &args[..]
        && flag == RUN_FLAG
    {
        run_target(name, Path::new(progress));
        return ExitCode::SUCCESS;
    }
    let words: Vec<&String> = args.iter().filter(|arg| !arg.starts_with('-')).collect();
    let is_chosen =
        |name: &&str| words.is_empty() || words.iter().any(|word| name.contains(word.as_str()));
    let slow = SLOW_TARGETS.map(|(name, _)| name);
    let others = TARGETS
        .iter()
        .map(|(name, _)| *name)
        .filter(|name| !slow.contains(name));
    let chosen: Vec<&str> = slow.into_iter().chain(others).filter(is_chosen).collect();
    let failed = run_in_parallel(&chosen);
    let word = if failed == 0 { "ok" } else { "FAILED" };
    println!(
        "test result: {word}. {} passed; {failed} failed; 0 ignored",
        chosen.len() - failed
    );
    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Runs the targets, one per core at a time. Returns the number of failures.
fn run_in_parallel(names: &[&str]) -> usize {
    let (next, failed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let work = || {
        while let Some(name) = names.get(next.fetch_add(1, Relaxed)) {
            match run_in_subprocess(name) {
                Ok(()) => println!("test fuzz::{name} ... ok"),
                Err(reason) => {
                    failed.fetch_add(1, Relaxed);
                    println!("test fuzz::{name} ... FAILED: {reason}");
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    failed.into_inner()
}

/// Runs a target in a process of its own.
fn run_in_subprocess(name: &str) -> Result<(), String> {
    let progress =
        PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{}", std::process::id()));
    let script = format!("ulimit -s {STACK_KIB} && ulimit -t {CPU_SECONDS_MAX} && exec \"$@\"");
    let exe = std::env::current_exe().expect("the test binary should have a path");
    let mut command = Command::new("sh");
    command
        .args(["-c", &script, "sh"])
        .arg(exe)
        .args([RUN_FLAG, name])
        .arg(&progress);
    let output = command.output().expect("the shell should start");
    let number = std::fs::read(&progress).unwrap_or_default();
    drop(std::fs::remove_file(&progress));
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let input = match number.try_into().map(usize::from_le_bytes) {
        Ok(number) => mutate::generate_input(&read_seeds(name), number)
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect(),
        Err(_) => "none was started".to_owned(),
    };
    Err(format!("{}\n{stderr}\ninput: {input}", output.status))
}

/// Runs a fuzz target. Writes the number of the current input to the file `progress`, so that the parent process can
/// report which input caused a crash.
fn run_target(name: &str, progress: &Path) {
    let target = find_target(name).expect("the target should exist");
    let seeds = read_seeds(name);
    let progress = std::fs::File::create(progress).expect("the progress file should be created");
    let default = SLOW_TARGETS
        .iter()
        .find(|(slow, _)| *slow == name)
        .map_or(DEFAULT_INPUT_COUNT, |(_, input_count)| *input_count);
    let input_count = std::env::var(INPUT_COUNT_ENV).map_or(default, |count| {
        count.parse().expect("the input count should be a number")
    });
    // Abort on any panic, because tokio would catch a panic in a task.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));

    let series: usize = std::env::var(SEED_ENV)
        .map_or(0, |seed| seed.parse().expect("the seed should be a number"));
    let first_mutation = seeds.len() + (series << u32::BITS);
    for number in (0..seeds.len()).chain(first_mutation..first_mutation + input_count) {
        progress
            .write_all_at(&number.to_le_bytes(), 0)
            .expect("the progress file should be writable");
        target(&mutate::generate_input(&seeds, number));
    }
    let peak = peak_rss_kib();
    assert!(peak <= MAX_RSS_KIB, "peak resident memory was {peak} KiB");
}

/// Reads a target's seed inputs.
fn read_seeds(name: &str) -> Vec<Vec<u8>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("seeds/{name}.txt"));
    let text = std::fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let pair = |line: &str, at: usize| {
        u8::from_str_radix(&line[at..at + 2], 16).expect("seeds should be hex-encoded")
    };
    let bytes = |line: &str| {
        (0..line.len())
            .step_by(2)
            .map(|at| pair(line, at))
            .collect()
    };
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .map(bytes)
        .collect()
}

/// Returns the peak resident memory reported by the OS, in KiB.
fn peak_rss_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok())
        .expect("the OS should report peak resident memory")
}
