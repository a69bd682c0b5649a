//! The Rust client against Apache Kafka, and in groups with Java and librdkafka.
//!
//! Each scenario takes a Kafka release, or `None` for Thalweg.

pub(super) mod log_changes;

use super::mirroring::cluster::{Cluster, KafkaRelease};
use super::{groups, table};
use crate::table::TargetNodes;
use conformance::error::TestError;
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;

/// The other two read what the Rust client writes, and show whether a mismatch is due to the broker.
const TABLE_CLIENTS: [&str; 3] = ["rust", "java", "librdkafka"];

pub(super) fn table_passes(
    context: &ScenarioContext<'_>,
    release: KafkaRelease,
) -> Result<(), TestError> {
    let mut kafka = Cluster::start(context, Some(release), 1, table::with_table_configs)?;
    let site = TargetNodes::single_node(&kafka.configs[0].data);

    let outcomes = table::collect_outcomes_of(
        context,
        &TABLE_CLIENTS,
        BrokerKind::Kafka,
        &kafka.cli.address,
        &site,
    )?;
    table::check_outcomes(context, &outcomes)?;

    kafka.kill()
}

pub(super) fn groups_are_shared(
    context: &ScenarioContext<'_>,
    release: Option<KafkaRelease>,
) -> Result<(), TestError> {
    let mut cluster = Cluster::start(context, release, 1, groups::with_fast_rebalances)?;

    groups::mix_clients_in_every_order(context, &cluster.cli.address)?;
    cluster.kill()
}
