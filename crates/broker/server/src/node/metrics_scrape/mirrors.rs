//! The metrics of mirrors. Every broker reports their states, and only the mirror coordinator reports their progress.

use apis::Broker;
use metadata::MetadataImage;
use protocol::mirror::MirrorLag;
use telemetry::PrometheusWriter;

pub(super) fn write_mirror_metrics(
    broker: &Broker,
    image: &MetadataImage,
    out: &mut PrometheusWriter,
) {
    let states: Vec<_> = image
        .mirrors()
        .map(|mirror| (mirror.name, mirror.state.name()))
        .collect();
    out.write(
        "thalweg_mirror_state",
        states
            .iter()
            .map(|(name, state)| ([name as _, state as _], 1)),
    );

    let active = image
        .mirrors()
        .filter(|mirror| !mirror.state.is_finished())
        .map(|mirror| broker.mirrors.describe(mirror));
    let mirrors: Vec<_> = active
        .filter_map(|mirror| Some((mirror.name, mirror.progress?)))
        .collect();
    let seconds = |millis: i64| millis as f64 / 1_000.0;
    out.write(
        "thalweg_mirror_problems",
        mirrors
            .iter()
            .map(|(name, one)| ([name as _], one.problems.len())),
    );
    out.write(
        "thalweg_mirror_failed_partitions",
        mirrors
            .iter()
            .map(|(name, one)| ([name as _], one.lag().failed_partitions)),
    );
    let transactional = mirrors.iter().filter(|(_, one)| one.has_transactions());
    let points =
        transactional.map(|(name, one)| ([name as _], seconds(one.recovery_point_time.max(0))));
    out.write("thalweg_mirror_recovery_point_timestamp_seconds", points);

    let topics = mirrors
        .iter()
        .flat_map(|(name, one)| std::iter::repeat(name).zip(one.current_topics()));
    let lags: Vec<_> = topics
        .map(|(name, topic)| {
            (
                [name as _, &topic.name as _],
                MirrorLag::of(&topic.partitions),
            )
        })
        .collect();
    out.write(
        "thalweg_mirror_lag_seconds",
        lags.iter()
            .map(|(labels, lag)| (*labels, seconds(lag.time_ms))),
    );
    out.write(
        "thalweg_mirror_lag_records",
        lags.iter().map(|(labels, lag)| (*labels, lag.records)),
    );
}
