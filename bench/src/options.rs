//! The command line.

use conformance::error::{TestError, fail};
use std::path::PathBuf;
use std::time::Duration;

/// The default number of rounds, excluding the warm-up.
const DEFAULT_ROUNDS: usize = 5;
/// The default length of a round, in seconds.
const DEFAULT_ROUND_SECS: f64 = 0.8;

/// The name prefix of all three-node cases.
const CLUSTER_CASE_PREFIX: &str = "cluster";

/// The usage text.
pub const USAGE: &str =
    "usage: cargo xtask bench [--against kafka] [--compare-with PROGRAM] [--rounds N] [--seconds S] [--out DIR] [--cluster]
                         [--no-cpu-idle] [WORKLOAD..]
       cargo xtask bench --list | --gate [--record] | --page DIR

  WORKLOAD                workload names or case name prefixes (see --list) [all single-node cases]
  --cluster               run all three-node cases; same as the workload `cluster`
  --against kafka         also benchmark Apache Kafka
  --compare-with PROGRAM  also benchmark another Thalweg binary
  --no-cpu-idle           make idle cores poll instead of sleeping, for all brokers (requires root)
  --rounds N              number of rounds, excluding the warm-up [5]
  --seconds S             duration of each round [0.8]
  --out DIR               output directory for results.json, the page and its plots [target/bench]
  --page DIR              regenerate the page from DIR/results.json
  --gate                  compare system call and instruction counts with bench/baseline.json
  --record                with --gate, write bench/baseline.json";

/// The action selected by the command-line arguments.
pub enum Task {
    /// Run benchmarks.
    Run(Options),
    /// List the workloads and cases.
    List,
    /// Generate the results page.
    Page(PathBuf),
    /// Run the CI performance gate. If the flag is `true`, record a new baseline instead of comparing with the existing
    /// one.
    CiGate(bool),
    /// Run the minimal reference broker in this process.
    ServeReferenceBroker(Vec<String>),
}

/// The benchmark options.
#[derive(Clone)]
pub struct Options {
    /// Whether to benchmark Apache Kafka as well.
    pub include_kafka: bool,
    /// The path of another Thalweg build to compare with.
    pub comparison_build: Option<PathBuf>,
    /// Whether to keep idle CPU cores polling instead of letting them sleep.
    pub keep_cores_awake: bool,
    /// The number of rounds, excluding the warm-up.
    pub rounds: usize,
    /// The length of a round.
    pub time: Duration,
    /// The output directory.
    pub output_dir: PathBuf,
    /// The arguments that select workloads and cases. If empty, all single-node cases run.
    pub filters: Vec<String>,
    /// The command line as typed.
    pub command: String,
}

impl Options {
    /// Returns whether a case is selected.
    pub fn selects(&self, workload: &str, case: &str) -> bool {
        if self.filters.is_empty() {
            return !case.starts_with(CLUSTER_CASE_PREFIX);
        }
        self.filters.iter().any(|word| word == workload || case.starts_with(word.as_str()))
    }

    /// Returns the maximum number of bytes that one round may write. The limit is low enough that the data stays in the
    /// page cache and is deleted before the kernel writes it to disk.
    pub fn bytes_max(&self) -> u64 {
        (self.time.as_secs_f64() * (1_u64 << 30) as f64) as u64
    }
}

/// Parses the command-line arguments.
pub fn parse(words: Vec<String>) -> Result<Task, TestError> {
    let first = words.first().map(String::as_str);
    match first {
        Some("--list") => return Ok(Task::List),
        Some("--gate") => return Ok(Task::CiGate(words.iter().any(|word| word == "--record"))),
        Some(crate::reference_broker::SERVE_SUBCOMMAND) => return Ok(Task::ServeReferenceBroker(words[1..].to_vec())),
        _ => {}
    }
    let mut options = Options {
        include_kafka: false,
        comparison_build: None,
        keep_cores_awake: false,
        rounds: DEFAULT_ROUNDS,
        time: Duration::from_secs_f64(DEFAULT_ROUND_SECS),
        output_dir: conformance::harness::workspace_root().join("target/bench"),
        filters: Vec::new(),
        command: format!("cargo xtask bench {}", words.join(" ")).trim_end().to_owned(),
    };
    let mut rest = words.into_iter();
    while let Some(word) = rest.next() {
        let mut value = |description: &str| {
            rest.next().ok_or_else(|| TestError::Failed(format!("{word} requires {description}\n{USAGE}")))
        };
        match word.as_str() {
            "--cluster" => options.filters.push(CLUSTER_CASE_PREFIX.to_owned()),
            "--no-cpu-idle" => options.keep_cores_awake = true,
            "--against" => match value("kafka")?.as_str() {
                "kafka" => options.include_kafka = true,
                other => return fail(format!("unknown contestant `{other}`\n{USAGE}")),
            },
            "--compare-with" => options.comparison_build = Some(PathBuf::from(value("a path to a binary")?)),
            "--rounds" => options.rounds = parse_rounds(&value("a number")?)?,
            "--seconds" => options.time = Duration::from_secs_f64(parse_number(&value("a number")?)?),
            "--out" => options.output_dir = PathBuf::from(value("a directory")?),
            "--page" => return Ok(Task::Page(PathBuf::from(value("a directory")?))),
            other if other.starts_with('-') => return fail(format!("unknown option `{other}`\n{USAGE}")),
            _ => options.filters.push(word),
        }
    }
    Ok(Task::Run(options))
}

/// Parses a positive whole number of rounds. A run with zero rounds would verify nothing.
fn parse_rounds(text: &str) -> Result<usize, TestError> {
    match text.parse::<usize>() {
        Ok(rounds) if rounds > 0 => Ok(rounds),
        _ => fail(format!("invalid number of rounds: `{text}`\n{USAGE}")),
    }
}

fn parse_number(text: &str) -> Result<f64, TestError> {
    match text.parse::<f64>() {
        Ok(number) if number > 0.0 && number <= 3_600.0 => Ok(number),
        _ => fail(format!("`{text}` must be a number greater than 0 and at most 3600\n{USAGE}")),
    }
}

#[cfg(test)]
mod tests {
    use super::{Task, parse};

    fn parse_options(words: &str) -> Result<super::Options, String> {
        match parse(words.split_whitespace().map(str::to_owned).collect()) {
            Ok(Task::Run(options)) => Ok(options),
            Ok(_) => Err("expected a benchmark run".to_owned()),
            Err(error) => Err(format!("{error:?}")),
        }
    }

    #[test]
    fn arguments_select_workloads_and_case_prefixes() {
        let options = parse_options("--against kafka --rounds 3 --seconds 0.5 rpc durable-depth").expect("well-formed");
        assert!(options.include_kafka && options.rounds == 3 && options.time.as_millis() == 500);
        assert!(!options.keep_cores_awake && parse_options("--no-cpu-idle rpc").expect("well-formed").keep_cores_awake);
        assert!(options.selects("rpc", "rpc-100") && options.selects("durable", "durable-depth-1"));
        assert!(!options.selects("durable", "durable-16-connections"));
        assert!(!options.selects("groups", "groups"));
        let (single, cluster) =
            (parse_options("").expect("well-formed"), parse_options("--cluster").expect("well-formed"));
        assert!(single.selects("groups", "groups") && !single.selects("cluster-ingest", "cluster-ingest-64k"));
        assert!(!cluster.selects("groups", "groups") && cluster.selects("cluster-ingest", "cluster-ingest-64k"));
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for words in ["--rounds", "--rounds 0", "--rounds 0.5", "--seconds 0", "--against redpanda", "--fast"] {
            assert!(parse_options(words).is_err(), "{words}");
        }
    }
}
