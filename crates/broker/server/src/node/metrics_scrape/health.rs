//! Metrics that warn of a coming failure: free disk space, certificate expiry and stalled replicas.

use apis::Broker;
use protocol::replica_status::ReplicaCondition;
use telemetry::PrometheusWriter;

pub(super) fn write_health_metrics(broker: &Broker, out: &mut PrometheusWriter) {
    out.write(
        "thalweg_build_info",
        [([&env!("CARGO_PKG_VERSION") as _], 1)],
    );
    out.write("thalweg_panics_total", [([], node_context::panic_count())]);

    write_disk_space(broker, out);

    let certificates = broker.authentication.certificate_expiries();
    let expiries = certificates
        .iter()
        .map(|(listener, store, expiry)| ([listener as _, store as _], expiry.0 / 1_000));
    out.write("thalweg_certificate_expiry_timestamp_seconds", expiries);

    write_stalled_replicas(broker, out);
}

/// Writes the free and total space of each online log directory.
fn write_disk_space(broker: &Broker, out: &mut PrometheusWriter) {
    let mut disks = Vec::new();
    for handle in broker.replica_manager.log_dirs.iter() {
        if !handle.is_offline()
            && let Some(space) = handle.disk_space()
        {
            disks.push((handle.dir.path().display(), space));
        }
    }

    out.write(
        "thalweg_log_dir_free_bytes",
        disks
            .iter()
            .map(|(path, space)| ([path as _], space.usable_bytes)),
    );
    out.write(
        "thalweg_log_dir_capacity_bytes",
        disks
            .iter()
            .map(|(path, space)| ([path as _], space.total_bytes)),
    );
}

/// Writes the number of stalled replicas for each cause.
fn write_stalled_replicas(broker: &Broker, out: &mut PrometheusWriter) {
    let statuses = replica_fetcher::replica_statuses(&broker.replica_manager);

    let mut stalled = Vec::new();
    for condition in ReplicaCondition::ALL {
        if condition.is_stalled() {
            let replicas = statuses.values().filter(|status| status.state == condition);
            stalled.push((condition.name(), replicas.count()));
        }
    }

    out.write(
        "thalweg_stalled_replicas",
        stalled.iter().map(|(cause, count)| ([cause as _], *count)),
    );
}
