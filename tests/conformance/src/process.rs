//! Child processes with deadlines. Nothing here sleeps for a fixed time: it waits for an exit or an output line, and
//! fails at the deadline.
//!
//! A process that outlives its owner is killed, by PID and never by name.

use crate::fault::{ErrorContext, Fault, fail};
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The timeout for a client or node operation that takes seconds on an idle machine. It is generous so that only hangs
/// fail, not a machine that is busy compiling.
pub const CLIENT_DEADLINE: Duration = Duration::from_secs(300);
/// How long to wait for the output of a killed process. One of its children may still hold the pipes open.
const LAST_WORDS: Duration = Duration::from_secs(10);
/// The number of output lines kept for error messages and waiting. A busy group member prints 75 per second.
const LINES_KEPT: usize = 200_000;
/// A placeholder for all dropped lines, so that a scenario that misses one shows why.
const LINES_DROPPED: &str = "failed to keep more lines of this process: see its log file";

/// Returns the real time. The harness measures and waits for real processes.
#[expect(clippy::disallowed_methods, reason = "deadlines and figures of real processes")]
pub fn now() -> Instant {
    Instant::now()
}

/// The polling interval.
const LOOK: Duration = Duration::from_millis(5);

/// Polls `look` until it returns a value. Fails with the message from `otherwise` at the deadline.
pub fn until<T>(
    deadline: Duration,
    otherwise: impl FnOnce() -> String,
    mut look: impl FnMut() -> Result<Option<T>, Fault>,
) -> Result<T, Fault> {
    let until = now() + deadline;
    loop {
        if let Some(found) = look()? {
            return Ok(found);
        }
        if now() >= until {
            return fail(format!("{} after {deadline:?}", otherwise()));
        }
        // This pause is not for timing. It yields the core, which the awaited process may need.
        std::thread::park_timeout(LOOK);
    }
}

/// Spawns a named thread. `work` must return when the process that it watches exits.
fn watch(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Fault> {
    std::thread::Builder::new().name(name.to_owned()).spawn(work).map(|_| ()).during("starting a thread")
}

/// The output of a finished process.
#[derive(Debug)]
pub struct Said {
    /// The exit status.
    pub status: ExitStatus,
    /// The standard output, which need not be text.
    pub stdout: Vec<u8>,
    /// The standard error, as text.
    pub stderr: String,
}

impl Said {
    /// Returns stdout as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }
}

/// Runs a command to completion. Fails on a nonzero exit status or at the deadline.
pub fn run(command: &mut Command, deadline: Duration) -> Result<Said, Fault> {
    let shown = shown(command);
    let said = run_any(command, deadline)?;
    if said.status.success() {
        return Ok(said);
    }
    fail(format!("{shown}: {}; stderr: {}; stdout: {}", said.status, tail(&said.stderr), tail(&said.text())))
}

/// Like [`run`], but accepts any exit status.
pub fn run_any(command: &mut Command, deadline: Duration) -> Result<Said, Fault> {
    let shown = shown(command);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().during(&shown)?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let pid = child.id();
    let (send, receive) = sync_channel(1);
    watch("run", move || {
        let errors = std::thread::Builder::new().spawn(move || read_all(stderr));
        let stdout = read_all(stdout);
        let stderr = errors.map(|thread| thread.join().unwrap_or_default()).unwrap_or_default();
        // The receiver may have timed out, in which case the result is not needed.
        drop(send.send((child.wait(), stdout, stderr)));
    })?;
    match receive.recv_timeout(deadline) {
        Ok((status, stdout, stderr)) => {
            Ok(Said { status: status.during(&shown)?, stdout, stderr: String::from_utf8_lossy(&stderr).into_owned() })
        }
        Err(RecvTimeoutError::Timeout) => {
            signal(pid, Signal::KILL)?;
            let said = receive.recv_timeout(LAST_WORDS);
            let said = said.map(|(_, stdout, stderr)| [stderr, stdout].concat()).unwrap_or_default();
            fail(format!("{shown}: not done after {deadline:?}; it said: {}", tail(&String::from_utf8_lossy(&said))))
        }
        Err(RecvTimeoutError::Disconnected) => fail(format!("{shown}: its watcher died")),
    }
}

fn read_all(from: Option<impl Read>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(mut from) = from {
        // A broken pipe ends the output; the exit status shows why.
        drop(from.read_to_end(&mut bytes));
    }
    bytes
}

/// Formats a command as it would be typed.
fn shown(command: &Command) -> String {
    let mut words = vec![command.get_program().to_string_lossy().into_owned()];
    words.extend(command.get_args().map(|arg| arg.to_string_lossy().into_owned()));
    let text = words.join(" ");
    if text.len() > 400 { format!("{}...", text.chars().take(400).collect::<String>()) } else { text }
}

/// Returns the last few lines, for error messages.
pub fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.trim_end().lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n    ")
}

/// Sends a signal to a process that this one has started.
pub fn signal(pid: u32, signal: Signal) -> Result<(), Fault> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| Fault::Failed("a process id that is none".to_owned()))?;
    kill_process(pid, signal).map_err(|error| Fault::Failed(format!("signalling {pid:?}: {error}")))
}

/// Waits for the exit of a process that has been killed or has closed its outputs.
pub fn reap(child: &mut Child) -> Result<ExitStatus, Fault> {
    let pid = child.id();
    until(CLIENT_DEADLINE, || format!("process {pid} has not ended"), || child.try_wait().during("waiting for the end"))
}

/// Sends SIGKILL and waits for the process to exit.
pub fn kill(child: &mut Child) -> Result<ExitStatus, Fault> {
    child.kill().during("SIGKILL")?;
    reap(child)
}

struct Output {
    lines: Vec<String>,
    /// The number of pipes still open. An exiting process may write to stderr after its stdout has closed.
    open: u32,
}

impl Output {
    fn ended(&self) -> bool {
        self.open == 0
    }
}

/// A background process whose output a scenario can wait for.
pub struct Running {
    child: Child,
    name: String,
    /// stdout and stderr, in order of arrival.
    output: Arc<(Mutex<Output>, Condvar)>,
}

impl Running {
    /// Starts the process. Both output streams are also appended to `log`.
    pub fn start(command: &mut Command, log: &Path) -> Result<Running, Fault> {
        let name = shown(command);
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().during(&name)?;
        let output = Arc::new((Mutex::new(Output { lines: Vec::new(), open: 2 }), Condvar::new()));
        let file = Arc::new(Mutex::new(File::options().create(true).append(true).open(log).during(log.display())?));
        if let Some(stdout) = child.stdout.take() {
            let (output, file) = (Arc::clone(&output), Arc::clone(&file));
            watch("stdout", move || collect(stdout, &output, &file))?;
        }
        if let Some(stderr) = child.stderr.take() {
            let (output, file) = (Arc::clone(&output), file);
            watch("stderr", move || collect(stderr, &output, &file))?;
        }
        Ok(Running { child, name, output })
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the first output line, past or future, for which `pick` returns a value.
    pub fn await_line<T>(&self, deadline: Duration, pick: impl Fn(&str) -> Option<T>) -> Result<T, Fault> {
        let until = now() + deadline;
        let (mutex, changed) = &*self.output;
        let mut output = mutex.lock().unwrap_or_else(PoisonError::into_inner);
        let mut seen = 0;
        loop {
            if let Some(found) = output.lines[seen.min(output.lines.len())..].iter().find_map(|line| pick(line)) {
                return Ok(found);
            }
            seen = output.lines.len();
            let left = until.saturating_duration_since(now());
            if output.ended() || left.is_zero() {
                let why = if output.ended() { "ended" } else { "said nothing such in time" };
                let said = output.lines.join("\n");
                return fail(format!("{}: {why}; it said: {}", self.name, tail(&said)));
            }
            output = changed.wait_timeout(output, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Returns the lines from index `from` on, waiting for at least one. Returns none if the process has exited or the
    /// deadline passes.
    pub fn lines_from(&self, from: usize, deadline: Duration) -> Vec<String> {
        let until = now() + deadline;
        let (mutex, changed) = &*self.output;
        let mut output = mutex.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let left = until.saturating_duration_since(now());
            if output.lines.len() > from || output.ended() || left.is_zero() {
                return output.lines.get(from..).unwrap_or_default().to_vec();
            }
            output = changed.wait_timeout(output, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Returns all output so far.
    pub fn said(&self) -> String {
        self.output.0.lock().unwrap_or_else(PoisonError::into_inner).lines.join("\n")
    }

    /// Returns whether both output streams have closed, as they do on exit.
    pub fn has_ended(&self) -> bool {
        self.output.0.lock().unwrap_or_else(PoisonError::into_inner).ended()
    }

    /// Sends SIGTERM without waiting.
    pub fn ask_to_end(&self) -> Result<(), Fault> {
        signal(self.child.id(), Signal::TERM)
    }

    /// Sends a signal without waiting.
    pub fn send(&self, which: Signal) -> Result<(), Fault> {
        signal(self.child.id(), which)
    }

    /// Sends SIGKILL without waiting. The remaining output can still be read.
    pub fn strike(&self) -> Result<(), Fault> {
        signal(self.child.id(), Signal::KILL)
    }

    /// Suspends the process with SIGSTOP until it is resumed or killed.
    pub fn pause(&self) -> Result<(), Fault> {
        signal(self.child.id(), Signal::STOP)
    }

    /// Resumes the process with SIGCONT after [`Running::pause`].
    pub fn go_on(&self) -> Result<(), Fault> {
        signal(self.child.id(), Signal::CONT)
    }

    /// Waits until the process has exited and all its output has been collected.
    pub fn await_end(&self, deadline: Duration) -> Result<(), Fault> {
        let until = now() + deadline;
        let (mutex, changed) = &*self.output;
        let mut output = mutex.lock().unwrap_or_else(PoisonError::into_inner);
        while !output.ended() {
            let left = until.saturating_duration_since(now());
            if left.is_zero() {
                let said = output.lines.join("\n");
                return fail(format!("{}: still runs after {deadline:?}; it said: {}", self.name, tail(&said)));
            }
            output = changed.wait_timeout(output, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        Ok(())
    }

    /// Returns whether the process is still running.
    pub fn is_alive(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends SIGTERM and returns the exit status. Kills the process and fails if it does not exit in time.
    pub fn terminate(self, deadline: Duration) -> Result<ExitStatus, Fault> {
        self.end_by(Signal::TERM, deadline)
    }

    /// Like [`Running::terminate`], with another signal.
    pub fn end_by(mut self, which: Signal, deadline: Duration) -> Result<ExitStatus, Fault> {
        signal(self.child.id(), which)?;
        self.await_end(deadline)?;
        reap(&mut self.child)
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(mut self) -> Result<(), Fault> {
        kill(&mut self.child).map(|_| ())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // A process that survives this is detected at the end of the scenario.
        drop(kill(&mut self.child));
    }
}

/// Reads lines until the end of `from`.
fn collect(from: impl Read, output: &(Mutex<Output>, Condvar), log: &Mutex<File>) {
    for line in BufReader::new(from).split(b'\n') {
        let Ok(line) = line else { break };
        let text = String::from_utf8_lossy(&line).into_owned();
        let mut file = log.lock().unwrap_or_else(PoisonError::into_inner);
        // The log file is only for debugging; tests use the lines in memory.
        drop(writeln!(file, "{text}"));
        let mut kept = output.0.lock().unwrap_or_else(PoisonError::into_inner);
        match kept.lines.len() {
            ..LINES_KEPT => kept.lines.push(text),
            LINES_KEPT => kept.lines.push(LINES_DROPPED.to_owned()),
            _ => {}
        }
        output.1.notify_all();
    }
    output.0.lock().unwrap_or_else(PoisonError::into_inner).open -= 1;
    output.1.notify_all();
}

/// Returns the anonymous resident memory of a process in KiB. Pages of its executable, which the kernel can drop, do
/// not count.
pub fn anonymous_kib(pid: u32) -> Result<u64, Fault> {
    let path = format!("/proc/{pid}/status");
    let text = std::fs::read_to_string(&path).during(&path)?;
    let line = text.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let figure = line.and_then(|line| line.split_whitespace().next()).and_then(|figure| figure.parse().ok());
    figure.ok_or_else(|| Fault::Failed(format!("{path} has no RssAnon")))
}

/// Returns a process's user plus system CPU time in seconds, with a resolution of 10 ms.
pub fn cpu_seconds(pid: u32) -> Result<f64, Fault> {
    /// The ticks per second that Linux reports to user space, regardless of the kernel's tick rate.
    const TICKS: f64 = 100.0;
    let path = format!("/proc/{pid}/stat");
    let text = std::fs::read_to_string(&path).during(&path)?;
    // The name is in parentheses and may contain any character.
    let fields = text.rsplit_once(')').map_or("", |(_, fields)| fields).split_whitespace().skip(11).take(2);
    let ticks: Option<f64> = fields.map(|field| field.parse::<f64>().ok()).sum();
    ticks.map(|ticks| ticks / TICKS).ok_or_else(|| Fault::Failed(format!("{path} has no times")))
}

#[cfg(test)]
mod tests {
    use super::{LINES_DROPPED, LINES_KEPT, Running, run, run_any};
    use crate::fault::Fault;
    use std::process::Command;
    use std::time::Duration;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn failing_command_reports_its_output() {
        let Err(Fault::Failed(why)) = run(&mut shell("echo said; echo why >&2; exit 3"), Duration::from_secs(20))
        else {
            panic!("a status of 3 is no success")
        };
        assert!(why.contains("why") && why.contains("said"), "{why}");
    }

    #[test]
    fn large_output_on_both_pipes_does_not_block() {
        let script = "head -c 300000 /dev/zero >&2; head -c 300000 /dev/zero";
        let said = run_any(&mut shell(script), Duration::from_secs(20)).expect("it ends");
        assert_eq!((said.stdout.len(), said.stderr.len()), (300_000, 300_000));
    }

    #[test]
    fn missed_deadline_kills_process_and_fails() {
        let Err(Fault::Failed(why)) = run(&mut shell("exec cat /dev/zero >/dev/null"), Duration::from_millis(50))
        else {
            panic!("it never ends by itself")
        };
        assert!(why.contains("not done"), "{why}");
    }

    #[test]
    fn dropped_output_lines_are_marked() {
        let log = std::env::temp_dir().join(format!("conformance-lines-{}.log", std::process::id()));
        let running = Running::start(&mut shell(&format!("seq {}", LINES_KEPT + 5)), &log).expect("it starts");
        running.await_end(Duration::from_secs(120)).expect("it ends");
        assert_eq!(running.lines_from(LINES_KEPT - 1, Duration::ZERO), [&LINES_KEPT.to_string(), LINES_DROPPED]);
        std::fs::remove_file(&log).expect("its log is there");
    }

    #[test]
    fn await_line_finds_line_and_fails_after_exit() {
        let log = std::env::temp_dir().join(format!("conformance-{}.log", std::process::id()));
        let running = Running::start(&mut shell("echo one; echo ready x:1; exec cat"), &log).expect("it starts");
        let found = running.await_line(Duration::from_secs(20), |line| line.strip_prefix("ready ").map(str::to_owned));
        assert_eq!(found.expect("it says so"), "x:1");
        assert!(running.await_line(Duration::from_secs(20), |line| line.strip_prefix("never").map(str::len)).is_err());
        std::fs::remove_file(log).expect("the log was written");
    }
}
