//! Runs the soak test's clients through a rolling upgrade and its rollback, so that each version has to load the group
//! and transaction state that the other has written.

use super::anomalies::TABLE_PARTITIONS;
use super::{EVENTS_PARTITIONS, PLAIN_PARTITIONS, Soak};
use crate::cluster::{Cluster, NodeFault, NodeIsolation, UPGRADE_AND_ROLLBACK};
use crate::wire::connection::{Connection, Request};
use crate::wire::messages;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, poll_until};
use std::path::Path;

/// A group's offset in each partition of `events`, in partition order. An offset of -1 means that none is committed.
type GroupOffsets = Vec<(i32, i64)>;

/// Upgrades three nodes from `older` and rolls them back. Checks that group members keep consuming and committing, that
/// committed offsets survive, and that the stored records match the clients' journals.
pub(crate) fn run(context: &ScenarioContext<'_>, older: &Path, seed: u64) -> Result<(), TestError> {
    let cluster = Cluster::start_with_version(context, NodeIsolation::Process, Some(older))?;
    cluster.create_topic("events", EVENTS_PARTITIONS, &[])?;
    cluster.create_topic("table", TABLE_PARTITIONS, &[])?;
    cluster.create_topic("plain", PLAIN_PARTITIONS, &[])?;

    let mut soak = Soak::start_clients(context, cluster, seed)?;
    await_member_commits(&soak).context("before the upgrade")?;

    // A member's next commit would hide a lost offset, so groups that commit only once test that offsets survive.
    let mut idle_groups = Vec::new();
    for (restart, node) in (1..).zip(UPGRADE_AND_ROLLBACK) {
        let step = format!("restart {restart}, of node {node}");
        idle_groups.push(IdleGroup::commit(&soak.cluster, restart).context(&step)?);

        restart_node(&mut soak, node).context(&step)?;
        for group in &idle_groups {
            group.ensure_unchanged(&soak.cluster).context(&step)?;
        }
    }

    soak.stop_writers_and_check(context)?;
    context.report_measurement(&format!(
        "{} transactions committed and consumed by three client libraries, no anomalies, no offsets lost",
        soak.transaction_count()
    ));

    drop(soak.clients);
    soak.cluster.stop()
}

/// Restarts a node with the other version. The clients must make progress while it is down, and after it has returned.
fn restart_node(soak: &mut Soak<'_>, node: i32) -> Result<(), TestError> {
    soak.cluster.inject_fault(node, NodeFault::Terminate)?;
    soak.await_progress().context("while the node is down")?;

    soak.cluster.recover_all()?;
    soak.await_progress().context("after the node is back")?;
    await_member_commits(soak)
}

/// Waits until the group of every client has committed a higher offset in every partition.
fn await_member_commits(soak: &Soak<'_>) -> Result<(), TestError> {
    let mut groups = Vec::new();
    for client in &soak.clients {
        groups.push((client.name, fetch_offsets(&soak.cluster, client.name)?));
    }

    for (group, before) in groups {
        let has_advanced = || {
            let after = fetch_offsets(&soak.cluster, group)?;
            let mut pairs = before.iter().zip(&after);
            Ok(pairs.all(|((_, old), (_, new))| new > old).then_some(()))
        };
        poll_until(
            CLIENT_DEADLINE,
            || format!("group {group} has not committed past {before:?}"),
            has_advanced,
        )?;
    }
    Ok(())
}

/// A group without members that has committed offsets once.
struct IdleGroup {
    name: String,
    offsets: GroupOffsets,
}

impl IdleGroup {
    /// Creates the group `idle-NUMBER`, with offsets that differ from those of every other partition and idle group.
    fn commit(cluster: &Cluster<'_>, number: i32) -> Result<IdleGroup, TestError> {
        let name = format!("idle-{number}");
        let offsets: GroupOffsets = (0..EVENTS_PARTITIONS)
            .map(|partition| (partition, i64::from(number * EVENTS_PARTITIONS + partition)))
            .collect();
        let request = messages::offset_commit(&name, "events", &offsets);

        let is_acknowledged = || {
            let response = call_coordinator(cluster, &name, &request)?;
            let errors = messages::parse_offset_commit_response(&response)?;
            Ok(errors.iter().all(|(_, error)| *error == 0).then_some(()))
        };
        poll_until(
            CLIENT_DEADLINE,
            || format!("failed to commit the offsets of group {name}"),
            is_acknowledged,
        )?;

        Ok(IdleGroup { name, offsets })
    }

    fn ensure_unchanged(&self, cluster: &Cluster<'_>) -> Result<(), TestError> {
        let fetched = fetch_offsets(cluster, &self.name)?;
        ensure(fetched == self.offsets, || {
            format!(
                "group {} committed {:?}, but now has {fetched:?}",
                self.name, self.offsets
            )
        })
    }
}

/// Returns a group's committed offsets. Retries while the coordinator is moving or loading.
fn fetch_offsets(cluster: &Cluster<'_>, group: &str) -> Result<GroupOffsets, TestError> {
    let partitions: Vec<i32> = (0..EVENTS_PARTITIONS).collect();
    let request = messages::offset_fetch(group, "events", &partitions);

    let fetch = || {
        let response = call_coordinator(cluster, group, &request)?;
        let mut offsets: GroupOffsets = messages::offsets_read(&response)?
            .into_iter()
            .filter(|(_, (error, _))| *error == 0)
            .map(|(partition, (_, offset))| (partition, offset))
            .collect();
        offsets.sort_unstable();

        let is_complete = offsets.len() == partitions.len();
        Ok(is_complete.then_some(offsets))
    };
    poll_until(
        CLIENT_DEADLINE,
        || format!("failed to fetch the offsets of group {group}"),
        fetch,
    )
}

/// Sends a request to a group's coordinator. All nodes must be running.
fn call_coordinator(
    cluster: &Cluster<'_>,
    group: &str,
    request: &Request,
) -> Result<Vec<u8>, TestError> {
    let node = cluster.coordinator(&messages::find_coordinator(group))?;
    Connection::open(&cluster.address(node))?.call(request)
}
