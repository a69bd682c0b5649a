//! What `/proc` reports about processes, threads and the machine.

use crate::usage::{Process, ProcessUsage};
use std::fs::{read_dir, read_to_string};
use std::io;

/// Clock ticks per second in `/proc` (`USER_HZ`), the same on every Linux system.
const TICKS_PER_SECOND: f64 = 100.0;

/// The numbers that proc(5) gives to the fields of `/proc/self/stat`.
const FIRST_FIELD_AFTER_NAME: usize = 3;
const USER_TIME_FIELD: usize = 14;
const SYSTEM_TIME_FIELD: usize = 15;
const START_TIME_FIELD: usize = 22;

/// Measures this process. Returns no measurements if `/proc` is not mounted.
#[must_use]
pub fn process_usage() -> ProcessUsage {
    let stat = read_to_string("/proc/self/stat").unwrap_or_default();
    let system_stat = read_to_string("/proc/stat").unwrap_or_default();
    let status = read_to_string("/proc/self/status").unwrap_or_default();
    let io = read_to_string("/proc/self/io").unwrap_or_default();

    ProcessUsage {
        cpu_seconds: cpu_seconds(&stat),
        start_time_seconds: start_time_seconds(&stat, &system_stat),
        resident_bytes: memory_bytes(&status, "VmRSS:"),
        anonymous_bytes: memory_bytes(&status, "RssAnon:"),
        open_descriptors: read_dir("/proc/self/fd").ok().map(Iterator::count),
        disk_read_bytes: io_bytes(&io, "read_bytes:"),
        disk_written_bytes: io_bytes(&io, "write_bytes:"),
    }
}

/// Returns a process's anonymous (not file-backed) resident memory.
///
/// # Errors
/// Fails if the process has exited, `/proc` is not mounted, or the caller is out of file descriptors.
pub fn anonymous_memory_bytes(process: Process) -> io::Result<usize> {
    let statm = match process {
        Process::Current => read_to_string("/proc/self/statm")?,
        Process::Id(id) => read_to_string(format!("/proc/{id}/statm"))?,
    };
    let pages = |field| statm.split(' ').nth(field)?.parse::<usize>().ok();

    let (Some(resident), Some(shared)) = (pages(1), pages(2)) else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    Ok(resident.saturating_sub(shared) * rustix::param::page_size())
}

/// Returns the name and state of each thread of this process, such as `loop-0 S`, in no particular order.
#[must_use]
pub fn thread_states() -> Vec<String> {
    let Ok(entries) = read_dir("/proc/self/task") else {
        return Vec::new();
    };

    let mut threads = Vec::new();
    for entry in entries.flatten() {
        // The thread may have just exited.
        let stat = read_to_string(entry.path().join("stat")).unwrap_or_default();
        threads.extend(format_thread_state(&stat));
    }
    threads
}

/// Returns the machine's name, or `None` if it is unknown.
#[must_use]
pub fn hostname() -> Option<String> {
    let line = read_to_string("/proc/sys/kernel/hostname").ok()?;
    let name = line.trim();

    (!name.is_empty()).then(|| name.to_owned())
}

/// Returns whether it is certain that the loopback interface is this process's only network interface.
#[must_use]
pub fn has_only_loopback_interface() -> bool {
    read_to_string("/proc/self/net/dev").is_ok_and(|table| has_only_loopback(&table))
}

/// Returns the field of `/proc/self/stat` that has the given number in proc(5). The line cannot simply be split on
/// spaces, because field 2 is the process name and may contain any character.
fn parse_stat_field(stat: &str, number: usize) -> Option<f64> {
    let (_, after_name) = stat.rsplit_once(") ")?;
    let position = number.checked_sub(FIRST_FIELD_AFTER_NAME)?;
    let field = after_name.split(' ').nth(position)?;
    field.trim().parse().ok()
}

fn cpu_seconds(stat: &str) -> Option<f64> {
    let user_ticks = parse_stat_field(stat, USER_TIME_FIELD)?;
    let system_ticks = parse_stat_field(stat, SYSTEM_TIME_FIELD)?;
    Some((user_ticks + system_ticks) / TICKS_PER_SECOND)
}

/// Returns the process start time in seconds since the Unix epoch.
fn start_time_seconds(stat: &str, system_stat: &str) -> Option<f64> {
    let boot_time = system_stat
        .lines()
        .find_map(|line| line.strip_prefix("btime "))?;
    let boot_time_seconds: f64 = boot_time.trim().parse().ok()?;

    let ticks_since_boot = parse_stat_field(stat, START_TIME_FIELD)?;
    Some(boot_time_seconds + ticks_since_boot / TICKS_PER_SECOND)
}

fn memory_bytes(status: &str, field: &str) -> Option<u64> {
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

fn io_bytes(io: &str, field: &str) -> Option<u64> {
    let value = io.lines().find_map(|line| line.strip_prefix(field))?;
    value.trim().parse().ok()
}

/// Formats `17 (loop-0) S 1 ..` as `loop-0 S`.
fn format_thread_state(stat: &str) -> Option<String> {
    let (_, rest) = stat.split_once('(')?;
    let (name, rest) = rest.rsplit_once(") ")?;
    Some(format!("{name} {}", rest.split(' ').next()?))
}

/// Returns whether the text of `/proc/net/dev` lists the loopback interface and no other.
fn has_only_loopback(table: &str) -> bool {
    table
        .lines()
        .filter_map(|line| line.split_once(':'))
        .map(|(name, _)| name.trim())
        .eq(["lo"])
}

#[cfg(test)]
mod tests {
    use super::cpu_seconds;
    use super::memory_bytes;
    use super::start_time_seconds;

    #[test]
    fn cpu_time_start_time_and_memory_are_parsed_from_proc_files() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 1 0 0 0 250 50 0 0 20 0 9 0 1200 1 1 1";
        assert_eq!(cpu_seconds(stat), Some(3.0));
        assert_eq!(
            start_time_seconds(stat, "cpu 1 2\nbtime 1000\n"),
            Some(1012.0)
        );
        assert_eq!(
            memory_bytes("Name:\tx\nVmRSS:\t    2048 kB\n", "VmRSS:"),
            Some(2 << 20)
        );
        assert_eq!(
            (
                cpu_seconds(""),
                start_time_seconds("", ""),
                memory_bytes("", "VmRSS:")
            ),
            (None, None, None)
        );
    }

    #[test]
    fn disk_traffic_is_parsed_from_proc_io() {
        let io = "rchar: 9\nread_bytes: 512\ncancelled_write_bytes: 1\nwrite_bytes: 4096\n";

        assert_eq!(super::io_bytes(io, "read_bytes:"), Some(512));
        assert_eq!(super::io_bytes(io, "write_bytes:"), Some(4096));
        assert_eq!(super::io_bytes("", "read_bytes:"), None);
    }

    #[test]
    fn parses_thread_name_and_state() {
        assert_eq!(
            super::format_thread_state("17 (loop-0) S 1 17 0").as_deref(),
            Some("loop-0 S")
        );
        assert_eq!(
            super::format_thread_state("17 (a) b (c) R 1").as_deref(),
            Some("a) b (c R")
        );
        assert_eq!(super::format_thread_state(""), None);
    }
}
