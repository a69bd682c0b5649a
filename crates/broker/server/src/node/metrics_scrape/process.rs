//! Process metrics from `/proc`, under the names that Prometheus client libraries use.

use std::fs::{read_dir, read_to_string};
use telemetry::{PrometheusWriter, ServiceStatus};

/// Clock ticks per second in `/proc` (`USER_HZ`), the same on every Linux system.
const TICKS_PER_SECOND: f64 = 100.0;

/// Writes the process metrics. Writes nothing on a system without `/proc`.
pub(super) fn write_process_metrics(out: &mut PrometheusWriter) {
    let stat = read_to_string("/proc/self/stat").unwrap_or_default();
    let boot = read_to_string("/proc/stat").unwrap_or_default();
    out.write(
        "process_cpu_seconds_total",
        cpu_seconds(&stat).map(|seconds| ([], seconds)),
    );
    out.write(
        "process_start_time_seconds",
        start_time_seconds(&stat, &boot).map(|seconds| ([], seconds)),
    );
    let status = read_to_string("/proc/self/status").unwrap_or_default();
    out.write(
        "process_resident_memory_bytes",
        memory_bytes(&status, "VmRSS:").map(|bytes| ([], bytes)),
    );
    out.write(
        "thalweg_anonymous_memory_bytes",
        memory_bytes(&status, "RssAnon:").map(|bytes| ([], bytes)),
    );
    let open = read_dir("/proc/self/fd").ok().map(Iterator::count);
    out.write("process_open_fds", open.map(|open| ([], open)));
}

/// Writes metrics about the node's child processes, which run services such as the schema registry.
pub(super) fn write_service_metrics(services: &[ServiceStatus], out: &mut PrometheusWriter) {
    out.write(
        "thalweg_service_up",
        services
            .iter()
            .map(|one| ([&one.name as _], u8::from(one.is_up))),
    );
    out.write(
        "thalweg_service_restarts_total",
        services.iter().map(|one| ([&one.name as _], one.restarts)),
    );
    out.write(
        "thalweg_service_memory_bytes",
        services
            .iter()
            .map(|one| ([&one.name as _], one.memory_bytes)),
    );
    out.write(
        "thalweg_service_failed_logins_total",
        services
            .iter()
            .flat_map(|one| &one.failed_logins)
            .map(|(port, count)| ([port as _], *count)),
    );
}

/// Returns the field of `/proc/self/stat` that has the given number in proc(5). The line cannot simply be split on
/// spaces, because field 2 is the process name and may contain any character.
fn parse_stat_field(stat: &str, number: usize) -> Option<f64> {
    let (_, rest) = stat.rsplit_once(") ")?;
    rest.split(' ')
        .nth(number.checked_sub(3)?)?
        .trim()
        .parse()
        .ok()
}

fn cpu_seconds(stat: &str) -> Option<f64> {
    Some((parse_stat_field(stat, 14)? + parse_stat_field(stat, 15)?) / TICKS_PER_SECOND)
}

/// Returns the process start time in seconds since the Unix epoch.
fn start_time_seconds(stat: &str, boot: &str) -> Option<f64> {
    let booted: f64 = boot
        .lines()
        .find_map(|line| line.strip_prefix("btime "))?
        .trim()
        .parse()
        .ok()?;
    Some(booted + parse_stat_field(stat, 22)? / TICKS_PER_SECOND)
}

fn memory_bytes(status: &str, field: &str) -> Option<u64> {
    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix(field))?
        .trim()
        .strip_suffix("kB")?;
    Some(kib.trim().parse::<u64>().ok()? * 1024)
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
}
