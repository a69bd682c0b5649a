//! Uses strace to fail one system call in one thread of a running node. Installs strace through the package manager if
//! it is missing.

use conformance::error::{ErrorContext, TestError, fail};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, now, run};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The marker that strace prints after a call with an injected fault.
const INJECTED_MARKER: &str = "(INJECTED)";

/// Returns the sorted IDs of a process's threads whose names start with `name`.
pub fn find_thread_ids(pid: u32, name: &str) -> Result<Vec<u32>, TestError> {
    let tasks = format!("/proc/{pid}/task");
    let mut found = Vec::new();
    for task in std::fs::read_dir(&tasks).context(&tasks)? {
        let path = task.context(&tasks)?.path();
        let comm = std::fs::read_to_string(path.join("comm")).unwrap_or_default();
        if comm.starts_with(name) {
            found.extend(
                path.file_name()
                    .and_then(|id| id.to_string_lossy().parse::<u32>().ok()),
            );
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// Makes the system call `call` fail with `error` the `nth` time that the given thread invokes it, counting from now.
/// All write and sync calls are logged to the file `trace`.
pub fn inject_syscall_error(
    thread: u32,
    call: &str,
    error: &str,
    nth: u32,
    trace: &Path,
) -> Result<ChildProcess, TestError> {
    require_strace()?;
    let mut command = Command::new("strace");
    command.args([
        "-y",
        "-e",
        "trace=fdatasync,fsync,syncfs,sync_file_range,pwritev,pwrite64,write,ftruncate",
    ]);
    command
        .arg("-e")
        .arg(format!("inject={call}:error={error}:when={nth}"));
    command
        .arg("-o")
        .arg(trace)
        .arg("-p")
        .arg(thread.to_string());
    let log = trace.with_extension("log");
    let running = ChildProcess::start(&mut command, &log)?;
    let attached = running.await_line(CLIENT_DEADLINE, |line| {
        line.contains("attached").then_some(())
    });
    match attached {
        Ok(()) => Ok(running),
        Err(TestError::Failed(reason)) => Err(TestError::Skipped(format!(
            "strace is not permitted on this machine: {reason}"
        ))),
        Err(skipped) => Err(skipped),
    }
}

/// Waits for the injected failure and returns its trace line.
pub fn await_injected(trace: &Path, deadline: Duration) -> Result<String, TestError> {
    let until = now() + deadline;
    loop {
        // strace creates the file before it reports that it has attached.
        let text = std::fs::read_to_string(trace).context(trace.display())?;
        if let Some(line) = text.lines().find(|line| line.ends_with(INJECTED_MARKER)) {
            return Ok(line.to_owned());
        }
        if now() > until {
            return fail(format!("no injected failure in {}", trace.display()));
        }
        std::thread::yield_now();
    }
}

/// Returns the trace lines after the injected failure.
pub fn lines_after_injection(trace: &Path) -> Result<Vec<String>, TestError> {
    let text = std::fs::read_to_string(trace).context(trace.display())?;
    Ok(text
        .lines()
        .skip_while(|line| !line.ends_with(INJECTED_MARKER))
        .skip(1)
        .map(str::to_owned)
        .collect())
}

fn require_strace() -> Result<(), TestError> {
    let works = || run(Command::new("strace").arg("-V"), CLIENT_DEADLINE).is_ok();
    if works() {
        return Ok(());
    }
    for args in [
        &["update"][..],
        &["install", "-y", "--no-install-recommends", "strace"],
    ] {
        // Ignore the result of `apt-get`. The code below checks whether strace is now installed.
        drop(run(Command::new("apt-get").args(args), CLIENT_DEADLINE));
    }
    if works() {
        Ok(())
    } else {
        Err(TestError::Skipped(
            "strace is not installed and could not be fetched".to_owned(),
        ))
    }
}
