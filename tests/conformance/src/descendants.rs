//! Tracks this process's descendant processes and threads, so that each scenario can clean up everything that it
//! started.
//!
//! An orphaned process would normally be reparented to init. With `PR_SET_CHILD_SUBREAPER` it becomes a child of this
//! process instead, and can be found.

use crate::error::{ErrorContext, TestError};
use crate::process::{CLIENT_DEADLINE, cpu_seconds, now, poll_until};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, set_child_subreaper, waitpid};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of command line bytes shown in a message.
const MAX_CMDLINE_BYTES: usize = 200;
const PROC_TASK_DIR: &str = "/proc/self/task";

/// A process as listed in `/proc`.
struct Process {
    pid: u32,
    parent_pid: u32,
    /// Whether the process has exited but has not been reaped.
    is_zombie: bool,
}

/// Makes this process adopt any descendant process whose parent exits.
pub fn adopt_orphans() -> Result<(), TestError> {
    set_child_subreaper(Some(rustix::process::getpid())).context("becoming the child subreaper")
}

/// Waits up to `grace` for all descendant processes to exit, except the one with PID `spared`. Then kills those that
/// are still running, and returns their descriptions. No other thread may be waiting for these processes.
pub fn terminate_all(spared: Option<u32>, grace: Duration) -> Result<Vec<String>, TestError> {
    let (start, mut killed) = (now(), BTreeMap::new());
    let poll = || {
        let all = list_processes()?;
        let left = descendants(std::process::id(), &all, spared);
        for (process, pid) in left
            .iter()
            .filter_map(|process| Some((process, pid(process.pid)?)))
        {
            if !process.is_zombie && now() - start >= grace {
                killed
                    .entry(process.pid)
                    .or_insert_with(|| describe_process(process.pid));
                // Ignore the error: the process may already have exited.
                let _ = kill_process(pid, Signal::KILL);
            }
            if process.parent_pid == std::process::id() {
                // If the process is still running, the next iteration checks it again.
                let _ = waitpid(Some(pid), WaitOptions::NOHANG);
            }
        }
        Ok(left.is_empty().then_some(()))
    };
    poll_until(
        grace + CLIENT_DEADLINE,
        || "a process survived SIGKILL".to_owned(),
        poll,
    )?;
    Ok(killed.into_values().collect())
}

/// Returns the CPU time in seconds of the process `root` and its current descendants, such as a node and its services.
///
/// Fails if one of them exits during the call.
pub fn tree_cpu_seconds(root: u32) -> Result<f64, TestError> {
    let all = list_processes()?;

    let mut seconds = cpu_seconds(root)?;
    for process in descendants(root, &all, None) {
        seconds += cpu_seconds(process.pid)?;
    }

    Ok(seconds)
}

fn pid(number: u32) -> Option<Pid> {
    i32::try_from(number).ok().and_then(Pid::from_raw)
}

/// Lists all processes on the machine.
fn list_processes() -> Result<Vec<Process>, TestError> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").context("/proc")? {
        let path = entry.context("/proc")?.path();
        let pid = path
            .file_name()
            .and_then(|name| name.to_string_lossy().parse().ok());
        // A process that exits during the scan no longer has a `stat` file.
        found.extend(pid.and_then(|pid| {
            parse_proc_stat(pid, &std::fs::read_to_string(path.join("stat")).ok()?)
        }));
    }
    Ok(found)
}

/// Parses `PID (NAME) STATE PARENT ..`, where the name may contain spaces and parentheses.
fn parse_proc_stat(pid: u32, stat: &str) -> Option<Process> {
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    let (state, parent_pid) = (fields.next()?, fields.next()?.parse().ok()?);
    Some(Process {
        pid,
        parent_pid,
        is_zombie: state == "Z",
    })
}

/// Returns the descendants of `root`, excluding `spared` and its descendants.
fn descendants(root: u32, all: &[Process], spared: Option<u32>) -> Vec<&Process> {
    let (mut found, mut parents) = (Vec::new(), BTreeSet::from([root]));
    while !parents.is_empty() {
        let children = all
            .iter()
            .filter(|one| parents.contains(&one.parent_pid) && Some(one.pid) != spared);
        let children: Vec<&Process> = children.collect();
        parents = children.iter().map(|child| child.pid).collect();
        found.extend(children);
    }
    found
}

/// Formats a process's ID and command line.
fn describe_process(pid: u32) -> String {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let line =
        String::from_utf8_lossy(&line[..line.len().min(MAX_CMDLINE_BYTES)]).replace('\0', " ");
    format!("process {pid} `{}`", line.trim_end())
}

/// Returns the names of this process's threads by thread ID. The kernel truncates names to 15 bytes.
pub fn thread_names_by_id() -> Result<BTreeMap<u32, String>, TestError> {
    let mut found = BTreeMap::new();
    for task in std::fs::read_dir(PROC_TASK_DIR).context(PROC_TASK_DIR)? {
        let path = task.context(PROC_TASK_DIR)?.path();
        let id = path
            .file_name()
            .and_then(|name| name.to_string_lossy().parse().ok());
        // A thread that exits during the scan no longer has a name.
        let name = std::fs::read_to_string(path.join("comm")).ok();
        found.extend(id.zip(name.map(|name| name.trim_end().to_owned())));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::{Process, descendants, parse_proc_stat};

    #[test]
    fn process_name_may_contain_parentheses() {
        let process = parse_proc_stat(7, "7 (a (b) c) Z 3 7 7 0").expect("well-formed");
        assert_eq!(
            (process.pid, process.parent_pid, process.is_zombie),
            (7, 3, true)
        );
        assert!(parse_proc_stat(7, "7 (a").is_none());
    }

    #[test]
    fn descendants_include_grandchildren_but_not_the_spared_subtree() {
        let all = [(2, 1), (3, 2), (4, 3), (5, 2), (6, 5), (7, 1)];
        let all = all.map(|(pid, parent_pid)| Process {
            pid,
            parent_pid,
            is_zombie: false,
        });
        let pids = |spared| {
            descendants(2, &all, spared)
                .iter()
                .map(|process| process.pid)
                .collect::<Vec<_>>()
        };
        assert_eq!(pids(None), [3, 5, 4, 6]);
        assert_eq!(pids(Some(5)), [3, 4]);
    }
}
