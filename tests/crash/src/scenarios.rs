//! The registry of all scenarios. To add one, write a function in the module for its subject and list it here.

mod disk_full;
mod disks;
mod exactly_once;
mod queries;
mod replicated;
mod single_node;
mod tampering;

use crate::Options;
use conformance::error::TestError;
use conformance::harness::ScenarioContext;

/// A scenario, which fails at its first unmet expectation.
pub(crate) type Scenario = fn(&ScenarioContext<'_>, &Options) -> Result<(), TestError>;

/// All scenarios by name, in execution order.
pub(crate) const ALL_SCENARIOS: &[(&str, Scenario)] = &[
    ("power_cuts_under_load_lose_nothing_acked", single_node::survives_power_losses),
    ("kill_9_storms_lose_nothing_acked", single_node::survives_kills),
    ("a_log_dir_whose_disk_dies_goes_offline_and_the_other_keeps_working", disks::disk_loses_power),
    ("a_failed_sync_is_never_retried", disks::fsync_fails_on_overcommitted_disk),
    ("a_syscall_that_fails_once_takes_one_log_dir_offline", disks::syscall_fails_once),
    ("a_node_exits_when_its_metadata_log_dir_fails", disks::metadata_dir_failure_exits),
    ("a_nearly_full_disk_rejects_only_produce_requests", disk_full::nearly_full),
    ("a_full_disk_loses_nothing_acked", disk_full::completely_full),
    ("negative_control_a_disk_that_ignores_syncs_is_detected", single_node::detects_missing_syncs),
    ("a_cluster_under_load_survives_kills", replicated::survives_kills),
    ("a_cluster_under_load_survives_rolling_restarts", replicated::survives_restarts),
    ("a_cluster_under_load_survives_cut_links_and_pauses", replicated::network_partitions),
    ("a_cluster_under_load_survives_power_cuts", replicated::survives_power_losses),
    ("a_cluster_under_load_survives_failing_disks", replicated::survives_disk_failures),
    ("negative_control_replicas_in_memory_do_not_survive_an_outage", replicated::detects_page_cache_loss),
    ("what_is_read_is_written_once_whatever_is_killed", exactly_once::survives_kills),
    ("what_is_read_is_written_once_whoever_is_cut_off", exactly_once::survives_network_partitions),
    ("what_is_read_is_written_once_when_the_power_is_cut", exactly_once::survives_power_losses),
    ("queries_in_a_killed_node_count_exactly_once", queries::queries_resume_after_kill),
    ("an_aggregate_stays_exact_through_leader_changes", queries::query_survives_leader_changes),
    ("negative_control_aborted_reads_are_detected", exactly_once::detects_aborted_reads),
    ("negative_control_non_transactional_offset_commits_are_detected", exactly_once::detects_non_transactional_commits),
    ("negative_control_tampering_with_a_log_is_detected", tampering::tampering_is_detected),
];
