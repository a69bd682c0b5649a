//! The registry of all scenarios. To add one, write a function in the module for its subject and list it here.

mod admin;
mod attacks;
mod authentication;
mod cli_commands;
mod cli_usability;
mod cluster;
mod cluster_commands;
mod cluster_restore;
mod cluster_tools;
mod codecs;
mod console;
mod consumer_lag;
mod container_startup;
mod crash;
mod crash_migration;
mod dev_command;
pub(crate) mod differential;
mod disk;
mod dump_commands;
mod durability;
mod files;
mod group_benchmarks;
mod group_commands;
mod group_tools;
mod groups;
mod guide;
mod harness_self_tests;
mod helm_chart;
mod help_examples;
mod http;
mod injected_broker_faults;
mod kerberos;
mod large_text;
mod limits;
mod log_dir_compat;
mod measurements;
mod metrics;
mod mirroring;
mod misconfiguration;
mod monitoring;
mod operator_tasks;
mod permissions;
mod port_security;
mod postgres_comparison;
mod record_commands;
mod record_formats;
mod released_data;
mod rolling_migration;
mod rust_client;
mod salvage;
mod schema_benchmarks;
mod schema_races;
mod schemas;
mod service_supervision;
mod share_tools;
mod sql_cutover;
mod sql_dbt;
mod sql_front_ends;
mod sql_scans;
mod sql_service;
mod sql_standalone;
pub(crate) mod table;
mod test_broker;
mod tiered_storage;
mod transaction_commands;

use conformance::error::TestError;
use conformance::harness::ScenarioContext;
use conformance::object_store::S3Server;
use mirroring::KafkaRelease::{V3_9, V4_4};
use rust_client::log_changes;

/// A scenario, which fails at its first unmet expectation.
pub(crate) type Scenario = fn(&ScenarioContext<'_>) -> Result<(), TestError>;

/// The scenarios of `cargo xtask object-stores`. They are not among [`ALL_SCENARIOS`], because their servers are large
/// downloads.
#[rustfmt::skip]
pub(crate) const OBJECT_STORE_SCENARIOS: &[(&str, Scenario)] = &[
    ("tiered_storage_works_with_garage", |context| tiered_storage::works_with(context, S3Server::Garage)),
    ("tiered_storage_works_with_minio", |context| tiered_storage::works_with(context, S3Server::Minio)),
    ("tiered_storage_works_with_rclone", |context| tiered_storage::works_with(context, S3Server::Rclone)),
    ("tiered_storage_works_with_seaweedfs", |context| tiered_storage::works_with(context, S3Server::SeaweedFs)),
];

/// The scenarios of `cargo xtask measurements`. They print figures, which mean little on a machine that runs other
/// tests.
#[rustfmt::skip]
pub(crate) const MEASUREMENT_SCENARIOS: &[(&str, Scenario)] = &[
    ("figures_of_startup_time_and_memory", measurements::startup_time_and_memory),
    ("figures_of_schemas_and_http", schema_benchmarks::measure_schemas_and_http),
];

/// The scenarios of `cargo xtask certificates`. They are not among [`ALL_SCENARIOS`], because they run under load.
#[rustfmt::skip]
pub(crate) const CERTIFICATE_SCENARIOS: &[(&str, Scenario)] = &[
    ("cluster_gains_a_node_and_changes_its_ca_under_load", guide::security::certificates::changes_cause_no_client_error),
];

/// The scenarios of `cargo xtask engines`. They are not among [`ALL_SCENARIOS`], because the engines are large
/// downloads and slow to start.
#[rustfmt::skip]
pub(crate) const ENGINE_SCENARIOS: &[(&str, Scenario)] = &[
    ("the_guide_works_with_clickhouse", |context| guide::engines::CLICKHOUSE.run(context)),
    ("the_guide_works_with_connect_debezium", |context| guide::engines::DEBEZIUM.run(context)),
    CONNECT_FILE_SCENARIO,
    ("the_guide_works_with_connect_iceberg", |context| guide::engines::ICEBERG.run(context)),
    ("the_guide_works_with_flink", |context| guide::engines::FLINK.run(context)),
    ("the_guide_works_with_spark", |context| guide::engines::SPARK.run(context)),
];

/// The only scenario of `cargo xtask engines` that is cheap enough for [`ALL_SCENARIOS`].
const CONNECT_FILE_SCENARIO: (&str, Scenario) = ("the_guide_works_with_connect_files", |context| {
    guide::engines::CONNECT_FILE.run(context)
});

/// The scenarios of `cargo xtask mirroring`. They are not among [`ALL_SCENARIOS`], because they start many JVMs.
#[rustfmt::skip]
pub(crate) const MIRRORING_SCENARIOS: &[(&str, Scenario)] = &[
    SINGLE_NODE_MIRROR_SCENARIO,
    ("mirror_needs_few_acls_and_hides_its_password", mirroring::security::minimal_acls),
    ("mirrored_promoted_and_restored_topics_work_with_all_clients", mirroring::clients::behave_as_on_the_source),
    ("mirror_preserves_schema_ids", mirroring::security::schemas_follow),
    ("mirror_allows_a_rollback_to_kafka_after_its_cutover", mirroring::rollback::directly_after_cutover),
    ("mirror_of_kafka_2_1_is_promoted", mirroring::kafka_2_1::promotion),
    ("mirror_of_kafka_3_9_cluster_is_promoted", |context| mirroring::promotion(context, V3_9, 3)),
    ("mirror_of_kafka_3_9_fails_over_with_streams", |context| mirroring::streams_failover(context, V3_9)),
    ("mirror_of_kafka_3_9_fails_over_with_transactions", |context| mirroring::transactions_failover(context, V3_9)),
    ("mirror_of_kafka_3_9_fails_over_while_lagging", |context| mirroring::lagging_failover(context, V3_9)),
    ("mirror_of_kafka_3_9_fails_over_a_distant_link", mirroring::distant::default_failover),
    ("mirror_of_kafka_3_9_moves_applications_as_the_guide_says", mirroring::migration::one_application_at_a_time),
    ("mirror_of_kafka_4_4_cluster_is_promoted", |context| mirroring::promotion(context, V4_4, 3)),
    ("mirror_of_kafka_4_4_fails_over_with_streams", |context| mirroring::streams_failover(context, V4_4)),
    ("mirror_of_kafka_4_4_fails_over_with_transactions", |context| mirroring::transactions_failover(context, V4_4)),
    ("mirror_of_kafka_4_4_fails_over_while_lagging", |context| mirroring::lagging_failover(context, V4_4)),
];

/// The only scenario of `cargo xtask mirroring` that is also in [`ALL_SCENARIOS`].
const SINGLE_NODE_MIRROR_SCENARIO: (&str, Scenario) =
    ("mirror_of_one_kafka_node_is_promoted", |context| {
        mirroring::promotion(context, V4_4, 1)
    });

/// The scenarios of `cargo xtask rust-client`. They are not among [`ALL_SCENARIOS`], because they start many brokers.
#[rustfmt::skip]
pub(crate) const RUST_CLIENT_SCENARIOS: &[(&str, Scenario)] = &[
    ("table_passes_on_kafka_3_9", |context| rust_client::table_passes(context, V3_9)),
    ("table_passes_on_kafka_4_4", |context| rust_client::table_passes(context, V4_4)),
    ("groups_are_shared_on_kafka_3_9", |context| rust_client::groups_are_shared(context, Some(V3_9))),
    ("groups_are_shared_on_kafka_4_4", |context| rust_client::groups_are_shared(context, Some(V4_4))),
    ("groups_are_shared_on_thalweg", |context| rust_client::groups_are_shared(context, None)),
    ("survives_recreated_topic_on_kafka_3_9", |context| log_changes::recreated_topic(context, Some(V3_9))),
    ("survives_recreated_topic_on_kafka_4_4", |context| log_changes::recreated_topic(context, Some(V4_4))),
    ("survives_recreated_topic_on_thalweg", |context| log_changes::recreated_topic(context, None)),
    ("survives_unclean_election_on_kafka_4_4", |context| log_changes::unclean_election(context, Some(V4_4))),
    ("survives_unclean_election_on_thalweg", |context| log_changes::unclean_election(context, None)),
    ("survives_unrelated_kafka_cluster", |context| log_changes::unrelated_cluster(context, None, Some(V4_4))),
    ("survives_unrelated_thalweg_cluster", |context| log_changes::unrelated_cluster(context, Some(V4_4), None)),
    ("survives_mirror_promotion", log_changes::mirror_promotion),
    ("survives_mirror_failover", log_changes::mirror_failover),
    ("survives_cluster_restore", log_changes::cluster_restore),
];

/// All scenarios by name, in execution order.
#[rustfmt::skip]
pub(crate) const ALL_SCENARIOS: &[(&str, Scenario)] = &[
    ("rig_responses_exclude_client_logs", harness_self_tests::responses_exclude_client_logs),
    ("rig_detects_and_stops_leaks", harness_self_tests::leaks_are_detected),
    ("rig_times_out_a_hung_scenario", harness_self_tests::hung_scenario_times_out),
    ("every_api_and_version_responds_as_kafka_does", differential::all_apis_match_transcript),
    ("codec_none_every_client_reads_every_client", codecs::uncompressed_round_trip),
    ("codec_gzip_every_client_reads_every_client", codecs::gzip_round_trip),
    ("codec_snappy_every_client_reads_every_client", codecs::snappy_round_trip),
    ("codec_lz4_every_client_reads_every_client", codecs::lz4_round_trip),
    ("codec_zstd_every_client_reads_every_client", codecs::zstd_round_trip),
    ("table_of_test_cases_passes_with_every_client", table::run_scenario_table),
    ("mutant_control_fault_free_proxy_passes", injected_broker_faults::passes_without_fault),
    ("mutant_wrong_crc_is_caught", injected_broker_faults::detects_wrong_crc),
    ("mutant_lost_batch_is_caught", injected_broker_faults::detects_lost_batch),
    ("mutant_duplicated_batch_is_caught", injected_broker_faults::detects_duplicated_batch),
    ("mutant_offset_off_by_one_is_caught", injected_broker_faults::detects_offsets_off_by_one),
    ("mutant_wrong_partitioner_hash_is_caught", injected_broker_faults::detects_wrong_partitioner_hash),
    ("mutant_stale_generation_is_caught", injected_broker_faults::detects_stale_generation),
    ("mutant_changed_timestamps_are_caught", injected_broker_faults::detects_shifted_timestamps),
    ("mutant_dropped_headers_are_caught", injected_broker_faults::detects_dropped_headers),
    ("mutant_records_of_another_partition_are_caught", injected_broker_faults::detects_replayed_records),
    ("mutant_lost_commit_is_caught", injected_broker_faults::detects_lost_commit),
    ("mutant_control_idempotent_producers_survive_lost_responses", injected_broker_faults::tolerates_lost_responses),
    ("mutant_stripped_producer_ids_are_caught", injected_broker_faults::detects_stripped_producer_ids),
    ("records_keep_keys_headers_nulls_and_timestamps", codecs::keys_headers_and_timestamps),
    ("text_round_trips_through_kcat_unchanged", large_text::kcat_round_trips_large_text),
    ("container_variables_configure_and_format_a_node", container_startup::variables_configure_and_format),
    ("container_open_listener_needs_opt_in_or_a_loopback_only_machine", container_startup::open_listener_needs_opt_in),
    ("container_open_sql_port_needs_opt_in", container_startup::open_postgres_port_needs_opt_in),
    ("container_sql_port_needs_a_password_beside_sasl", container_startup::postgres_port_needs_password_beside_sasl),
    ("container_scripts_use_bitnamis_volume", container_startup::image_scripts_use_bitnamis_volume),
    ("container_voter_with_an_empty_disk_rejoins", container_startup::emptied_voter_rejoins),
    ("container_scripts_run_kafka_tools", container_startup::image_scripts_run_kafka_tools),
    ("container_scripts_read_mounted_files", container_startup::image_scripts_read_mounted_files),
    ("kill_9_under_load_loses_nothing_acked", crash::kill_9_under_load),
    ("sigterm_under_load_is_a_clean_shutdown", crash::sigterm_under_load),
    ("acked_topics_survive_kill_9", crash::topic_changes_survive_crash),
    ("dump_log_segments_reads_segments_and_indexes", disk::kafka_dump_tool_reads_logs),
    ("dump_log_segments_reads_the_metadata_log", disk::dump_metadata_log),
    ("storage_dump_reads_kafkas_files", disk::storage_dump_matches_kafka),
    ("storage_dump_prints_records_and_commits_as_json", dump_commands::dump_outputs_json),
    ("salvaged_log_serves_its_intact_records_on_both_brokers", salvage::salvaged_log_is_served),
    ("files_of_the_same_workload_match_kafka", files::same_workload_writes_same_files),
    (
        "kafka_takes_over_a_data_dir_that_thalweg_formatted_automatically",
        log_dir_compat::kafka_starts_on_auto_formatted_dir,
    ),
    ("a_data_dir_that_kafka_formatted_is_taken_over", log_dir_compat::starts_on_kafka_formatted_dir),
    ("a_data_dir_created_by_storage_format_is_shared_by_kafka_and_thalweg", log_dir_compat::storage_format),
    ("kafka_starts_on_a_dir_created_by_storage_format", log_dir_compat::kafka_starts_on_thalweg_formatted_dir),
    ("kafka_takes_over_two_log_dirs_after_kill_9_and_gives_them_back", crash_migration::migrates_after_kill_under_load),
    ("group_members_join_leave_and_die_under_load", groups::members_join_and_leave),
    ("groups_survive_kill_9_of_the_node", groups::groups_survive_broker_crash),
    ("group_members_of_both_protocols_share_one_group", groups::clients_share),
    ("group_members_keep_consuming_when_kafka_takes_over_and_after_rollback", groups::brokers_change),
    ("groups_of_500_members_rebalance_and_heartbeat", group_benchmarks::benchmark_large_group),
    ("groups_of_500_members_rebalance_with_kip_848", group_benchmarks::benchmark_large_kip848_group),
    ("heartbeats_stay_cheap_with_1000_groups_per_protocol", group_benchmarks::benchmark_many_groups),
    ("group_members_rejoin_and_seek_to_timestamps", groups::members_rejoin),
    ("consumer_offsets_records_match_kafka", group_tools::offsets_records_match_kafka),
    ("kafka_consumer_groups_tool", group_tools::consumer_groups_tool),
    ("kafka_share_groups_tool_and_console_share_consumer", share_tools::share_group_tools_work),
    ("kafka_topics_tool", admin::topics_tool),
    ("kafka_configs_tool", admin::configs_tool),
    ("durability_config_is_described_altered_and_enforced", durability::durability_config_is_enforced),
    ("kafka_get_offsets_and_delete_records_tools", admin::offset_tools),
    ("kafka_cluster_tools", admin::cluster_tools),
    ("unsupported_api_versions_request_gets_a_v0_response", attacks::frames::api_versions_downgrade),
    ("attack_s01_to_s10_malformed_frames_close_only_their_connection", attacks::frames::malformed_frames),
    ("attack_s03_slow_and_half_open_clients_are_closed", attacks::connections::slow_clients),
    ("attack_s03_partial_large_frames_use_bounded_memory", attacks::connections::partial_large_frames),
    ("attack_s08_requests_with_a_million_entries", attacks::floods::huge_requests),
    ("attack_s12_floods_without_reading_are_backpressured", attacks::floods::floods_without_reading),
    (
        "attack_s12_responses_queued_behind_a_delayed_response_use_bounded_memory",
        attacks::floods::responses_queued_behind_delayed_one,
    ),
    ("attack_s12_unread_responses_are_bounded", attacks::floods::unread_responses_on_many_connections),
    ("attack_s13_ten_thousand_connections", attacks::connections::ten_thousand_connections),
    ("attack_s14_non_kafka_traffic_does_not_flood_the_log", attacks::floods::non_kafka_traffic),
    ("attack_s15_names_are_harmless_in_logs", attacks::names::control_characters_in_names),
    ("attack_s16_compression_bombs", attacks::decompression_bombs::decompression_bombs),
    ("attack_s16_large_zstd_windows_use_bounded_memory", attacks::decompression_bombs::zstd_windows),
    (
        "attack_s16_decompression_limit_applies_to_the_whole_request",
        attacks::decompression_bombs::many_bombs_in_one_request,
    ),
    (
        "attack_s16_timestamp_lookups_in_compression_bombs_do_not_block_clients",
        attacks::decompression_bombs::timestamp_lookups_on_bomb,
    ),
    ("attack_s17_to_s23_invalid_batches_are_rejected", attacks::invalid_batches::invalid_batches),
    ("attack_s24_fetch_with_fake_replica_id_returns_no_records", attacks::fake_clients::fake_replicas),
    ("attack_s46_names_cannot_traverse_paths", attacks::names::path_traversal_in_topic_names),
    ("attack_s47_many_producers_and_groups_use_bounded_memory", attacks::fake_clients::many_producers_and_groups),
    ("attack_s48_abandoned_fetch_sessions_use_bounded_memory", attacks::floods::fetch_sessions),
    ("attack_s49_malicious_metrics_requests_have_no_side_effects", metrics::hostile_scrapers),
    ("clients_log_in_by_certificate_password_and_token", authentication::clients_authenticate),
    ("clients_and_nodes_log_in_with_kerberos", kerberos::clients_and_nodes_authenticate),
    ("fetches_smaller_than_a_batch_make_progress", limits::batch_larger_than_fetch_limit),
    ("a_long_poll_fetch_returns_on_append", limits::long_poll_fetch),
    ("a_batch_over_max_message_bytes_is_rejected", limits::oversized_batch),
    ("a_flush_of_many_partitions_needs_few_descriptors", limits::shutdown_with_low_fd_limit),
    ("idle_connections_are_closed", limits::idle_connections),
    ("connections_over_max_connections_per_ip_are_refused", limits::connections_per_ip),
    ("our_cli_works_against_kafka", cli_commands::cli_against_kafka),
    ("our_cli_works_against_the_node", cli_commands::cli_against_broker_under_test),
    ("our_cli_describes_what_a_user_may_see", cli_usability::describe_with_few_permissions),
    ("our_cli_has_colors_confirmations_profiles_and_a_debug_bundle", cli_usability::terminal_profiles_and_bundle),
    ("help_examples_print_json", help_examples::help_examples_print_json),
    ("every_help_example_works", help_examples::help_examples_run),
    ("demo_once_verifies_every_record_and_exits", cli_commands::demo_once_verifies_records),
    ("a_demo_loses_nothing_when_a_node_is_killed", cli_commands::multi_node_demo),
    ("our_cli_moves_replicas_and_reports_an_offline_node", cluster_commands::commands_manage_cluster),
    ("kafkas_tools_manage_a_cluster", cluster_tools::kafka_tools_manage_cluster),
    ("mistake_a_broker_with_a_duplicate_id_exits", misconfiguration::duplicate_broker_id),
    ("mistake_a_node_of_another_cluster_exits", misconfiguration::wrong_cluster_id),
    ("mistake_r14_a_broker_exits_when_the_controller_has_lost_the_metadata", misconfiguration::controller_reformatted),
    (
        "mistake_growing_from_one_voter_to_three_by_config_is_rejected",
        misconfiguration::three_voters_added_concurrently,
    ),
    ("mistake_a_duplicate_controller_id_is_reported", misconfiguration::duplicate_controller_id),
    ("mistake_a_voter_does_not_start_without_the_controller_role", misconfiguration::voter_without_controller_role),
    ("mistake_cluster_commands_reject_invalid_target_nodes", misconfiguration::commands_reject_wrong_nodes),
    ("mistake_offline_nodes_are_reported", misconfiguration::commands_report_offline_nodes),
    ("a_kafka_cluster_is_taken_over_and_given_back_under_load", rolling_migration::migrate_and_roll_back_under_load),
    SINGLE_NODE_MIRROR_SCENARIO,
    ("consumers_read_from_the_replica_in_their_rack", cluster::fetches_from_same_rack_replica),
    ("a_signal_stops_the_demo_and_removes_its_directory", cli_commands::demo_exits_on_ctrl_c),
    ("the_surge_pricing_demo_counts_each_ride_once", cli_commands::surge_pricing_demo),
    ("each_termination_signal_causes_a_clean_shutdown", cli_commands::signals_cause_clean_shutdown),
    ("a_consume_follow_exits_on_a_closed_pipe", cli_commands::consume_follow_exits_on_closed_pipe),
    ("a_consume_follow_exits_on_timeout", operator_tasks::consume_follow_times_out),
    ("what_the_demo_prints_as_example_commands_runs_verbatim", operator_tasks::demo_hints_are_runnable),
    ("dev_cluster_serves_sql_and_sample_data_and_restarts", dev_command::cluster_serves_and_restarts),
    ("dev_node_runs_alone_and_removes_its_data", dev_command::temporary_node_runs_alone),
    ("test_broker_packages_work_as_the_guide_shows", test_broker::packages_work_as_the_guide_shows),
    ("the_helm_chart_renders_configs_that_a_node_accepts", helm_chart::renders_valid_configs),
    ("the_guide_works_when_copied", guide::examples_run_verbatim),
    ("the_guide_works_with_mirrors", guide::mirroring::commands_work),
    CONNECT_FILE_SCENARIO,
    ("produce_and_consume_handle_keys_json_schemas_and_ranges", record_formats::produce_and_consume),
    ("http_rest_proxy_reads_by_offset", record_formats::rest_proxy_reads_by_offset),
    ("records_with_schemas_round_trip_with_python", schemas::python_and_cli_interoperate),
    ("records_with_schemas_go_between_all_clients", schemas::all_clients_interoperate),
    ("topics_reject_records_without_their_schemas", schemas::topic_schema_validation),
    ("registrations_get_unique_schema_ids_when_a_node_is_killed", schema_races::concurrent_registrations),
    ("console_schemas_and_records", console::schemas::schemas_and_records_work),
    ("console_security_and_transactions", console::security::security_pages_work),
    ("console_sql_page_works", console::sql::sql_page_works),
    ("console_sql_page_applies_acls", console::sql::sql_page_applies_acls),
    ("console_lists_and_lineage", console::lists::lists_and_lineage_work),
    ("console_lineage_shows_sql_queries", console::lists::lineage_shows_sql_queries),
    ("console_overview_and_group_page", console::overview::overview_and_group_page_work),
    ("console_shows_mirrors", console::mirrors::mirror_pages_work),
    ("console_manages_kafka_connect", console::connect::manages_connectors),
    ("console_serves_several_clusters", console::clusters::serves_several_clusters),
    ("console_administers_topics_and_the_cluster", console::administration::topic_and_cluster_pages_work),
    ("console_pages_work_in_a_browser", console::pages_work_in_browser),
    ("a_consumer_groups_lag_excludes_unreadable_records", consumer_lag::all_tools_report_correct_lag),
    ("sql_results_equal_those_of_postgres", postgres_comparison::sample_matches),
    ("sql_views_equal_the_results_of_postgres", postgres_comparison::sample_of_views_matches),
    ("http_services_authenticate_the_clusters_users", http::services_use_cluster_auth),
    (
        "services_restart_after_kill_9_and_exit_with_their_node",
        service_supervision::services_restart_and_exit_with_node,
    ),
    ("services_over_their_memory_limit_are_restarted", service_supervision::memory_limit),
    ("sql_statements_over_their_memory_limit_fail_without_a_restart", service_supervision::statement_memory_limit),
    ("sql_postgres_port_runs_every_kind_of_statement", sql_service::postgres_port_runs_statements),
    ("sql_scans_read_only_committed_and_retained_records", sql_scans::bounded_queries_read_committed_records),
    ("sql_over_http_applies_settings_and_exports", sql_service::http_applies_settings_and_exports),
    ("sql_queries_stop_when_canceled_or_abandoned", sql_service::queries_stop_when_canceled_or_abandoned),
    ("sql_queries_report_skipped_records_and_dead_letters", sql_service::skipped_records_are_reported),
    ("sql_queries_continue_after_a_cutover_and_a_failback", sql_cutover::queries_continue),
    ("sql_postgres_port_enforces_acls", permissions::postgres_acls_apply),
    ("services_free_the_postgres_sessions_of_dead_clients", service_supervision::postgres_sessions),
    ("services_with_an_invalid_config_fail_startup", service_supervision::invalid_service_configs),
    ("security_rules_apply_at_every_port", port_security::rules_apply_at_every_port),
    ("services_enforce_acls_on_schema_aliases_and_references", permissions::schema_acls_apply),
    ("services_authorize_queries_as_their_author", permissions::query_acls_apply),
    ("services_apply_or_reject_topic_options_in_sql_statements", permissions::sql_topic_options_apply),
    ("sql_front_ends_return_the_same_rows", sql_front_ends::return_the_same_rows),
    ("sql_servers_of_a_cluster_agree_and_replace_each_other", sql_front_ends::cluster_has_one_catalog),
    ("sql_outside_a_node_protects_its_users_records", sql_standalone::protects_records),
    ("sql_shell_and_console_act_as_their_user", permissions::sql_shell_and_console_act_as_user),
    ("http_services_serve_openapi_and_server_sent_events", http::sse_and_openapi),
    ("tiered_records_survive_a_failing_s3_and_their_topics_deletion", tiered_storage::works_with_flaky_s3),
    ("cluster_is_restored_from_s3_after_losing_every_disk", cluster_restore::survives_loss_of_all_disks),
    ("data_of_every_release_still_opens", released_data::still_opens),
    ("tiered_records_are_read_from_azure", tiered_storage::works_with_azure),
    ("http_rest_proxy_survives_request_timeouts_and_topic_recreation", http::rest_state_outlives_requests),
    (
        "the_security_guide_sets_up_a_cluster_with_sql_and_all_services",
        guide::security::secure_cluster_starts_without_warnings,
    ),
    ("the_demos_records_survive_the_next_retention_check", operator_tasks::demo_records_survive_retention),
    ("configs_without_effect_cause_a_warning_when_set", operator_tasks::warns_about_no_op_configs),
    ("a_single_node_opens_one_port", operator_tasks::single_node_opens_one_port),
    ("a_wrong_advertised_address_is_reported", operator_tasks::wrong_advertised_address),
    ("log_levels_can_be_set_at_startup_and_at_runtime", operator_tasks::dynamic_log_levels),
    ("sigquit_logs_the_state_without_stopping_the_node", operator_tasks::sigquit_does_not_terminate),
    ("the_log_records_who_changed_what", operator_tasks::topic_changes_are_logged),
    ("pipelined_requests_are_answered_in_order", attacks::frames::pipelined_requests),
    ("metrics_and_health_over_http", metrics::metrics_and_health),
    ("board_queries_and_alerts_have_data", monitoring::dashboard_and_alerts),
    ("metrics_track_consumer_group_state", metrics::group_metrics),
    ("metrics_pushed_by_clients_are_exposed", metrics::client_pushed_metrics),
    ("metrics_report_a_nearly_full_disk", metrics::full_log_dirs),
];
