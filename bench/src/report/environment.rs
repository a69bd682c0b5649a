//! Records the environment of a benchmark run (machine, software versions and options), which is needed to interpret
//! the results.

use crate::options::Options;
use conformance::error::{ErrorContext, TestError};
use conformance::external_tools;
use conformance::java::KAFKA_FLAGS;
use conformance::process::run;
use serde::{Deserialize, Serialize};
use std::process::Command;
use std::time::Duration;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// Machine, versions and command.
#[derive(Serialize, Deserialize)]
pub struct RunEnvironment {
    /// The date in UTC, such as `2026-11-27 15:25`.
    pub date: String,
    /// The command line as typed.
    pub command: String,
    /// The number of rounds, excluding the warm-up.
    pub rounds: usize,
    /// The length of a round in seconds.
    pub seconds: f64,
    /// The duration of the whole run in seconds.
    pub took_seconds: u64,
    /// The CPU model, core count and memory.
    pub machine: String,
    /// The kernel release and architecture.
    pub kernel: String,
    /// The file system on which all brokers stored their data.
    pub file_system: String,
    /// The load average before the run started; 0.0 is an idle machine.
    pub load_before: f64,
    /// Thalweg's version, commit and build profile.
    pub thalweg: String,
    /// Kafka's version, Java version and flags.
    pub kafka: String,
}

impl RunEnvironment {
    /// Returns a placeholder environment for use in tests.
    #[cfg(test)]
    pub fn unknown() -> RunEnvironment {
        let unknown = String::new;
        RunEnvironment {
            date: unknown(),
            command: unknown(),
            rounds: 0,
            seconds: 0.0,
            took_seconds: 0,
            machine: unknown(),
            kernel: unknown(),
            file_system: unknown(),
            load_before: 0.0,
            thalweg: unknown(),
            kafka: unknown(),
        }
    }

    /// Inspects the machine before anything is started on it.
    pub fn detect(options: &Options) -> Result<RunEnvironment, TestError> {
        let binary = external_tools::thalweg_binary()?;
        let version = command_output(Command::new(&binary).arg("--version"));
        let mut describe = Command::new("git");
        describe
            .args(["describe", "--always", "--dirty", "--exclude", "*"])
            .current_dir(conformance::harness::workspace_root());
        let profile = binary.parent().and_then(|dir| dir.file_name()).unwrap_or_default().to_string_lossy();
        let java = Command::new("java").arg("-version").output().map(|out| out.stderr).unwrap_or_default();
        let java = String::from_utf8_lossy(&java).lines().next().unwrap_or("none").replace('"', "");
        let kafka = format!("4.4.0 from Maven, {java}, {}", KAFKA_FLAGS.join(" "));
        Ok(RunEnvironment {
            date: command_output(Command::new("date").args(["-u", "+%Y-%m-%d %H:%M"])),
            command: options.command.clone(),
            rounds: options.rounds,
            seconds: options.time.as_secs_f64(),
            took_seconds: 0,
            machine: describe_machine()?,
            kernel: format!("{}, TCP {}", command_output(Command::new("uname").args(["-srm"])), congestion_control()),
            file_system: command_output(
                Command::new("findmnt")
                    .args(["-no", "FSTYPE,OPTIONS", "-T"])
                    .arg(conformance::harness::workspace_root()),
            ),
            load_before: std::fs::read_to_string("/proc/loadavg")
                .context("/proc/loadavg")?
                .split_whitespace()
                .next()
                .and_then(|first| first.parse().ok())
                .unwrap_or(f64::NAN),
            thalweg: format!("{version}, commit {}, profile {profile}", command_output(&mut describe)),
            kafka: if options.include_kafka { kafka } else { "not included".to_owned() },
        })
    }
}

/// Returns a command's output, or "unknown" if it fails.
fn command_output(command: &mut Command) -> String {
    run(command, COMMAND_TIMEOUT).map_or_else(|_| "unknown".to_owned(), |output| output.stdout_text().trim().to_owned())
}

/// Returns the system's default TCP congestion control algorithm. It affects the results of any broker that uses the
/// default, because an algorithm that paces packets, such as BBR, makes sending several times as expensive.
fn congestion_control() -> String {
    let output = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_congestion_control");
    output.map_or_else(|_| "unknown".to_owned(), |name| name.trim().to_owned())
}

fn describe_machine() -> Result<String, TestError> {
    let cpus = std::fs::read_to_string("/proc/cpuinfo").context("/proc/cpuinfo")?;
    let name = cpus.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or("unknown CPU");
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let memory = std::fs::read_to_string("/proc/meminfo").context("/proc/meminfo")?;
    let kib = memory.split_whitespace().nth(1).and_then(|kib| kib.parse::<f64>().ok()).unwrap_or(0.0);
    Ok(format!("{}, {cores} cores, {:.0} GiB", name.trim_start_matches(['\t', ' ', ':']), kib / f64::from(1 << 20)))
}
