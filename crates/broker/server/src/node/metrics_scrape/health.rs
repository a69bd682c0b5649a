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

    let online = broker
        .replica_manager
        .log_dirs
        .iter()
        .filter(|handle| !handle.is_offline());
    let disks: Vec<_> = online
        .filter_map(|handle| Some((handle.dir.path().display(), handle.disk_space()?)))
        .collect();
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

    let certificates = broker.authentication.certificate_expiries();
    let expiries = certificates
        .iter()
        .map(|(listener, store, at)| ([listener as _, store as _], at.0 / 1_000));
    out.write("thalweg_certificate_expiry_timestamp_seconds", expiries);

    let statuses = replica_fetcher::replica_statuses(&broker.replica_manager);
    let count = |state| {
        (
            ReplicaCondition::name(state),
            statuses.values().filter(|one| one.state == state).count(),
        )
    };
    let stalled: Vec<_> = ReplicaCondition::ALL
        .into_iter()
        .filter(|state| state.is_stalled())
        .map(count)
        .collect();
    out.write(
        "thalweg_stalled_replicas",
        stalled.iter().map(|(cause, count)| ([cause as _], count)),
    );
}
