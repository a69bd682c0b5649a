//! Measurements that are printed but not asserted, because wall time on a shared machine is unreliable.

use conformance::error::TestError;
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::anon_rss_kib;

const STARTUP_RUNS: usize = 5;
const PARTITION_COUNT: u64 = 1_000;

pub(super) fn startup_time_and_memory(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let mut plan = context.launch_config()?;
    if plan.kind == BrokerKind::Thalweg {
        // Let the node pick a port. Its `ready` line reports which.
        plan.port = 0;
    }
    let mut firsts = Vec::new();
    for _ in 0..STARTUP_RUNS {
        let node = plan.start(context)?;
        firsts.push(node.time_to_first_response.as_millis());
        node.stop()?;
    }
    let node = plan.start(context)?;
    let idle = anon_rss_kib(node.child.pid())?;
    context.report_measurement(&format!(
        "start to first response {firsts:?} ms (the first start formats), idle anonymous memory {:.1} MiB",
        idle as f64 / 1024.0
    ));
    let count = PARTITION_COUNT.to_string();
    let create = [
        "--bootstrap-server",
        &node.address,
        "--create",
        "--topic",
        "wide",
        "--partitions",
        &count,
    ];
    context.with_shared_jvm(|java| java.run_tool("TopicCommand", &create))?;
    let created = anon_rss_kib(node.child.pid())?;
    node.stop()?;
    let node = plan.start(context)?;
    let reopened = anon_rss_kib(node.child.pid())?;
    let each = |now: u64| now.saturating_sub(idle) as f64 / PARTITION_COUNT as f64;
    let reply = node.time_to_first_response.as_millis();
    context.report_measurement(&format!(
        "with {PARTITION_COUNT} more partitions {:.1} KiB each after creation, {:.1} KiB each after a restart, which took {reply} ms",
        each(created),
        each(reopened)
    ));
    node.stop()
}
