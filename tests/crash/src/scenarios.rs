//! The registry of all scenarios. To add one, write a function in the module for its subject and list it here.

mod cluster_faults;
mod disk_full;
mod disks;
mod exactly_once;
mod log_tampering;
mod queries;
mod single_node;

use crate::Options;
use conformance::error::TestError;
use conformance::harness::ScenarioContext;

/// A scenario, which fails at its first unmet expectation.
pub(crate) type Scenario = fn(&ScenarioContext<'_>, &Options) -> Result<(), TestError>;

/// All scenarios by name, in execution order.
#[rustfmt::skip]
pub(crate) const ALL_SCENARIOS: &[(&str, Scenario)] = &[
    ("power_cuts_under_load_lose_nothing_acked", single_node::survives_power_losses),
    ("kill_9_repeatedly_under_load_loses_no_acked_records", single_node::survives_kills),
    ("a_disk_failure_takes_only_its_own_log_dir_offline", disks::disk_loses_power),
    ("a_failed_sync_is_never_retried", disks::fsync_fails_on_overcommitted_disk),
    ("a_syscall_that_fails_once_takes_one_log_dir_offline", disks::syscall_fails_once),
    ("a_node_exits_when_its_metadata_log_dir_fails", disks::metadata_dir_failure_exits),
    ("a_nearly_full_disk_rejects_only_produce_requests", disk_full::survives_nearly_full_disk),
    ("a_full_disk_loses_nothing_acked", disk_full::survives_completely_full_disk),
    ("negative_control_a_disk_that_ignores_syncs_is_detected", single_node::detects_missing_syncs),
    ("a_cluster_under_load_survives_kills", cluster_faults::survives_kills),
    ("a_cluster_under_load_survives_rolling_restarts", cluster_faults::survives_restarts),
    ("a_cluster_under_load_survives_network_partitions_and_pauses", cluster_faults::network_partitions),
    ("a_cluster_under_load_survives_power_cuts", cluster_faults::survives_power_losses),
    ("a_cluster_under_load_survives_failing_disks", cluster_faults::survives_disk_failures),
    ("negative_control_unsynced_records_are_lost_when_all_nodes_lose_power", cluster_faults::detects_page_cache_loss),
    ("what_is_consumed_is_processed_exactly_once_despite_kills", exactly_once::survives_kills),
    (
        "what_is_consumed_is_processed_exactly_once_despite_network_partitions",
        exactly_once::survives_network_partitions,
    ),
    ("what_is_consumed_is_processed_exactly_once_despite_power_losses", exactly_once::survives_power_losses),
    ("queries_count_each_record_exactly_once_after_node_is_killed", queries::queries_resume_after_kill),
    ("an_aggregate_stays_exact_through_leader_changes", queries::query_survives_leader_changes),
    ("negative_control_aborted_reads_are_detected", exactly_once::detects_aborted_reads),
    ("negative_control_non_transactional_offset_commits_are_detected", exactly_once::detects_non_transactional_commits),
    ("negative_control_tampering_with_a_log_is_detected", log_tampering::tampering_is_detected),
];
