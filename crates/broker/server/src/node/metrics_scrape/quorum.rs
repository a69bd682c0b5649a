//! Metrics of the metadata quorum, under the names that Strimzi's KRaft dashboard queries. Every node reports its own
//! view, including a broker that only observes the quorum.

use node_context::NodeContext;
use raft_runtime::{QuorumActivity, QuorumStatus};
use telemetry::PrometheusWriter;
use types::{MonotonicTime, NodeId};

pub(super) fn write_quorum_metrics(context: &NodeContext, out: &mut PrometheusWriter) {
    let activity = context.quorum.activity();

    write_state(&context.quorum.status(), out);
    write_rates(activity, context.clock.monotonic(), out);
    write_counters(activity, out);
}

fn write_state(status: &QuorumStatus, out: &mut PrometheusWriter) {
    out.write(
        "kafka_server_raftmetrics_current_state",
        [([&status.role.name() as _], 1)],
    );

    let vote = status.voted_for.unwrap_or(NodeId::NONE);
    for (name, value) in [
        ("current_leader", i64::from(status.leader.0)),
        ("current_vote", i64::from(vote.0)),
        ("current_epoch", i64::from(status.epoch.0)),
        ("high_watermark", status.high_watermark.0),
        ("log_end_offset", status.log_end.0),
    ] {
        out.write(&format!("kafka_server_raftmetrics_{name}"), [([], value)]);
    }
}

fn write_rates(activity: &QuorumActivity, now: MonotonicTime, out: &mut PrometheusWriter) {
    out.write(
        "kafka_server_raftmetrics_append_records_rate",
        [([], activity.recent_append_rate(now))],
    );
    out.write(
        "kafka_server_raftmetrics_fetch_records_rate",
        [([], activity.recent_fetch_rate(now))],
    );

    if let Some(latency_ms) = activity.recent_commit_latency_ms(now) {
        out.write(
            "kafka_server_raftmetrics_commit_latency_avg",
            [([], latency_ms)],
        );
    }
}

fn write_counters(activity: &QuorumActivity, out: &mut PrometheusWriter) {
    for (name, counter) in [
        ("request", &activity.requests),
        ("response", &activity.responses),
        ("outgoing_byte", &activity.request_bytes),
        ("incoming_byte", &activity.response_bytes),
    ] {
        let name = format!("kafka_server_raftchannelmetrics_{name}_total");
        out.write(&name, [([], counter.get())]);
    }

    out.write(
        "kafka_controller_controllerstats_uncleanleaderelections_total",
        [([], activity.unclean_elections.get())],
    );
}
