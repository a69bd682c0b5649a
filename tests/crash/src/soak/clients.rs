//! The soak test's clients: one process each for librdkafka, franz-go and the Java client.
//!
//! Each process runs the same three loops. `NAME` is the library's name, and `N` counts from 1.
//!
//! - The writer `NAME` runs transactions and aborts every seventh. Transaction `NAME:N` writes its ID as the key to
//!   three partitions of `events`. In `table`, it writes the same key and deletes the key `NAME:(N - 20)`.
//! - The writer `NAME-plain` uses an idempotent producer to write one record with the key `NAME-plain:N` to `plain`.
//! - A `read_committed` consumer in the group `NAME` reads `events`.
//!
//! After an error, a writer creates a new producer and continues with the next number. The writers stop when the file
//! `stop` exists. A process appends these lines to its journal:
//!
//! | line | meaning |
//! |---|---|
//! | `begin ID` | The writer is about to write. |
//! | `committed ID`, `aborted ID` | The outcome was acknowledged. Without such a line, the outcome is unknown. |
//! | `read PARTITION OFFSET ID` | The consumer received a record. |
//! | `error SOURCE MESSAGE` | The library reported an error. |
//! | `stopped WRITER` | The writer has stopped and has no open transaction. |

use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::external_tools;
use conformance::java::{FAST_STARTUP_FLAGS, java_command};
use conformance::process::{ChildProcess, last_lines};
use history_checker::ObservedTxnOutcome;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;

/// The suffix of a non-transactional writer's name.
pub(super) const PLAIN_WRITER_SUFFIX: &str = "-plain";

/// The writes, reads and errors that one client process has reported.
#[derive(Debug, Default)]
pub(super) struct Journal {
    /// The outcome of each write, by ID.
    pub outcomes: BTreeMap<String, ObservedTxnOutcome>,
    /// The IDs that the consumer received, by partition and offset.
    pub reads: BTreeMap<(i32, i64), String>,
    /// The number of acknowledged transactions, and of acknowledged non-transactional records.
    pub acknowledged: [u64; 2],
    /// The number of errors.
    pub errors: u64,
    /// The number of writers that have stopped.
    pub stopped_writers: usize,
}

impl Journal {
    /// Applies one line. Fails if it is malformed, or if the consumer received two different records at one offset.
    pub fn apply(&mut self, line: &str) -> Result<(), TestError> {
        let mut set_outcome = |id: &str, outcome| self.outcomes.insert(id.to_owned(), outcome);
        match *line.split(' ').collect::<Vec<_>>() {
            ["begin", id] => _ = set_outcome(id, ObservedTxnOutcome::Unknown),
            ["aborted", id] => _ = set_outcome(id, ObservedTxnOutcome::Aborted),
            ["committed", id] => {
                set_outcome(id, ObservedTxnOutcome::Committed);
                self.acknowledged[usize::from(id.contains(PLAIN_WRITER_SUFFIX))] += 1;
            }
            ["read", partition, offset, id] => {
                let (Ok(partition), Ok(offset)) = (partition.parse(), offset.parse()) else {
                    return fail(format!("malformed journal line `{line}`"));
                };
                let first = self
                    .reads
                    .entry((partition, offset))
                    .or_insert_with(|| id.to_owned());
                ensure(first == id, || {
                    format!("offset {offset} of events-{partition} changed from {first} to {id}")
                })?;
            }
            ["error", ..] => self.errors += 1,
            ["stopped", _] => self.stopped_writers += 1,
            _ => return fail(format!("malformed journal line `{line}`")),
        }
        Ok(())
    }
}

/// A running client process.
pub(super) struct Client {
    /// The library's name.
    pub name: &'static str,
    /// The journal as of the last [`Client::poll`].
    pub journal: Journal,
    process: ChildProcess,
    journal_file: BufReader<File>,
    /// The start of a line that the process has not finished writing.
    partial_line: String,
}

impl Client {
    /// Starts one process per library, with its journal and log in `dir`.
    pub fn start_all(bootstrap_servers: &str, dir: &Path) -> Result<Vec<Client>, TestError> {
        let mut python = Command::new(external_tools::python_with_clients()?);
        python.arg(external_tools::manifests_dir().join("python_soak.py"));
        let jars = external_tools::kafka_jars()?;
        let mut java = java_command(
            &jars,
            Some(&external_tools::java_peer(&jars)?),
            FAST_STARTUP_FLAGS,
        );
        java.args(["-Xmx256m", "Soak"]);
        let go = Command::new(external_tools::go_binary("soak")?);
        let start = |(name, mut command): (&'static str, Command)| {
            let path = dir.join(format!("{name}.journal"));
            let journal_file = BufReader::new(File::create_new(&path).context(path.display())?);
            command.arg(bootstrap_servers).arg(name).arg(dir);
            let process = ChildProcess::start(&mut command, &dir.join(format!("{name}.log")))?;
            Ok(Client {
                name,
                journal: Journal::default(),
                process,
                journal_file,
                partial_line: String::new(),
            })
        };
        [("librdkafka", python), ("franz-go", go), ("java", java)]
            .into_iter()
            .map(start)
            .collect()
    }

    /// Reads the new lines of the journal. Fails if the process has exited.
    pub fn poll(&mut self) -> Result<(), TestError> {
        ensure(!self.process.has_exited(), || {
            format!(
                "the {} client exited: {}",
                self.name,
                last_lines(&self.process.output_text())
            )
        })?;
        while self.journal_file.read_line(&mut self.partial_line)? > 0 {
            if let Some(line) = self.partial_line.strip_suffix('\n') {
                self.journal.apply(line).context(self.name)?;
                self.partial_line.clear();
            }
        }
        Ok(())
    }

    /// Returns the progress of the three loops: acknowledged transactions, acknowledged records and consumed records.
    pub fn progress(&self) -> [u64; 3] {
        let [transactions, records] = self.journal.acknowledged;
        [transactions, records, self.journal.reads.len() as u64]
    }
}
