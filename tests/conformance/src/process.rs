//! Runs child processes with deadlines. No function here sleeps for a fixed time: each waits for a process to exit or
//! to print a line, and fails at the deadline.
//! A process that is still running when its handle is dropped is killed. Processes are always killed by PID, never by
//! name.

use crate::error::{ErrorContext, TestError, ensure, fail};
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The timeout for client and node operations. They take a few seconds on an idle machine, but the timeout is much
/// longer so that only a real hang exceeds it, even on a machine that is busy compiling.
pub const CLIENT_DEADLINE: Duration = Duration::from_secs(300);
/// How long to wait for the output of a killed process. One of its children may still hold the pipes open.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of output lines kept in memory, for error messages and for scenarios that wait for a line. A busy
/// group member prints 75 lines per second.
const MAX_BUFFERED_LINES: usize = 200_000;
/// The line that is kept in place of all process output after the first [`MAX_BUFFERED_LINES`] lines. If a test fails
/// while waiting for a line that was dropped, this marker explains the failure.
const LINES_DROPPED_MARKER: &str = "failed to keep more lines of this process: see its log file";

/// Returns the current time from the real clock, because the harness times and waits for real processes.
#[expect(
    clippy::disallowed_methods,
    reason = "deadlines and measurements of real processes need the real clock"
)]
pub fn now() -> Instant {
    Instant::now()
}

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Polls `check` until it returns a value. Fails with the message from `otherwise` at the deadline.
pub fn poll_until<T>(
    deadline: Duration,
    otherwise: impl FnOnce() -> String,
    mut check: impl FnMut() -> Result<Option<T>, TestError>,
) -> Result<T, TestError> {
    let started = now();
    loop {
        if let Some(found) = check()? {
            return Ok(found);
        }

        let waited = now() - started;
        if waited >= deadline {
            return fail(format!("{} after {deadline:?}", otherwise()));
        }

        // Many checks start a process, so a long wait must poll less often. It then ends at most an eighth later. No
        // test depends on the length of this pause.
        std::thread::park_timeout((waited / 8).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
}

/// Spawns a named thread. `work` must return when the process that it watches exits.
fn spawn_watcher_thread(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), TestError> {
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(work)
        .map(|_| ())
        .context("starting a thread")
}

/// The output of a finished process.
#[derive(Debug)]
pub struct CommandOutput {
    /// The exit status.
    pub status: ExitStatus,
    /// The standard output, which need not be text.
    pub stdout: Vec<u8>,
    /// The standard error, as text.
    pub stderr: String,
}

impl CommandOutput {
    /// Returns stdout as text.
    pub fn stdout_text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }
}

/// Runs a command to completion. Fails on a nonzero exit status or at the deadline.
pub fn run(command: &mut Command, deadline: Duration) -> Result<CommandOutput, TestError> {
    let command_line = format_command(command);
    let output = run_unchecked(command, deadline)?;
    if output.status.success() {
        return Ok(output);
    }
    fail(format!(
        "{command_line}: {}; stderr: {}; stdout: {}",
        output.status,
        last_lines(&output.stderr),
        last_lines(&output.stdout_text())
    ))
}

/// Like [`run`], but accepts any exit status.
pub fn run_unchecked(
    command: &mut Command,
    deadline: Duration,
) -> Result<CommandOutput, TestError> {
    let command_line = format_command(command);
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context(&command_line)?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let pid = child.id();
    let (send, receive) = sync_channel(1);
    spawn_watcher_thread("run", move || {
        let errors = std::thread::Builder::new().spawn(move || read_all(stderr));
        let stdout = read_all(stdout);
        let stderr = errors
            .map(|thread| thread.join().unwrap_or_default())
            .unwrap_or_default();
        // The receiver may have timed out, in which case the result is not needed.
        drop(send.send((child.wait(), stdout, stderr)));
    })?;
    match receive.recv_timeout(deadline) {
        Ok((status, stdout, stderr)) => Ok(CommandOutput {
            status: status.context(&command_line)?,
            stdout,
            stderr: String::from_utf8_lossy(&stderr).into_owned(),
        }),
        Err(RecvTimeoutError::Timeout) => {
            send_signal(pid, Signal::KILL)?;
            let output = receive.recv_timeout(OUTPUT_DRAIN_TIMEOUT);
            let output = output
                .map(|(_, stdout, stderr)| [stderr, stdout].concat())
                .unwrap_or_default();
            fail(format!(
                "{command_line}: not done after {deadline:?}; output: {}",
                last_lines(&String::from_utf8_lossy(&output))
            ))
        }
        Err(RecvTimeoutError::Disconnected) => {
            fail(format!("{command_line}: the watcher thread died"))
        }
    }
}

fn read_all(from: Option<impl Read>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(mut from) = from {
        // Ignore a read error and keep the output read so far. The exit status shows what went wrong.
        drop(from.read_to_end(&mut bytes));
    }
    bytes
}

/// Formats a command as it would be typed.
fn format_command(command: &Command) -> String {
    let mut words = vec![command.get_program().to_string_lossy().into_owned()];
    words.extend(
        command
            .get_args()
            .map(|arg| arg.to_string_lossy().into_owned()),
    );
    let text = words.join(" ");
    if text.len() > 400 {
        format!("{}...", text.chars().take(400).collect::<String>())
    } else {
        text
    }
}

/// Returns the last few lines, for error messages.
pub fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.trim_end().lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n    ")
}

/// Sends a signal to a process that this one has started.
pub fn send_signal(pid: u32, signal: Signal) -> Result<(), TestError> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| TestError::Failed("invalid process ID".to_owned()))?;
    kill_process(pid, signal)
        .map_err(|error| TestError::Failed(format!("signalling {pid:?}: {error}")))
}

/// Waits for the exit of a process that has been killed or has closed its outputs.
pub fn reap(child: &mut Child) -> Result<ExitStatus, TestError> {
    let pid = child.id();
    poll_until(
        CLIENT_DEADLINE,
        || format!("process {pid} has not exited"),
        || child.try_wait().context("waiting for the process to exit"),
    )
}

/// Sends SIGKILL and waits for the process to exit.
pub fn kill(child: &mut Child) -> Result<ExitStatus, TestError> {
    child.kill().context("SIGKILL")?;
    reap(child)
}

struct CapturedOutput {
    lines: Vec<String>,
    /// The number of pipes still open. An exiting process may write to stderr after its stdout has closed.
    open: u32,
}

impl CapturedOutput {
    fn is_closed(&self) -> bool {
        self.open == 0
    }
}

/// A background process whose output a scenario can wait for.
pub struct ChildProcess {
    child: Child,
    name: String,
    /// stdout and stderr, in order of arrival.
    output: Arc<(Mutex<CapturedOutput>, Condvar)>,
}

impl ChildProcess {
    /// Starts the process. Both output streams are also appended to `log`.
    pub fn start(command: &mut Command, log: &Path) -> Result<ChildProcess, TestError> {
        let name = format_command(command);
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context(&name)?;
        let output = Arc::new((
            Mutex::new(CapturedOutput {
                lines: Vec::new(),
                open: 2,
            }),
            Condvar::new(),
        ));
        let file = Arc::new(Mutex::new(
            File::options()
                .create(true)
                .append(true)
                .open(log)
                .context(log.display())?,
        ));
        if let Some(stdout) = child.stdout.take() {
            let (output, file) = (Arc::clone(&output), Arc::clone(&file));
            spawn_watcher_thread("stdout", move || collect_lines(stdout, &output, &file))?;
        }
        if let Some(stderr) = child.stderr.take() {
            let (output, file) = (Arc::clone(&output), file);
            spawn_watcher_thread("stderr", move || collect_lines(stderr, &output, &file))?;
        }
        Ok(ChildProcess {
            child,
            name,
            output,
        })
    }

    /// Starts a Thalweg node or service, and waits until it is ready. Returns the process and its address.
    pub fn start_until_ready(
        command: &mut Command,
        log: &Path,
    ) -> Result<(ChildProcess, String), TestError> {
        let process = ChildProcess::start(command, log)?;
        let address = process.await_ready()?;
        Ok((process, address))
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the `ready` line of a Thalweg node or service, and returns the address in it.
    pub fn await_ready(&self) -> Result<String, TestError> {
        self.await_line(CLIENT_DEADLINE, |line| {
            line.strip_prefix("ready ").map(str::to_owned)
        })
    }

    /// Waits for the first output line, past or future, for which `pick` returns a value.
    pub fn await_line<T>(
        &self,
        deadline: Duration,
        pick: impl Fn(&str) -> Option<T>,
    ) -> Result<T, TestError> {
        let until = now() + deadline;
        let (mutex, changed) = &*self.output;
        let mut output = mutex.lock().unwrap_or_else(PoisonError::into_inner);
        let mut seen = 0;
        loop {
            if let Some(found) = output.lines[seen.min(output.lines.len())..]
                .iter()
                .find_map(|line| pick(line))
            {
                return Ok(found);
            }
            seen = output.lines.len();
            let left = until.saturating_duration_since(now());
            if output.is_closed() || left.is_zero() {
                let reason = if output.is_closed() {
                    "ended"
                } else {
                    "timed out waiting for the expected output"
                };
                let output_text = output.lines.join("\n");
                return fail(format!(
                    "{}: {reason}; output: {}",
                    self.name,
                    last_lines(&output_text)
                ));
            }
            output = changed
                .wait_timeout(output, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }

    /// Returns the output lines from index `from` on, waiting until there is at least one. Returns an empty list if the
    /// process exits or the deadline passes first.
    pub fn lines_from(&self, from: usize, deadline: Duration) -> Vec<String> {
        let until = now() + deadline;
        let (mutex, changed) = &*self.output;
        let mut output = mutex.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let left = until.saturating_duration_since(now());
            if output.lines.len() > from || output.is_closed() || left.is_zero() {
                return output.lines.get(from..).unwrap_or_default().to_vec();
            }
            output = changed
                .wait_timeout(output, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }

    /// Returns all output so far.
    pub fn output_text(&self) -> String {
        self.output
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .lines
            .join("\n")
    }

    /// Returns whether both output streams have closed, as they do on exit.
    pub fn has_exited(&self) -> bool {
        self.output
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .is_closed()
    }

    /// Sends SIGTERM without waiting.
    pub fn send_sigterm(&self) -> Result<(), TestError> {
        send_signal(self.child.id(), Signal::TERM)
    }

    /// Sends a signal without waiting.
    pub fn send_signal(&self, which: Signal) -> Result<(), TestError> {
        send_signal(self.child.id(), which)
    }

    /// Sends SIGKILL without waiting. The remaining output can still be read.
    pub fn send_sigkill(&self) -> Result<(), TestError> {
        send_signal(self.child.id(), Signal::KILL)
    }

    /// Suspends the process with SIGSTOP until it is resumed or killed.
    pub fn pause(&self) -> Result<(), TestError> {
        send_signal(self.child.id(), Signal::STOP)
    }

    /// Resumes the process with SIGCONT after [`ChildProcess::pause`].
    pub fn resume(&self) -> Result<(), TestError> {
        send_signal(self.child.id(), Signal::CONT)
    }

    /// Waits until the process has exited and all its output has been collected.
    pub fn await_exit(&self, deadline: Duration) -> Result<(), TestError> {
        let until = now() + deadline;
        let (mutex, changed) = &*self.output;
        let mut output = mutex.lock().unwrap_or_else(PoisonError::into_inner);
        while !output.is_closed() {
            let left = until.saturating_duration_since(now());
            if left.is_zero() {
                let output_text = output.lines.join("\n");
                return fail(format!(
                    "{}: still running after {deadline:?}; output: {}",
                    self.name,
                    last_lines(&output_text)
                ));
            }
            output = changed
                .wait_timeout(output, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
        Ok(())
    }

    /// Returns whether the process is still running.
    pub fn is_alive(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends SIGTERM and returns the exit status. Kills the process and fails if it does not exit in time.
    pub fn terminate(self, deadline: Duration) -> Result<ExitStatus, TestError> {
        self.terminate_with(Signal::TERM, deadline)
    }

    /// Like [`ChildProcess::terminate`], with another signal.
    pub fn terminate_with(
        mut self,
        which: Signal,
        deadline: Duration,
    ) -> Result<ExitStatus, TestError> {
        send_signal(self.child.id(), which)?;
        self.await_exit(deadline)?;
        reap(&mut self.child)
    }

    /// Sends SIGTERM. Fails unless the process exits in time with status 0.
    pub fn stop(self) -> Result<(), TestError> {
        let name = self.name.clone();
        let status = self.terminate(CLIENT_DEADLINE)?;
        ensure(status.success(), || {
            format!("{name}: exited with {status} after SIGTERM")
        })
    }

    /// Waits for a process that is exiting, and returns its exit status.
    pub fn wait(mut self) -> Result<ExitStatus, TestError> {
        reap(&mut self.child)
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(mut self) -> Result<(), TestError> {
        kill(&mut self.child).map(|_| ())
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // Ignore the error: if the process keeps running, the leak check at the end of the scenario reports it.
        drop(kill(&mut self.child));
    }
}

/// Reads lines until the end of `from`.
fn collect_lines(from: impl Read, output: &(Mutex<CapturedOutput>, Condvar), log: &Mutex<File>) {
    for line in BufReader::new(from).split(b'\n') {
        let Ok(line) = line else { break };
        let text = String::from_utf8_lossy(&line).into_owned();
        let mut file = log.lock().unwrap_or_else(PoisonError::into_inner);
        // The log file is only for debugging; tests use the lines in memory.
        drop(writeln!(file, "{text}"));
        let mut buffer = output.0.lock().unwrap_or_else(PoisonError::into_inner);
        match buffer.lines.len() {
            ..MAX_BUFFERED_LINES => buffer.lines.push(text),
            MAX_BUFFERED_LINES => buffer.lines.push(LINES_DROPPED_MARKER.to_owned()),
            _ => {}
        }
        output.1.notify_all();
    }
    output.0.lock().unwrap_or_else(PoisonError::into_inner).open -= 1;
    output.1.notify_all();
}

/// Returns the anonymous resident memory of a process in KiB. Pages of its executable, which the kernel can drop, do
/// not count.
pub fn anon_rss_kib(pid: u32) -> Result<u64, TestError> {
    let path = format!("/proc/{pid}/status");
    let text = std::fs::read_to_string(&path).context(&path)?;
    let line = text.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let value = line
        .and_then(|line| line.split_whitespace().next())
        .and_then(|value| value.parse().ok());
    value.ok_or_else(|| TestError::Failed(format!("{path} has no RssAnon")))
}

/// Returns a process's user plus system CPU time in seconds, with a resolution of 10 ms.
pub fn cpu_seconds(pid: u32) -> Result<f64, TestError> {
    /// The ticks per second that Linux reports to user space, regardless of the kernel's tick rate.
    const TICKS_PER_SECOND: f64 = 100.0;
    let path = format!("/proc/{pid}/stat");
    let text = std::fs::read_to_string(&path).context(&path)?;
    // The name is in parentheses and may contain any character.
    let fields = text
        .rsplit_once(')')
        .map_or("", |(_, fields)| fields)
        .split_whitespace()
        .skip(11)
        .take(2);
    let ticks: Option<f64> = fields.map(|field| field.parse::<f64>().ok()).sum();
    ticks
        .map(|ticks| ticks / TICKS_PER_SECOND)
        .ok_or_else(|| TestError::Failed(format!("{path} has no CPU times")))
}

#[cfg(test)]
mod tests {
    use super::{ChildProcess, LINES_DROPPED_MARKER, MAX_BUFFERED_LINES, run, run_unchecked};
    use crate::error::TestError;
    use std::process::Command;
    use std::time::Duration;

    fn shell_command(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn failing_command_reports_its_output() {
        let Err(TestError::Failed(reason)) = run(
            &mut shell_command("echo said; echo why >&2; exit 3"),
            Duration::from_secs(20),
        ) else {
            panic!("exit status 3 should be a failure")
        };
        assert!(
            reason.contains("why") && reason.contains("said"),
            "{reason}"
        );
    }

    #[test]
    fn large_output_on_both_pipes_does_not_block() {
        let script = "head -c 300000 /dev/zero >&2; head -c 300000 /dev/zero";
        let output = run_unchecked(&mut shell_command(script), Duration::from_secs(20))
            .expect("the command should finish");
        assert_eq!(
            (output.stdout.len(), output.stderr.len()),
            (300_000, 300_000)
        );
    }

    #[test]
    fn missed_deadline_kills_process_and_fails() {
        let Err(TestError::Failed(reason)) = run(
            &mut shell_command("exec cat /dev/zero >/dev/null"),
            Duration::from_millis(50),
        ) else {
            panic!("the command should time out")
        };
        assert!(reason.contains("not done"), "{reason}");
    }

    #[test]
    fn output_beyond_line_limit_is_replaced_by_marker_line() {
        let log =
            std::env::temp_dir().join(format!("conformance-lines-{}.log", std::process::id()));
        let running = ChildProcess::start(
            &mut shell_command(&format!("seq {}", MAX_BUFFERED_LINES + 5)),
            &log,
        )
        .expect("the process should start");
        running
            .await_exit(Duration::from_secs(120))
            .expect("the command should finish");
        assert_eq!(
            running.lines_from(MAX_BUFFERED_LINES - 1, Duration::ZERO),
            [&MAX_BUFFERED_LINES.to_string(), LINES_DROPPED_MARKER]
        );
        std::fs::remove_file(&log).expect("the log file should exist");
    }

    #[test]
    fn await_line_fails_if_process_exits_without_printing_the_line() {
        let log = std::env::temp_dir().join(format!("conformance-{}.log", std::process::id()));
        let running = ChildProcess::start(
            &mut shell_command("echo one; echo ready x:1; exec cat"),
            &log,
        )
        .expect("the process should start");
        let found = running.await_line(Duration::from_secs(20), |line| {
            line.strip_prefix("ready ").map(str::to_owned)
        });
        assert_eq!(
            found.expect("the process should print its ready line"),
            "x:1"
        );
        assert!(
            running
                .await_line(Duration::from_secs(20), |line| line
                    .strip_prefix("never")
                    .map(str::len))
                .is_err()
        );
        std::fs::remove_file(log).expect("the log file should exist");
    }
}
