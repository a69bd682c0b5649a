//! `thalweg debug bundle`: collects the state of a cluster in one archive, for a bug report.
//!
//! Most files are the JSON output of other commands. Each runs as a child process with a deadline, so a command that
//! fails or hangs costs only its own file. None of them prints keys, values or headers of records.

mod archive;

use crate::invalid_value::InvalidValue;
use crate::redaction::{
    client_config_value, hidden_values, node_config_value, redact_text, redact_urls,
};
use archive::{Archive, Collected};
use clap::{Args, Subcommand};
use cli_common::examples;
use cli_common::options::ConnectionArgs;
use cli_common::output::{self, Failure, format_bytes, format_count};
use cli_common::progress::Progress;
use cli_common::properties::load_properties;
use cli_common::time::{format_millis, now_ms};
use cli_common::units::parse_size;
use futures_util::StreamExt;
use serde_json::json;
use std::ffi::OsString;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use tokio::io::AsyncReadExt;

/// The files that need a connection, each with the command that prints it. Small and important files come first.
const CLUSTER_FILES: [(&str, &str); 14] = [
    ("cluster.json", "cluster describe"),
    ("health.json", "cluster health"),
    ("quorum.json", "cluster quorum"),
    ("features.json", "cluster features"),
    ("api-versions.json", "cluster api-versions"),
    ("reassignments.json", "cluster moves"),
    ("configs/broker-default.json", "config get --broker default"),
    ("quotas.json", "quota list"),
    ("transactions.json", "transaction list"),
    ("topics.json", "topic list --internal"),
    ("groups.json", "group list"),
    ("log-dirs.json", "cluster log-dirs"),
    ("topic-details.json", "topic describe"),
    ("group-details.json", "group describe --why"),
];
const CONCURRENT_COMMANDS: usize = 4;
/// A command is stopped after this many times `--timeout`, which applies to each of its requests.
const TIMEOUTS_PER_COMMAND: u32 = 3;
const MAX_STDERR_BYTES: u64 = 4_096;
/// The range of `--max-size`. Files are held in memory until they are written.
const MAX_SIZE_RANGE: std::ops::RangeInclusive<usize> = 1 << 10..=1 << 30;

#[derive(Subcommand)]
pub(crate) enum DebugCommand {
    /// Collect versions, metadata, configs and diagnoses in one archive, without secrets or record data
    #[command(after_help = examples!("thalweg debug bundle", "thalweg debug bundle --max-size 16MiB"))]
    Bundle(BundleArgs),
}

#[derive(Args)]
pub(crate) struct BundleArgs {
    /// The archive to create [default: thalweg-debug-TIME.tar.gz]
    file: Option<PathBuf>,
    /// Also include this server.properties of a local node, and the checks of its machine
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Also include the end of this log file; may be repeated
    #[arg(long, value_name = "FILE")]
    log: Vec<PathBuf>,
    /// Also include the metrics at this address, which is a node's thalweg.metrics.listen; may be repeated
    #[arg(long, value_name = "HOST:PORT")]
    metrics: Vec<String>,
    /// The limit for all files before compression; one file may take a quarter of it
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = parse_max_size)]
    max_size: usize,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

fn parse_max_size(text: &str) -> Result<usize, InvalidValue> {
    let size = parse_size(text)?;
    if MAX_SIZE_RANGE.contains(&size) {
        Ok(size)
    } else {
        Err(InvalidValue::SizeOutOfRange {
            min: "1KiB",
            max: "1GiB",
        })
    }
}

pub(crate) async fn run(args: BundleArgs) -> Result<(), Failure> {
    let created = format_millis(now_ms());
    let path = match &args.file {
        Some(path) => path.clone(),
        None => {
            let time = created.replace(['-', ':', '.'], "");
            PathBuf::from(format!("thalweg-debug-{time}.tar.gz"))
        }
    };

    let secrets = known_secrets(&args);
    let mut archive = Archive::create(&path, args.max_size, &secrets)?;
    collect_files(&args, &secrets, &mut archive).await?;
    let (bytes, problems) = archive.finish(&created)?;

    if !problems.is_empty() {
        output::print_warning(format_args!(
            "{} incomplete or with errors ({}); see manifest.json in the archive",
            format_count(problems.len(), "file"),
            problems.join(", ")
        ));
    }
    output::print_result(
        args.connection.output,
        json!({"path": path.display().to_string(), "bytes": bytes, "problems": problems}),
        format_args!(
            "wrote {} ({}); review it before you share it",
            path.display(),
            format_bytes(bytes)
        ),
    )
}

/// Adds the output of the commands, the node's config, the metrics and the logs to `archive`, in that order.
async fn collect_files(
    args: &BundleArgs,
    secrets: &[String],
    archive: &mut Archive<'_>,
) -> Result<(), Failure> {
    // Cap each file, so that a single large one cannot use up the archive.
    let file_limit = args.max_size / 4;
    let commands = plan_commands(args, archive).await?;
    let progress = Progress::bar(
        "collecting",
        commands.len() + args.log.len() + args.metrics.len(),
    );

    let outputs = commands.iter().map(async |command| {
        let collected = run_command(args, &command.words, file_limit).await;
        (&command.file_name, collected)
    });
    let mut outputs = futures_util::stream::iter(outputs).buffered(CONCURRENT_COMMANDS);
    while let Some((name, collected)) = outputs.next().await {
        archive.add(name, collected)?;
        progress.add(1);
    }

    if let Some(config) = &args.config {
        archive.add("local/server.properties", read_config(config))?;
    }

    for (number, address) in (1..).zip(&args.metrics) {
        let metrics = fetch_metrics(address, file_limit).await;
        archive.add(&format!("metrics/{number}.txt"), metrics)?;
        progress.add(1);
    }

    for (number, log) in (1..).zip(&args.log) {
        let limit = file_limit.min(archive.remaining_bytes());
        let tail = match read_tail(log, limit, secrets) {
            Ok(tail) => tail,
            Err(error) => Collected::failed(format!("{}: {error}", log.display())),
        };
        let file_name = log.file_name().unwrap_or_default().display();
        archive.add(&format!("logs/{number}-{file_name}"), tail)?;
        progress.add(1);
    }

    Ok(())
}

/// Returns the secrets of the local configs, to remove them from logs and error messages. A config that cannot be read
/// is skipped here, and reported when its own file is collected.
fn known_secrets(args: &BundleArgs) -> Vec<String> {
    let client = args.connection.load_client_config().unwrap_or_default();
    let node = args
        .config
        .as_deref()
        .and_then(|path| load_properties(path).ok())
        .unwrap_or_default();
    let node = network::resolve_placeholders(&node).unwrap_or(node);

    [
        hidden_values(&client, client_config_value),
        hidden_values(&node, node_config_value),
    ]
    .concat()
}

/// A `thalweg` command whose output becomes a file of the archive.
struct BundleCommand {
    file_name: String,
    words: Vec<OsString>,
}

impl BundleCommand {
    fn new(file_name: &str, line: &str) -> BundleCommand {
        BundleCommand {
            file_name: file_name.to_owned(),
            words: line.split(' ').map(OsString::from).collect(),
        }
    }
}

/// Returns each file's name and command. Omits the cluster's files if it is unreachable, since each would time out.
async fn plan_commands(
    args: &BundleArgs,
    archive: &mut Archive<'_>,
) -> Result<Vec<BundleCommand>, Failure> {
    let mut doctor = BundleCommand::new("doctor.json", "doctor");
    if let Some(path) = &args.config {
        doctor.words.push("--config".into());
        doctor.words.push(path.into());
    }

    let _connecting = Progress::spinner("connecting");
    let client = match args.connection.connect().await {
        Ok(client) => client,
        Err(failure) => {
            archive.add("cluster.json", Collected::failed(failure.into_message()))?;
            let version = BundleCommand::new("version.json", "version --client");
            return Ok(vec![version, doctor]);
        }
    };

    let mut commands = vec![BundleCommand::new("version.json", "version"), doctor];
    commands.extend(CLUSTER_FILES.map(|(name, line)| BundleCommand::new(name, line)));
    for id in client.metadata().brokers.keys() {
        commands.push(BundleCommand::new(
            &format!("configs/broker-{id}.json"),
            &format!("config get --broker {id} --all"),
        ));
    }
    Ok(commands)
}

/// Runs a `thalweg` command and keeps at most `limit` bytes of its output, even if it fails.
async fn run_command(args: &BundleArgs, words: &[OsString], limit: usize) -> Collected {
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    let child = run_child(args, words, limit, &mut stdout, &mut stderr);

    let deadline = args.connection.timeout() * TIMEOUTS_PER_COMMAND;
    let failure = match tokio::time::timeout(deadline, child).await {
        Ok(Ok(status)) if status.success() => None,
        Ok(Ok(status)) => Some(status.to_string()),
        Ok(Err(error)) => Some(format!("cannot run the command: {error}")),
        Err(_) => Some(format!("timed out after {deadline:?}")),
    };

    let stderr = String::from_utf8_lossy(&stderr);
    let messages: Vec<&str> = without_partial_word(&stderr)
        .lines()
        .chain(failure.as_deref())
        .collect();
    let error = (!messages.is_empty()).then(|| messages.join("; "));

    Collected {
        error,
        ..redact_output(&stdout, limit)
    }
}

/// Redacts the URLs in a command's JSON lines, and then keeps the whole lines that fit in `limit` bytes.
///
/// The size limit or the deadline may have ended the output in the middle of a line. That line is dropped first,
/// because the credentials in a URL are not recognized without the `@` that follows them.
fn redact_output(stdout: &[u8], limit: usize) -> Collected {
    let last_newline = stdout.iter().rposition(|byte| *byte == b'\n');
    let whole_lines = &stdout[..last_newline.map_or(0, |newline| newline + 1)];

    let mut collected = Collected {
        content: redact_urls(whole_lines),
        error: None,
        // The command is stopped once it exceeds the limit, so it may have had more lines.
        is_truncated: stdout.len() > limit || whole_lines.len() < stdout.len(),
    };
    collected.truncate(limit);
    collected
}

/// Drops the last word of `text` unless whitespace follows it. It may be the start of a URL with credentials.
fn without_partial_word(text: &str) -> &str {
    text.trim_end_matches(|c: char| !c.is_whitespace())
}

/// Runs this executable with the arguments `words` until it exits. `stdout` and `stderr` keep what it has printed even
/// if this future is dropped, which kills it.
async fn run_child(
    args: &BundleArgs,
    words: &[OsString],
    limit: usize,
    stdout: &mut Vec<u8>,
    stderr: &mut Vec<u8>,
) -> io::Result<ExitStatus> {
    let mut child = tokio::process::Command::new(std::env::current_exe()?)
        .args(words)
        .args(args.connection.to_args())
        .args(["--output", "json"])
        .env("NO_COLOR", "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let stdout_pipe = child.stdout.take().expect("standard output is piped");
    let mut stderr_pipe = child.stderr.take().expect("standard error is piped");

    // Closing the pipe at the limit ends the command, as `head` would. The extra byte lets the caller detect
    // that the output was truncated.
    let read_stdout = async { stdout_pipe.take(limit as u64 + 1).read_to_end(stdout).await };
    let read_stderr = async {
        let mut head = (&mut stderr_pipe).take(MAX_STDERR_BYTES);
        head.read_to_end(stderr).await?;
        // Keep reading, because the command would block on a full pipe.
        tokio::io::copy(&mut stderr_pipe, &mut tokio::io::sink()).await
    };
    tokio::try_join!(read_stdout, read_stderr)?;

    child.wait().await
}

/// Reads a node's config. Comments are dropped, because they may hold old passwords.
fn read_config(path: &Path) -> Collected {
    let line = |(name, value): (&str, &str)| format!("{name}={}\n", node_config_value(name, value));
    match load_properties(path) {
        Ok(properties) => {
            Collected::complete(properties.iter().map(line).collect::<String>().into_bytes())
        }
        Err(failure) => Collected::failed(failure.into_message()),
    }
}

async fn fetch_metrics(address: &str, limit: usize) -> Collected {
    let url = format!("http://{address}/metrics");
    let request = match hyper::Request::get(&url).body(String::new()) {
        Ok(request) => request,
        Err(error) => return Collected::failed(format!("{url}: {error}")),
    };

    match network::fetch(None, request, limit).await {
        Ok(response) if response.status().is_success() => {
            Collected::complete(redact_urls(response.body()))
        }
        Ok(response) => Collected::failed(format!("{url}: {}", response.status())),
        Err(reason) => Collected::failed(format!("{url}: {reason}")),
    }
}

/// Reads the whole lines among the last `limit` bytes of a log file.
fn read_tail(path: &Path, limit: usize, secrets: &[String]) -> io::Result<Collected> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }

    let mut file = std::fs::File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(limit as u64);
    file.seek(SeekFrom::Start(start))?;
    let mut tail = Vec::new();
    file.take(limit as u64).read_to_end(&mut tail)?;

    // Segments are also named `*.log`. Every record batch has NUL bytes, and text has none.
    if tail.contains(&0) || path.with_extension("timeindex").exists() {
        return Err(io::Error::other(
            "not a text file; segments are left out because they hold record data",
        ));
    }

    // If the start of the file is left out, the first line may be incomplete.
    let is_truncated = start > 0;
    if is_truncated {
        let first_newline = tail.iter().position(|byte| *byte == b'\n');
        let first_line_len = first_newline.map_or(tail.len(), |newline| newline + 1);
        tail.drain(..first_line_len);
    }

    Ok(Collected {
        content: redact_text(&tail, secrets),
        error: None,
        is_truncated,
    })
}

#[cfg(test)]
mod tests {
    use super::{redact_output, without_partial_word};

    #[test]
    fn limit_applies_to_the_redacted_output() {
        let stdout = b"http://a:b@h\n";
        let collected = redact_output(stdout, stdout.len());
        assert!(collected.content.is_empty() && collected.is_truncated);

        let collected = redact_output(stdout, 100);
        assert_eq!(collected.content, b"http://(hidden)@h\n");
        assert!(!collected.is_truncated);
    }

    #[test]
    fn url_that_ends_inside_its_credentials_is_dropped() {
        let collected = redact_output(b"ok\nhttp://alice:secr", 100);
        assert_eq!(collected.content, b"ok\n");
        assert!(collected.is_truncated);

        assert_eq!(
            without_partial_word("cannot reach http://alice:secr"),
            "cannot reach "
        );
        assert_eq!(without_partial_word("cannot connect\n"), "cannot connect\n");
    }
}
