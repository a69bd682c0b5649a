//! Process metrics, under the names that Prometheus client libraries and Kafka use.

use telemetry::{PrometheusWriter, ServiceStatus};

/// Writes the process metrics that the system reports.
pub(super) fn write_process_metrics(out: &mut PrometheusWriter) {
    let usage = platform::process_usage();

    if let Some(seconds) = usage.cpu_seconds {
        out.write("process_cpu_seconds_total", [([], seconds)]);
    }
    if let Some(seconds) = usage.start_time_seconds {
        out.write("process_start_time_seconds", [([], seconds)]);
    }
    if let Some(bytes) = usage.resident_bytes {
        out.write("process_resident_memory_bytes", [([], bytes)]);
    }
    if let Some(bytes) = usage.anonymous_bytes {
        out.write("thalweg_anonymous_memory_bytes", [([], bytes)]);
    }
    if let Some(count) = usage.open_descriptors {
        out.write("process_open_fds", [([], count)]);
    }

    for (name, bytes) in [
        (
            "kafka_server_kafkaserver_linux_disk_read_bytes",
            usage.disk_read_bytes,
        ),
        (
            "kafka_server_kafkaserver_linux_disk_write_bytes",
            usage.disk_written_bytes,
        ),
    ] {
        if let Some(bytes) = bytes {
            out.write(name, [([], bytes)]);
        }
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
