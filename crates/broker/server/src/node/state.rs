//! A short summary of a node's state, logged on SIGQUIT like a JVM thread dump.

use super::Node;
use apis::Broker;
use log_dirs::LogDirHandle;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

impl Node {
    /// Returns a summary of the node's current state as lines of text. Does not block on requests or disk I/O.
    #[must_use]
    pub fn state_summary(&self) -> Vec<String> {
        let broker = &*self.broker;

        let mut lines = vec![summarize_node(broker)];
        for (name, address) in &self.bound_addrs {
            lines.push(format!("listener {name}: {address}"));
        }
        lines.push(summarize_requests(broker));

        lines.push(summarize_partitions(broker));
        for (dir_index, handle) in broker.replica_manager.log_dirs.iter().enumerate() {
            lines.push(summarize_log_dir(broker, dir_index, handle));
        }

        lines.push(summarize_groups(broker));
        lines.push(summarize_transactions(broker));
        lines.push(summarize_threads());
        lines
    }
}

fn summarize_node(broker: &Broker) -> String {
    let health = match broker.replica_manager.unhealthy_reason() {
        Some(reason) => reason,
        None if broker.context.is_ready() => "ready".to_owned(),
        None => "not ready".to_owned(),
    };
    let epoch = broker.context.epoch.load(Ordering::Acquire);
    let metadata_offset = broker.context.image().provenance().offset;

    format!(
        "node {} of cluster {}: {health}, epoch {epoch}, metadata offset {metadata_offset}",
        broker.context.node_id, broker.context.cluster_id
    )
}

fn summarize_requests(broker: &Broker) -> String {
    let memory = &broker.request_memory;
    let limit = broker.context.config.request_memory_bytes;

    format!(
        "connections: {}; incoming request memory: {} of {limit} bytes, {} waiting for memory",
        broker.context.metrics.connections.get(),
        memory.used_bytes(),
        memory.waiter_count(),
    )
}

fn summarize_partitions(broker: &Broker) -> String {
    let partitions = broker.replica_manager.partitions.snapshots();
    let offline = partitions.iter().filter(|view| view.is_offline).count();
    let uncommitted = partitions
        .iter()
        .filter(|view| view.high_watermark < view.log_end)
        .count();
    let topics = broker.context.image().topics().len();

    format!(
        "partitions: {} in {topics} topics; offline: {offline}; with uncommitted records: {uncommitted}",
        partitions.len()
    )
}

fn summarize_log_dir(broker: &Broker, dir_index: usize, handle: &LogDirHandle) -> String {
    let state = if handle.is_offline() {
        "offline"
    } else if handle.space_budget.is_full() {
        "full (produce requests are rejected and followers pause)"
    } else {
        "online"
    };

    let partitions = broker.replica_manager.partitions.in_dir(dir_index);
    let bytes: u64 = partitions
        .iter()
        .map(|partition| partition.size_bytes())
        .sum();

    format!(
        "log dir {}: {state}, {} partitions with {bytes} bytes",
        handle.dir.path().display(),
        partitions.len()
    )
}

fn format_state_counts(counts: &BTreeMap<&'static str, u64>) -> String {
    let words: Vec<String> = counts
        .iter()
        .filter(|(_, count)| **count > 0)
        .map(|(state, count)| format!("{count} {state}"))
        .collect();

    if words.is_empty() {
        "none".to_owned()
    } else {
        words.join(", ")
    }
}

fn summarize_transactions(broker: &Broker) -> String {
    format!(
        "transactional ids: {}",
        format_state_counts(&broker.coordinators.transactions.count_txns_by_state())
    )
}

fn summarize_groups(broker: &Broker) -> String {
    let counts = broker.coordinators.groups.count_by_state();
    let classic = format_state_counts(&counts.classic);
    let consumer = format_state_counts(&counts.consumer);
    let streams = format_state_counts(&counts.streams);

    format!(
        "groups: classic {classic}; consumer {consumer}; streams {streams}; committed offsets {}",
        counts.offsets
    )
}

/// Lists each thread with its Linux state: R (running), S (sleeping) or D (waiting for disk).
fn summarize_threads() -> String {
    let mut threads = platform::thread_states();
    if threads.is_empty() {
        return "threads: not available on this system".to_owned();
    }

    threads.sort();
    format!("threads: {}", threads.join(", "))
}
