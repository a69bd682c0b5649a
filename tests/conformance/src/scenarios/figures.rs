//! Measurements that are printed but not asserted, because wall time on a shared machine is unreliable.

use conformance::fault::Fault;
use conformance::node::Kind;
use conformance::process::anonymous_kib;
use conformance::rig::ScenarioContext;

const STARTS: usize = 5;
const PARTITIONS: u64 = 1_000;

pub(super) fn start_and_memory(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let mut plan = scene.plan()?;
    if plan.kind == Kind::Thalweg {
        // Let the node pick a port. Its `ready` line reports which.
        plan.port = 0;
    }
    let mut firsts = Vec::new();
    for _ in 0..STARTS {
        let node = plan.start(scene)?;
        firsts.push(node.first_reply.as_millis());
        node.stop()?;
    }
    let node = plan.start(scene)?;
    let idle = anonymous_kib(node.running.pid())?;
    scene.figure(&format!(
        "start to first reply {firsts:?} ms (the first formats), idle {:.1} MiB anonymous",
        idle as f64 / 1024.0
    ));
    let count = PARTITIONS.to_string();
    let create = ["--bootstrap-server", &node.address, "--create", "--topic", "wide", "--partitions", &count];
    scene.java(|java| java.tool("TopicCommand", &create))?;
    let created = anonymous_kib(node.running.pid())?;
    node.stop()?;
    let node = plan.start(scene)?;
    let reopened = anonymous_kib(node.running.pid())?;
    let each = |now: u64| now.saturating_sub(idle) as f64 / PARTITIONS as f64;
    let reply = node.first_reply.as_millis();
    scene.figure(&format!(
        "with {PARTITIONS} more partitions {:.1} KiB each after creation, {:.1} KiB each after a restart, which took {reply} ms",
        each(created),
        each(reopened)
    ));
    node.stop()
}
