//! `cargo xtask fuzz [TARGET..] [--seconds N]`: runs the targets in `fuzz/` with coverage guidance, on stable Rust.
//! This searches for new bugs, whereas `cargo xtask test` runs the same targets on fixed inputs
//! (`fuzz/tests/inputs.rs`).
//!
//! It needs neither cargo-fuzz nor nightly, because rustc's coverage flags for libFuzzer are stable. Only
//! AddressSanitizer needs nightly, and safe Rust benefits little from it. libFuzzer itself is C++ and is compiled by
//! its crate. Two targets run at a time, each with its own corpus under `target/fuzz`, which grows across runs.

use crate::process;
use std::path::{Path, PathBuf};

/// The default run time per target, in seconds. `--seconds` overrides it.
const DEFAULT_SECONDS_PER_TARGET: u32 = 60;
/// The number of targets that run concurrently.
const PARALLEL_TARGETS: usize = 2;
/// The separate directory for fuzz builds and corpora.
const FUZZ_DIR: &str = "target/fuzz";
/// The maximum input size in bytes. Longer inputs exercise nothing new.
const MAX_INPUT_BYTES: u32 = 16 * 1024;
/// The stack size in KiB, a tenth of a node thread's stack. The small stack makes fuzzing overflow it if any code
/// recurses to a depth that the input controls.
const STACK_KIB: u32 = 1024;
/// The number of lines at the end of libFuzzer's output that are shown for a failure.
const FAILURE_OUTPUT_LINES: usize = 60;

/// The rustc flags that cargo-fuzz would use without a sanitizer. They instrument the code to count control flow edges
/// and trace comparison operands.
const COVERAGE_RUSTFLAGS: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares --cfg fuzzing";

/// The result of one target.
struct TargetResult {
    /// The target's name.
    target: String,
    /// The number of inputs executed.
    executions: u64,
    /// The end of libFuzzer's output, if an input caused a failure.
    failure_output: Option<String>,
}

/// Runs the targets named in `args`.
pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let (mut names, mut seconds, mut rest) = (Vec::new(), DEFAULT_SECONDS_PER_TARGET, args.iter());
    while let Some(arg) = rest.next() {
        match arg.as_str() {
            "--seconds" => {
                let value = rest.next().and_then(|value| value.parse().ok());
                seconds = value.ok_or("--seconds needs a number")?;
            }
            name => names.push(name.to_owned()),
        }
    }
    let outcomes = run_targets(root, &names, seconds)?;
    let broken = outcomes
        .iter()
        .filter(|outcome| outcome.failure_output.is_some())
        .count();
    if broken == 0 {
        Ok(())
    } else {
        Err(format!("{broken} fuzz targets failed"))
    }
}

/// Builds and runs the named targets, or all by default, and prints a line for each.
fn run_targets(root: &Path, names: &[String], seconds: u32) -> Result<Vec<TargetResult>, String> {
    let all = list_targets(root)?;
    if let Some(unknown) = names.iter().find(|name| !all.contains(name)) {
        return Err(format!(
            "there is no fuzz target `{unknown}`: {}",
            all.join(", ")
        ));
    }
    let chosen: Vec<String> = all
        .into_iter()
        .filter(|name| names.is_empty() || names.contains(name))
        .collect();
    let binary = build(root)?;
    for target in &chosen {
        write_seed_corpus(root, target)?;
    }
    let mut outcomes = Vec::new();
    for pair in chosen.chunks(PARALLEL_TARGETS) {
        let started: Vec<_> = pair
            .iter()
            .map(|target| start_target(root, &binary, target, seconds))
            .collect();
        for (target, child) in pair.iter().zip(started) {
            let outcome = finish_target(&binary, target, child?)?;
            println!(
                "fuzz {}: {} executions{}",
                outcome.target,
                outcome.executions,
                outcome.failure_summary()
            );
            outcomes.push(outcome);
        }
    }
    Ok(outcomes)
}

impl TargetResult {
    fn failure_summary(&self) -> String {
        self.failure_output
            .as_ref()
            .map_or_else(String::new, |output| format!(", BROKEN:\n{output}"))
    }
}

fn list_targets(root: &Path) -> Result<Vec<String>, String> {
    let dir = root.join("fuzz/seeds");
    let entries = std::fs::read_dir(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let stem = |entry: std::fs::DirEntry| Some(entry.path().file_stem()?.to_str()?.to_owned());
    let mut names: Vec<String> = entries.filter_map(|entry| stem(entry.ok()?)).collect();
    names.sort();
    Ok(names)
}

const LOCK_FILE_PATH: &str = "fuzz/fuzz_targets/Cargo.lock";

/// Copies the workspace's `Cargo.lock` into `fuzz/`, so that fuzzing uses the same dependency versions as the main
/// build.
fn copy_lock_file(root: &Path) -> Result<(), String> {
    let copied = std::fs::copy(root.join("Cargo.lock"), root.join(LOCK_FILE_PATH));
    copied
        .map(|_| ())
        .map_err(|error| format!("{LOCK_FILE_PATH}: {error}"))
}

/// Builds the libFuzzer binary and returns its path.
fn build(root: &Path) -> Result<PathBuf, String> {
    copy_lock_file(root)?;
    let host = process::run_for_stdout(root, &["rustc", "--version", "--verbose"])?;
    let host = host
        .lines()
        .find_map(|line| line.strip_prefix("host: "))
        .ok_or("rustc did not print its host triple")?;
    // Pass `--target` so that Cargo does not apply the coverage flags to build scripts, which do not link libFuzzer.
    let manifest = [
        "cargo",
        "build",
        "--release",
        "--manifest-path",
        "fuzz/fuzz_targets/Cargo.toml",
    ];
    let command = [&manifest[..], &["--target-dir", FUZZ_DIR, "--target", host]].concat();
    process::run_with_env(root, &command, &[("RUSTFLAGS", COVERAGE_RUSTFLAGS)])?;
    Ok(root.join(FUZZ_DIR).join(host).join("release/guided"))
}

/// Writes a target's seeds to its corpus, one file each, as libFuzzer expects.
fn write_seed_corpus(root: &Path, target: &str) -> Result<(), String> {
    let corpus = root.join(FUZZ_DIR).join("corpus").join(target);
    let failed = |error: std::io::Error| format!("{}: {error}", corpus.display());
    std::fs::create_dir_all(&corpus).map_err(failed)?;
    std::fs::create_dir_all(root.join(FUZZ_DIR).join("found")).map_err(failed)?;
    let path = root.join(format!("fuzz/seeds/{target}.txt"));
    let text =
        std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    for (number, line) in text
        .lines()
        .filter(|line| !line.starts_with('#'))
        .enumerate()
    {
        let input = decode_hex(line)
            .ok_or_else(|| format!("{}: line {number} is not hex", path.display()))?;
        std::fs::write(corpus.join(format!("seed-{number}")), input).map_err(failed)?;
    }
    Ok(())
}

fn decode_hex(line: &str) -> Option<Vec<u8>> {
    let pair = |at: usize| u8::from_str_radix(line.get(at..at + 2)?, 16).ok();
    (0..line.len()).step_by(2).map(pair).collect()
}

fn start_target(
    root: &Path,
    binary: &Path,
    target: &str,
    seconds: u32,
) -> Result<process::BackgroundCommand, String> {
    let (corpus, found) = (
        root.join(FUZZ_DIR).join("corpus").join(target),
        root.join(FUZZ_DIR).join("found"),
    );
    // Use the shell to limit the stack of the main thread, on which libFuzzer runs the target.
    let script = format!("ulimit -S -s {STACK_KIB} && exec \"$@\"");
    let (binary, chosen) = (
        binary.display().to_string(),
        format!("THALWEG_FUZZ_TARGET={target}"),
    );
    let [time, length] = [
        format!("-max_total_time={seconds}"),
        format!("-max_len={MAX_INPUT_BYTES}"),
    ];
    let found = format!("-artifact_prefix={}/{target}-", found.display());
    let corpus = corpus.display().to_string();
    let command = [
        "env", &chosen, "sh", "-c", &script, "sh", &binary, &corpus, &time, &length, &found,
    ];
    let limits = [
        "-rss_limit_mb=1024",
        "-timeout=20",
        "-print_final_stats=1",
        "-reload=0",
    ];
    process::start(root, &[&command[..], &limits[..]].concat())
}

fn finish_target(
    binary: &Path,
    target: &str,
    started: process::BackgroundCommand,
) -> Result<TargetResult, String> {
    let (success, output) = started.finish()?;
    let text_after = |prefix: &str| {
        output
            .lines()
            .find_map(|line| Some(line.split_once(prefix)?.1.trim()))
    };

    let executions =
        text_after("stat::number_of_executed_units:").and_then(|count| count.parse().ok());

    let lines: Vec<&str> = output.lines().collect();
    let mut report = lines[lines.len().saturating_sub(FAILURE_OUTPUT_LINES)..].join("\n");
    if let Some(input) = text_after("Test unit written to") {
        let binary = binary.display();
        report += &format!(
            "\nrepeat: (ulimit -S -s {STACK_KIB} && THALWEG_FUZZ_TARGET={target} {binary} {input})"
        );
    }

    Ok(TargetResult {
        target: target.to_owned(),
        executions: executions.unwrap_or(0),
        failure_output: (!success).then_some(report),
    })
}

#[cfg(test)]
mod tests {
    use super::decode_hex;

    #[test]
    fn decode_hex_accepts_valid_hex_and_rejects_malformed_input() {
        assert_eq!(decode_hex("00ff7a"), Some(vec![0, 255, 0x7a]));
        assert_eq!(decode_hex(""), Some(Vec::new()));
        assert_eq!(decode_hex("0"), None);
        assert_eq!(decode_hex("zz"), None);
    }
}
