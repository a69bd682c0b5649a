//! The metrics of mirrors. Every broker reports their states, and only the mirror coordinator reports their progress.

use apis::Broker;
use metadata::MetadataImage;
use protocol::mirror::MirrorLag;
use std::fmt::Display;
use telemetry::PrometheusWriter;

/// Writes the state of every mirror, and the progress of those that are not finished.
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

    write_progress_metrics(broker, image, out);
}

/// Writes the problems, the recovery point and the lag of each unfinished mirror that has progress to report.
fn write_progress_metrics(broker: &Broker, image: &MetadataImage, out: &mut PrometheusWriter) {
    let mut progress_by_mirror = Vec::new();
    for mirror in image.mirrors().filter(|mirror| !mirror.state.is_finished()) {
        let description = broker.mirrors.describe(mirror);
        if let Some(progress) = description.progress {
            progress_by_mirror.push((description.name, progress));
        }
    }

    let problems = progress_by_mirror
        .iter()
        .map(|(name, progress)| ([name as _], progress.problems.len()));
    out.write("thalweg_mirror_problems", problems);

    let failed = progress_by_mirror
        .iter()
        .map(|(name, progress)| ([name as _], progress.lag().failed_partitions));
    out.write("thalweg_mirror_failed_partitions", failed);

    let recovery_points = progress_by_mirror
        .iter()
        .filter(|(_, progress)| progress.has_transactions())
        .map(|(name, progress)| ([name as _], seconds(progress.recovery_point_time.max(0))));
    out.write(
        "thalweg_mirror_recovery_point_timestamp_seconds",
        recovery_points,
    );

    let mut lags = Vec::new();
    for (name, progress) in &progress_by_mirror {
        for topic in progress.current_topics() {
            let labels: [&dyn Display; 2] = [name, &topic.name];
            lags.push((labels, MirrorLag::of(&topic.partitions)));
        }
    }
    write_lag_metrics(&lags, out);
}

/// Writes the lag of each mirrored topic. The labels are the names of the mirror and the topic.
fn write_lag_metrics(lags: &[([&dyn Display; 2], MirrorLag)], out: &mut PrometheusWriter) {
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

fn seconds(millis: i64) -> f64 {
    millis as f64 / 1_000.0
}
