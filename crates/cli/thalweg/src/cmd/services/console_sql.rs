//! Runs the console's SQL statements, each in its own `thalweg-sql` process.

use auth::Credentials;
use cli_common::sql::{ConsoleCredentials, ConsoleStatement};
use console::{Answering, Asked, Masks, Sql};
use http_server::Sender;
use serde_json::Value;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::{fmt, io};
use supervisor::ClusterAccess;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{ChildStdout, Command};
use tokio::sync::Semaphore;

/// The maximum number of statements that run concurrently.
const STATEMENTS_MAX: usize = 16;
/// The memory limit of one statement.
const MEMORY_BYTES_MAX: usize = 512 << 20;
/// The maximum size of one result row.
const ROW_BYTES_MAX: u64 = 1 << 20;

pub(super) struct SqlProcesses {
    program: PathBuf,
    access: ClusterAccess,
    slots: Arc<Semaphore>,
}

impl SqlProcesses {
    pub(super) fn new(program: PathBuf, access: ClusterAccess) -> SqlProcesses {
        SqlProcesses { program, access, slots: Arc::new(Semaphore::new(STATEMENTS_MAX)) }
    }
}

impl fmt::Debug for SqlProcesses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlProcesses").field("program", &self.program).finish_non_exhaustive()
    }
}

impl Sql for SqlProcesses {
    fn answer(&self, Asked { credentials, host, statement, masks }: Asked, lines: Sender) -> Answering {
        let credentials = credentials.map(|credentials| match credentials {
            Credentials::Password { user, password, .. } => {
                ConsoleCredentials { user: Some(user), secret: password.reveal().to_owned() }
            }
            Credentials::Bearer(token) => ConsoleCredentials { user: None, secret: token.reveal().to_owned() },
        });
        let access = self.access.clone();
        let request = ConsoleStatement { access, credentials, host, statement, memory_bytes_max: MEMORY_BYTES_MAX };
        let (mut command, slot) = (Command::new(&self.program), Arc::clone(&self.slots).try_acquire_owned());
        command.arg("console-statement").stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        Box::pin(async move {
            let busy = |_| io::Error::other(format!("{STATEMENTS_MAX} statements are already running; retry later"));
            let _slot = slot.map_err(busy)?;
            let mut child = command.spawn()?;
            let (mut input, output) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
            input.write_all(&serde_json::to_vec(&request)?).await?;
            drop(input);
            forward(output, &masks, &lines).await?;
            match child.wait().await? {
                status if status.success() => Ok(()),
                status => Err(io::Error::other(format!(
                    "the statement failed ({status}); it may use at most {} MiB of memory",
                    MEMORY_BYTES_MAX >> 20
                ))),
            }
        })
    }
}

/// Passes result lines on to the browser, unless the statement reads a topic with hidden fields.
async fn forward(output: ChildStdout, masks: &Masks, lines: &Sender) -> io::Result<()> {
    let mut output = BufReader::new(output);
    loop {
        let mut line = Vec::new();
        let length = (&mut output).take(ROW_BYTES_MAX).read_until(b'\n', &mut line).await?;
        if !line.ends_with(b"\n") {
            let too_large =
                || io::Error::other("a row is larger than 1 MiB; select fewer columns, or use `thalweg sql`");
            return if length as u64 == ROW_BYTES_MAX { Err(too_large()) } else { Ok(()) };
        }
        let control: Value = if line.starts_with(b"{\"row\"") { Value::Null } else { serde_json::from_slice(&line)? };
        if let Some(message) = control["error"].as_str() {
            return Err(io::Error::other(message));
        }
        let Some(topics) = control["topics"].as_array() else {
            lines.send(line.into()).await.map_err(io::Error::other)?;
            continue;
        };
        if let Some(topic) = topics.iter().filter_map(Value::as_str).find(|topic| masks.hide_some_of(topic)) {
            return Err(io::Error::other(format!("fields of {topic} are hidden here, so no statement reads it")));
        }
    }
}
