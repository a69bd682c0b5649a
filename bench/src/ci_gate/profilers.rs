//! The profilers used by the CI performance gate: strace counts system calls, and callgrind counts instructions. A
//! profiler observes a node from startup to clean shutdown.

use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::process::{ChildProcess, now};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The startup and shutdown timeout. A node runs fifty times slower under callgrind.
const START_STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// A tool that counts a node's system calls or instructions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Profiler {
    /// Counts system calls.
    Strace,
    /// Counts instructions.
    Callgrind,
}

/// The number of system calls or instructions in one run of a node, with a breakdown by name if the profiler reports
/// one.
#[derive(Default)]
pub struct ProfileCounts {
    total: u64,
    by_name: BTreeMap<String, u64>,
}

/// The cost of one additional request.
pub struct PerRequestCost {
    /// The total count.
    pub total: f64,
    by_name: Vec<(String, f64)>,
}

/// A node running under a counting tool.
pub struct ProfiledNode {
    profiler: Profiler,
    address: String,
    process: ChildProcess,
    output: PathBuf,
    data: PathBuf,
}

impl Profiler {
    /// All tools.
    pub const ALL: [Profiler; 2] = [Profiler::Strace, Profiler::Callgrind];

    /// Returns the unit that the tool counts.
    pub fn unit(self) -> &'static str {
        match self {
            Profiler::Strace => "system calls",
            Profiler::Callgrind => "instructions",
        }
    }

    /// Returns how many requests to send under this tool: enough for an accurate per-request count, but few enough to
    /// finish in seconds.
    pub fn requests_to_send(self) -> usize {
        match self {
            Profiler::Strace => 1_000,
            Profiler::Callgrind => 500,
        }
    }

    /// Checks that the tool is available.
    pub fn check_installed(self) -> Result<(), TestError> {
        let name = match self {
            Profiler::Strace => "strace",
            Profiler::Callgrind => "valgrind",
        };
        external_tools::debian_binary(name, "--version").map(|_| ())
    }

    /// Starts a node under the tool, in an empty directory.
    pub fn start_node(
        self,
        context: &ScenarioContext<'_>,
        settings: &[(&str, &str)],
    ) -> Result<ProfiledNode, TestError> {
        let (output, data) = (context.path("counts"), context.path("data"));
        drop(std::fs::remove_file(&output));
        let mut command = match self {
            // With -D, the node itself is the child process and receives the signals; strace runs detached.
            Profiler::Strace => {
                let mut command = Command::new("strace");
                command.args(["-D", "-f", "-c", "-o"]).arg(&output);
                command
            }
            Profiler::Callgrind => {
                let mut command = Command::new("valgrind");
                command.args([
                    "--tool=callgrind",
                    &format!("--callgrind-out-file={}", output.display()),
                ]);
                command
            }
        };
        command
            .arg(external_tools::thalweg_binary()?)
            .args(["server", "--listen", "127.0.0.1:0", "--data"])
            .arg(&data);
        for (key, value) in settings {
            command.arg("--set").arg(format!("{key}={value}"));
        }
        let process = ChildProcess::start(&mut command, &context.path("node.log"))?;
        let address = process.await_line(START_STOP_TIMEOUT, |line| {
            line.strip_prefix("ready ").map(str::to_owned)
        })?;
        Ok(ProfiledNode {
            profiler: self,
            address,
            process,
            output,
            data,
        })
    }
}

impl ProfiledNode {
    /// Returns the node's `HOST:PORT`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Stops the node and reads the counts.
    pub fn finish(self) -> Result<ProfileCounts, TestError> {
        let status = self.process.terminate(START_STOP_TIMEOUT)?;
        ensure(status.success(), || {
            format!("the node exited with {status} after SIGTERM")
        })?;
        let counts = await_counts(self.profiler, &self.output)?;
        std::fs::remove_dir_all(&self.data).context(self.data.display())?;
        Ok(counts)
    }
}

/// Waits for the profiler's output file and parses it. The wait is needed because strace writes its table only after
/// the node has exited.
fn await_counts(tool: Profiler, path: &Path) -> Result<ProfileCounts, TestError> {
    let until = now() + START_STOP_TIMEOUT;
    loop {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let counts = match tool {
            Profiler::Strace => parse_strace(&text),
            Profiler::Callgrind => parse_callgrind(&text),
        };
        match counts {
            Some(counts) => return Ok(counts),
            None if now() > until => return fail(format!("{} has no counts", path.display())),
            None => std::thread::yield_now(),
        }
    }
}

/// Parses the table of `strace -c` once its last line is present. The columns are time, seconds, us per call, calls,
/// optional errors, and name.
fn parse_strace(text: &str) -> Option<ProfileCounts> {
    let mut counts = ProfileCounts::default();
    for line in text.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let calls = fields.get(3).and_then(|calls| calls.parse::<u64>().ok());
        let (Some(calls), Some(name)) = (calls, fields.last()) else {
            continue;
        };
        if *name == "total" {
            return Some(counts);
        }
        counts.total += calls;
        counts.by_name.insert((*name).to_owned(), calls);
    }
    None
}

/// Parses the line `totals: N` at the end of callgrind's output.
fn parse_callgrind(text: &str) -> Option<ProfileCounts> {
    let line = text
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("totals:"))?;
    let total = line.split_whitespace().next()?.parse().ok()?;
    Some(ProfileCounts {
        total,
        by_name: BTreeMap::new(),
    })
}

impl ProfileCounts {
    /// Returns the average cost per request: subtracts the counts of the `idle` run, in which no requests were sent,
    /// and divides by `requests`.
    pub fn per_request(&self, idle: &ProfileCounts, requests: usize) -> PerRequestCost {
        let each = |busy: u64, idle: u64| (busy as f64 - idle as f64) / requests as f64;
        let by_name = self
            .by_name
            .iter()
            .map(|(name, busy)| {
                (
                    name.clone(),
                    each(*busy, idle.by_name.get(name).copied().unwrap_or(0)),
                )
            })
            .collect();
        PerRequestCost {
            total: each(self.total, idle.total),
            by_name,
        }
    }
}

impl PerRequestCost {
    /// Formats the per-request counts by name, to help diagnose a failure.
    pub fn format_breakdown(&self) -> String {
        let named: Vec<String> = self
            .by_name
            .iter()
            .filter(|(_, each)| *each >= 0.05)
            .map(|(name, each)| format!("{name} {each:.2}"))
            .collect();
        if named.is_empty() {
            String::new()
        } else {
            format!(" ({})", named.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{parse_callgrind, parse_strace};

    const SAMPLE_STRACE_TABLE: &str = "\
% time     seconds  usecs/call     calls    errors syscall
------ ----------- ----------- --------- --------- ----------------
 60.00    0.000600           3       200           sendto
 40.00    0.000400           2       150        50 recvfrom
------ ----------- ----------- --------- --------- ----------------
100.00    0.001000           2       350        50 total
";

    #[test]
    fn strace_rows_are_parsed_with_and_without_errors() {
        let busy = parse_strace(SAMPLE_STRACE_TABLE).expect("the complete table should parse");
        assert_eq!((busy.total, busy.by_name["recvfrom"]), (350, 150));
        let idle = parse_strace(&SAMPLE_STRACE_TABLE.replace("200", "100"))
            .expect("the complete table should parse");
        let each = busy.per_request(&idle, 100);
        assert_eq!(
            (each.total, each.format_breakdown().as_str()),
            (1.0, " (sendto 1.00)")
        );
    }

    #[test]
    fn incomplete_output_is_not_parsed() {
        assert!(parse_strace(&SAMPLE_STRACE_TABLE[..SAMPLE_STRACE_TABLE.len() - 40]).is_none());
        assert!(parse_callgrind("events: Ir\nfn=x\n1 2\n").is_none());
        assert_eq!(
            parse_callgrind("events: Ir\ntotals: 12345\n").map(|counts| counts.total),
            Some(12_345)
        );
    }
}
