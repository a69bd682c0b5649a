//! The registry of all scenarios. To add one, write a function in the module for its subject and list it here.

mod disks;
mod full;
mod once;
mod queries;
mod replicated;
mod storms;
mod tampering;

use crate::Options;
use conformance::fault::Fault;
use conformance::rig::ScenarioContext;

/// A scenario, which fails at its first unmet expectation.
pub(crate) type Scenario = fn(&ScenarioContext<'_>, &Options) -> Result<(), Fault>;

/// All scenarios by name, in execution order.
pub(crate) const ALL: &[(&str, Scenario)] = &[
    ("power_cuts_under_load_lose_nothing_acked", storms::power_cuts),
    ("kill_9_storms_lose_nothing_acked", storms::kills),
    ("a_log_dir_whose_disk_dies_is_offline_and_the_other_goes_on", disks::dead),
    ("a_sync_that_failed_is_never_tried_again", disks::lying),
    ("a_call_that_fails_once_takes_one_log_dir_offline", disks::injected),
    ("a_node_ends_when_the_dir_of_its_metadata_fails", disks::beside_metadata),
    ("a_nearly_full_disk_refuses_producers_and_nothing_else", full::nearly),
    ("a_full_disk_loses_nothing_acked", full::really),
    ("negative_control_a_disk_that_lies_about_syncs_is_noticed", storms::without_syncs),
    ("a_cluster_under_load_survives_kills", replicated::kills),
    ("a_cluster_under_load_survives_rolling_restarts", replicated::restarts),
    ("a_cluster_under_load_survives_cut_links_and_pauses", replicated::cuts),
    ("a_cluster_under_load_survives_power_cuts", replicated::power_cuts),
    ("a_cluster_under_load_survives_failing_disks", replicated::disk_failures),
    ("negative_control_replicas_in_memory_do_not_survive_an_outage", replicated::in_memory),
    ("what_is_read_is_written_once_whatever_is_killed", once::whatever_is_killed),
    ("what_is_read_is_written_once_whoever_is_cut_off", once::whoever_is_cut_off),
    ("what_is_read_is_written_once_when_the_power_is_cut", once::whoever_loses_power),
    ("queries_in_a_node_that_is_killed_count_once", queries::go_on),
    ("an_aggregate_stays_exact_through_leader_changes", queries::leader_changes),
    ("negative_control_aborted_reads_are_noticed", once::aborts_ignored),
    ("negative_control_offsets_committed_apart_are_noticed", once::offsets_apart),
    ("negative_control_tampering_with_a_log_is_noticed", tampering::is_noticed),
];
