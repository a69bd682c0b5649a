//! Process metrics from `/proc`, under the names that Prometheus client libraries use.

use std::fs::{read_dir, read_to_string};
use telemetry::{PrometheusWriter, ServiceStatus};

/// Clock ticks per second in `/proc` (`USER_HZ`), the same on every Linux system.
const TICKS_PER_SECOND: f64 = 100.0;

/// The numbers that proc(5) gives to the fields of `/proc/self/stat`.
const FIRST_FIELD_AFTER_NAME: usize = 3;
const USER_TIME_FIELD: usize = 14;
const SYSTEM_TIME_FIELD: usize = 15;
const START_TIME_FIELD: usize = 22;

/// Writes the process metrics. Writes nothing on a system without `/proc`.
pub(super) fn write_process_metrics(out: &mut PrometheusWriter) {
    let stat = read_to_string("/proc/self/stat").unwrap_or_default();
    let system_stat = read_to_string("/proc/stat").unwrap_or_default();
    if let Some(seconds) = cpu_seconds(&stat) {
        out.write("process_cpu_seconds_total", [([], seconds)]);
    }
    if let Some(seconds) = start_time_seconds(&stat, &system_stat) {
        out.write("process_start_time_seconds", [([], seconds)]);
    }

    let status = read_to_string("/proc/self/status").unwrap_or_default();
    if let Some(bytes) = memory_bytes(&status, "VmRSS:") {
        out.write("process_resident_memory_bytes", [([], bytes)]);
    }
    if let Some(bytes) = memory_bytes(&status, "RssAnon:") {
        out.write("thalweg_anonymous_memory_bytes", [([], bytes)]);
    }

    if let Ok(descriptors) = read_dir("/proc/self/fd") {
        out.write("process_open_fds", [([], descriptors.count())]);
    }
}

/// Writes metrics about the node's child processes, which run services such as the schema registry.
pub(super) fn write_service_metrics(services: &[ServiceStatus], out: &mut PrometheusWriter) {
    let is_up = services
        .iter()
        .map(|service| ([&service.name as _], u8::from(service.is_up)));
    out.write("thalweg_service_up", is_up);

    let restarts = services
        .iter()
        .map(|service| ([&service.name as _], service.restarts));
    out.write("thalweg_service_restarts_total", restarts);

    let memory = services
        .iter()
        .map(|service| ([&service.name as _], service.memory_bytes));
    out.write("thalweg_service_memory_bytes", memory);

    let failed_logins = services
        .iter()
        .flat_map(|service| &service.failed_logins)
        .map(|(port, count)| ([port as _], *count));
    out.write("thalweg_service_failed_logins_total", failed_logins);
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
