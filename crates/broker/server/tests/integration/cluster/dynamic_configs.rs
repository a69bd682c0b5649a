//! Checks that every dynamic broker config (KIP-226) takes effect on a running node.
//!
//! The checks inspect the component that uses a config, not DescribeConfigs. A config that is dynamic and implemented
//! but has no entry in [`config_changes`] fails the test.

use super::authentication::{PLAIN_JAAS_CONFIG, TRUSTSTORE_PATH};
use super::nodes::{Cluster, SINGLE_NODE_CONFIGS, wait_until};
use super::tiered_storage::tiered_storage_configs;
use client::{Admin, ConfigResource, Producer, ProducerOptions};
use config::{ConfigDef, ConfigSupport, DynamicUpdateMode};
use node_context::{BROKER_CONFIGS, DynamicConfig};
use replica_fetcher::ReplicationRole;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use test_util::TempDir;
use thalweg_server::Node;
use types::Timestamp;

macro_rules! store_path {
    ($name:literal) => {
        concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../security/auth/testdata/stores/",
            $name
        )
    };
}

const KERBEROS_JAAS_CONFIG: &str = concat!(
    "Krb5LoginModule required useKeyTab=true principal=\"kafka/localhost@EXAMPLE.COM\" keyTab=\"",
    env!("CARGO_MANIFEST_DIR"),
    "/../../security/kerberos/testdata/kafka.keytab\";"
);

/// The static configs of the listener `SECURE`, which brokers also use to reach each other.
const STATIC_CONFIGS: &[(&str, &str)] = &[
    ("log.durability", "pagecache"),
    ("inter.broker.listener.name", "SECURE"),
    (
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT,SECURE:SASL_SSL,CONTROLLER:PLAINTEXT",
    ),
    ("sasl.enabled.mechanisms", "PLAIN"),
    ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
    ("sasl.jaas.config", PLAIN_JAAS_CONFIG),
    ("ssl.keystore.type", "PEM"),
    ("ssl.keystore.location", store_path!("node.pem")),
    ("ssl.key.password", "secret"),
    ("ssl.truststore.type", "PEM"),
    ("ssl.truststore.location", store_path!("ca.pem")),
];

/// Returns the state of one component as text.
type Observer = fn(&Node) -> String;

/// A config's name, its new value, and text that the component's state contains only while that value is in effect.
type Entry = (&'static str, &'static str, &'static str);

/// Returns the changes to test. The configs of one change are set together.
#[rustfmt::skip] // one config per line
fn config_changes() -> Vec<(Observer, Vec<Entry>)> {
    let mut changes: Vec<(Observer, Vec<Entry>)> = vec![
        (plain_partition, vec![
            ("compression.gzip.level", "4", "level: Some(4)"),
            ("compression.type", "gzip", "codec: Gzip"),
            ("log.cleaner.delete.retention.ms", "1001", "delete_retention_ms: 1001,"),
            ("log.cleaner.max.compaction.lag.ms", "1003", "max_compaction_lag_ms: 1003,"),
            ("log.cleaner.min.cleanable.ratio", "0.25", "min_cleanable_ratio_ppm: 250000,"),
            ("log.cleaner.min.compaction.lag.ms", "1002", "min_compaction_lag_ms: 1002,"),
            ("log.flush.interval.messages", "1004", "messages: 1004,"),
            ("log.flush.interval.ms", "1005", "interval_ms: 1005 "),
            ("log.index.interval.bytes", "1006", "index_interval_bytes: 1006,"),
            ("log.index.size.max.bytes", "1007", "segment_index_bytes: 1007,"),
            ("log.message.timestamp.after.max.ms", "1008", "timestamp_after_max_ms: 1008,"),
            ("log.message.timestamp.before.max.ms", "1009", "timestamp_before_max_ms: 1009,"),
            ("log.message.timestamp.type", "LogAppendTime", "timestamp_type: LogAppendTime"),
            ("log.retention.bytes", "1000010", "retention_bytes: 1000010,"),
            ("log.retention.ms", "1000011", "retention_ms: 1000011,"),
            ("log.roll.jitter.ms", "1012", "segment_jitter_ms: 1012,"),
            ("log.roll.ms", "1000013", "segment_ms: 1000013,"),
            ("log.segment.bytes", "2000014", "segment_bytes: 2000014,"),
            ("log.segment.delete.delay.ms", "1015", "file_delete_delay_ms: 1015,"),
            ("max.decompressed.message.bytes", "2000016", "max_decompressed_record_bytes: 2000016,"),
            ("message.max.bytes", "1000017", "batch_bytes_max: 1000017,"),
            ("min.insync.replicas", "2", "min_isr: 2,"),
            ("producer.id.expiration.ms", "1000018", "producer_id_expiration_ms: 1000018,"),
        ]),
        (plain_partition, vec![("compression.lz4.level", "5", "level: Some(5)"), ("compression.type", "lz4", "codec: Lz4")]),
        (plain_partition, vec![("compression.zstd.level", "6", "level: Some(6)"), ("compression.type", "zstd", "codec: Zstd")]),
        (plain_partition, vec![("log.cleanup.policy", "compact", "delete: false, is_compacted: true")]),
        (tiered_partition, vec![
            ("log.local.retention.bytes", "1000001", " retention_bytes: 1000001,"),
            ("log.local.retention.ms", "1000002", " retention_ms: 1000002,"),
            ("log.remote.copy.lag.bytes", "1003", "copy_lag_bytes: 1003,"),
            ("log.remote.copy.lag.ms", "1004", "copy_lag_ms: 1004,"),
        ]),
        (group_coordinator, vec![
            ("group.consumer.assignment.interval.ms", "1001", "[1001,"),
            ("group.share.assignment.interval.ms", "1002", " 1002,"),
            ("group.streams.assignment.interval.ms", "1003", " 1003]"),
        ]),
        (|node| format!("{:?}", node.connection_quotas()), vec![
            ("max.connection.creation.rate", "1001", "creation_rate_max: 1001.0,"),
            ("max.connections", "1002", "connections_max: 1002,"),
            ("max.connections.per.ip", "1003", "max_connections_per_ip: 1003,"),
            ("max.connections.per.ip.overrides", "localhost:1005,127.0.0.9:1004", "127.0.0.9: 1004"),
        ]),
        (replication_throttle, vec![
            ("follower.replication.throttled.rate", "1001", "Follower: Some(1001.0)"),
            ("leader.replication.throttled.rate", "1002", "Leader: Some(1002.0)"),
        ]),
        (|node| format!("fetchers: {}", node.broker().replicas.fetchers_per_leader()), vec![("num.replica.fetchers", "2", "fetchers: 2")]),
        (controller, vec![("unclean.leader.election.enable", "true", "unclean: true")]),
        (|node| format!("{:?}", node.broker().context.metrics.requests.slow_threshold()), vec![("thalweg.slow.request.threshold.ms", "900", "Some(900ms)")]),
        (heartbeat, vec![("cordoned.log.dirs", "*", "cordoned: 1")]),
    ];
    changes.push((values_read_on_use, changes_read_on_use()));
    changes.push((controller, topic_policy_changes()));
    changes.extend(security_changes());
    changes
}

#[rustfmt::skip] // one config per line
fn changes_read_on_use() -> Vec<Entry> {
    vec![
        ("errors.deadletterqueue.topic.name.prefix", "dead.", "dead_letter_topic_prefix: \"dead.\""),
        ("follower.fetch.last.tiered.offset.enable", "TRUE", "follower_starts_at_last_tiered_offset: true"),
        ("log.cleaner.backoff.ms", "101", "cleaner_backoff: 101ms"),
        ("log.cleaner.dedupe.buffer.size", "2000002", "cleaner_buffer_bytes: 2000002,"),
        ("log.cleaner.io.max.bytes.per.second", "1003", "cleaner_bytes_per_second: 1003.0,"),
        ("log.cleaner.threads", "2", "cleaner_threads: 2,"),
        ("num.io.threads", "9", "cold_read_threads: 9,"),
        ("num.recovery.threads.per.data.dir", "3", "recovery_threads_per_dir: 3,"),
        ("remote.fetch.max.wait.ms", "104", "remote_fetch_max_wait: 104ms"),
        ("remote.list.offsets.request.timeout.ms", "105", "remote_list_offsets_timeout: 105ms"),
        ("remote.log.manager.copier.thread.pool.size", "11", "remote_copier_threads: 11,"),
        ("remote.log.manager.copy.max.bytes.per.second", "1006", "remote_copy_bytes_per_second: 1006,"),
        ("remote.log.manager.fetch.max.bytes.per.second", "1007", "remote_fetch_bytes_per_second: 1007.0,"),
        ("remote.log.reader.threads", "12", "remote_reader_threads: 12,"),
        ("replica.alter.log.dirs.io.max.bytes.per.second", "1008", "log_dir_move_bytes_per_second: 1008,"),
        ("thalweg.backup.compacted.max.bytes", "1021", "backup_compacted_max_bytes: 1021,"),
        ("thalweg.backup.interval.ms", "1022", "backup_interval_ms: 1022,"),
        ("thalweg.balancer.dead.broker.timeout.ms", "1010", "balancer_dead_broker_timeout_ms: 1010,"),
        ("thalweg.balancer.enable", "true", "is_balancer_enabled: true"),
        ("thalweg.balancer.interval.ms", "1011", "balancer_interval_ms: 1011,"),
        ("thalweg.balancer.max.concurrent.moves", "12", "balancer_max_concurrent_moves: 12,"),
        ("thalweg.balancer.throttle.bytes.per.second", "1013", "balancer_throttle_bytes_per_second: 1013.0,"),
        ("thalweg.remote.log.deleted.topic.retention.ms", "1009", "deleted_topic_remote_retention_ms: 1009,"),
        ("transaction.partition.verification.enable", "False", "verifies_transaction_partitions: false"),
    ]
}

fn topic_policy_changes() -> Vec<Entry> {
    vec![
        (
            "thalweg.topic.policy.exempt.pattern",
            "exempt",
            "text: \"exempt\"",
        ),
        (
            "thalweg.topic.policy.max.partitions",
            "101",
            "max: Some(101)",
        ),
        (
            "thalweg.topic.policy.max.replication.factor",
            "102",
            "max: Some(102)",
        ),
        (
            "thalweg.topic.policy.max.retention.bytes",
            "103",
            "max: Some(103)",
        ),
        (
            "thalweg.topic.policy.max.retention.ms",
            "104",
            "max: Some(104)",
        ),
        (
            "thalweg.topic.policy.min.insync.replicas",
            "5",
            "min: Some(5)",
        ),
        (
            "thalweg.topic.policy.min.replication.factor",
            "6",
            "min: Some(6)",
        ),
        ("thalweg.topic.policy.min.retention.ms", "7", "min: Some(7)"),
        (
            "thalweg.topic.policy.name.pattern",
            "allowed",
            "text: \"allowed\"",
        ),
    ]
}

/// Returns the changes to TLS and SASL. Secrets cannot be observed, but a store with a wrong password is not loaded.
#[rustfmt::skip] // one config per line
fn security_changes() -> Vec<(Observer, Vec<Entry>)> {
    let pem = include_str!(store_path!("node.pem"));
    let (key, chain) = pem.split_at(pem.find("-----BEGIN CERTIFICATE").expect("the file should have a certificate"));
    let users = "PlainLoginModule required username=\"node\" password=\"node-secret\" user_node=\"node-secret\" user_carol=\"c\";";
    vec![
        (tls_listener, vec![
            ("listener.name.secure.ssl.key.password", "other", "node-two-passwords.p12"),
            ("listener.name.secure.ssl.keystore.location", store_path!("node-two-passwords.p12"), "node-two-passwords.p12"),
            ("listener.name.secure.ssl.keystore.password", "secret", " password: Some"),
            ("listener.name.secure.ssl.keystore.type", "PKCS12", "kind: Java"),
        ]),
        (tls_listener, vec![
            ("listener.name.secure.ssl.truststore.location", TRUSTSTORE_PATH, "trust.jks"),
            ("listener.name.secure.ssl.truststore.password", "secret", " password: Some"),
            ("listener.name.secure.ssl.truststore.type", "JKS", "kind: Java"),
        ]),
        (tls_listener, vec![
            ("listener.name.secure.ssl.keystore.certificate.chain", chain, "config: \"ssl.keystore.key\""),
            ("listener.name.secure.ssl.keystore.key", key, "config: \"ssl.keystore.key\""),
            ("listener.name.secure.ssl.truststore.certificates", chain, "config: \"ssl.truststore.certificates\""),
            ("ssl.cipher.suites", "TLS_AES_256_GCM_SHA384", "cipher_suites: [\"TLS_AES_256_GCM_SHA384\"]"),
            ("ssl.client.auth", "requested", "client_auth: Requested"),
            ("ssl.enabled.protocols", "TLSv1.3", "versions: [TLSv1_3]"),
        ]),
        (|node| format!("{:?}", node.broker().authentication), vec![
            ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512", "Scram(Sha512): SaslMechanismConfig"),
            ("sasl.jaas.config", users, "\"carol\": [hidden]"),
        ]),
        (|node| format!("{:?}", node.broker().authentication.inter_broker_security), vec![
            ("sasl.mechanism.inter.broker.protocol", "SCRAM-SHA-256", "mechanism: Scram(Sha256)"),
            ("ssl.endpoint.identification.algorithm", "", "verify_hostname: false"),
        ]),
        (|node| format!("{:?}", node.broker().authentication), vec![
            ("listener.name.secure.gssapi.sasl.jaas.config", KERBEROS_JAAS_CONFIG, "Acceptor {"),
            ("sasl.enabled.mechanisms", "PLAIN,GSSAPI", "Gssapi: SaslMechanismConfig"),
            ("sasl.kerberos.min.time.before.relogin", "7000", "min_interval: 7s"),
            ("sasl.kerberos.principal.to.local.rules", "RULE:[1:$1]/U", "case: Upper"),
            ("sasl.kerberos.service.name", "kafka", "service_name: Some(\"kafka\")"),
            ("sasl.kerberos.ticket.renew.jitter", "0.25", "jitter: 0.25"),
            ("sasl.kerberos.ticket.renew.window.factor", "0.5", "window_factor: 0.5"),
            ("sasl.mechanism.inter.broker.protocol", "GSSAPI", "mechanism: Gssapi"),
        ]),
    ]
}

fn plain_partition(node: &Node) -> String {
    let partition = node
        .broker()
        .replica_manager
        .partition_by_name("plain", 0)
        .expect("the partition should exist");
    let ((topic, log), policy) = (partition.configs(), partition.produce_policy(Timestamp(0)));
    format!(
        "min_isr: {}, {:?}, {log:?}, {policy:?}",
        partition.effective_min_isr(),
        topic.flush
    )
}

fn tiered_partition(node: &Node) -> String {
    let partition = node
        .broker()
        .replica_manager
        .partition_by_name("tiered", 0)
        .expect("the partition should exist");
    let (topic, log) = partition.configs();
    format!("{:?}, {log:?}", topic.remote_log)
}

fn group_coordinator(node: &Node) -> String {
    let mut intervals = None;
    let groups = &node.broker().coordinators.groups;
    groups.run_operation(0, |groups, _, _| {
        intervals = Some(groups.assignment_intervals_ms("g"))
    });
    format!("{intervals:?}")
}

fn replication_throttle(node: &Node) -> String {
    let limit = |role| {
        format!(
            "{role:?}: {:?}",
            node.broker().replicas.throttle.bytes_per_second(role)
        )
    };
    [ReplicationRole::Leader, ReplicationRole::Follower]
        .map(limit)
        .join(", ")
}

fn controller(node: &Node) -> String {
    let mut state = String::new();
    let inspected = node.broker().context.quorum.try_append(|controller| {
        let topic = controller
            .image()
            .topics()
            .by_name("plain")
            .expect("the topic should exist");
        state = format!(
            "unclean: {}, {:?}",
            controller.allows_unclean_election(topic),
            controller.topic_policy()
        );
        Vec::new()
    });
    inspected.expect("the controller should be active");
    state
}

fn heartbeat(node: &Node) -> String {
    let request = node.broker().replica_manager.build_heartbeat_request(&[]);
    format!(
        "cordoned: {}",
        request.cordoned_log_dirs.unwrap_or_default().len()
    )
}

fn tls_listener(node: &Node) -> String {
    format!("{:?}", node.broker().authentication.tls("SECURE"))
}

/// Returns the values that components fetch from [`DynamicConfig`] each time they need them.
fn values_read_on_use(node: &Node) -> String {
    let context = &node.broker().context;
    let image = context.image();
    let config = DynamicConfig::new(&context.config, &image);
    macro_rules! values {
        ($($method:ident)*) => { [$(format!("{}: {:?},", stringify!($method), config.$method())),*].join(" ") };
    }
    values!(
        backup_compacted_max_bytes backup_interval_ms
        balancer_dead_broker_timeout_ms balancer_interval_ms balancer_max_concurrent_moves
        balancer_throttle_bytes_per_second is_balancer_enabled
        cleaner_backoff cleaner_buffer_bytes cleaner_bytes_per_second dead_letter_topic_prefix
        deleted_topic_remote_retention_ms follower_starts_at_last_tiered_offset log_dir_move_bytes_per_second
        recovery_threads_per_dir remote_copy_bytes_per_second remote_fetch_bytes_per_second remote_fetch_max_wait
        remote_list_offsets_timeout verifies_transaction_partitions
        cleaner_threads cold_read_threads remote_copier_threads remote_reader_threads
    )
}

/// Returns the configs that the configuration reference lists as dynamic and supported.
fn dynamic_rows() -> impl Iterator<Item = &'static ConfigDef> {
    let rows = config::node_rows()
        .iter()
        .chain(config::dynamic_only_rows());
    rows.filter(|row| {
        row.supported_update_mode() != DynamicUpdateMode::ReadOnly
            && row.support == ConfigSupport::Implemented
    })
}

fn definition(name: &str) -> &'static ConfigDef {
    config::broker_config_def(name).unwrap_or_else(|| panic!("{name} should be a broker config"))
}

/// Applies a change, waits for its effects, reverts it, and waits until the effects are gone.
async fn check_change(node: &Node, admin: &Admin, observe: Observer, entries: &[Entry]) {
    let broker = (definition(entries[0].0).update == DynamicUpdateMode::PerBroker).then_some(1);
    let (image, resource_name) = (
        node.broker().context.image(),
        broker.map(|id: i32| id.to_string()),
    );
    let before: BTreeMap<_, _> = image
        .configs(BROKER_CONFIGS, resource_name.as_deref().unwrap_or_default())
        .collect();
    for (name, _, effect) in entries {
        assert!(
            !observe(node).contains(effect),
            "`{effect}` should be absent before {name} is set"
        );
    }
    for is_set in [true, false] {
        let values = entries.iter().map(|(name, value, _)| {
            (
                (*name).to_owned(),
                if is_set {
                    Some(*value)
                } else {
                    before.get(name).copied()
                }
                .map(str::to_owned),
            )
        });
        let altered = admin
            .alter_configs(&ConfigResource::Broker(broker), &values.collect())
            .await;
        altered.unwrap_or_else(|error| panic!("failed to alter {entries:?}: {error}"));
        for (name, _, effect) in entries {
            let description = format!(
                "{name} takes effect (set: {is_set}, expected: {effect}): {}",
                observe(node)
            );
            wait_until(&description, async || {
                let state = observe(node);
                !state.is_empty() && state.contains(effect) == is_set
            })
            .await;
        }
    }
}

#[tokio::test]
async fn every_dynamic_broker_config_takes_effect() {
    let changes = config_changes();
    let tested = changes
        .iter()
        .flat_map(|(_, entries)| entries)
        .map(|(name, ..)| definition(name).name);
    let (tested, dynamic): (BTreeSet<_>, BTreeSet<_>) = (
        tested.collect(),
        dynamic_rows().map(|row| row.name).collect(),
    );
    let mismatched: Vec<_> = tested.symmetric_difference(&dynamic).collect();
    assert!(
        mismatched.is_empty(),
        "the table should list exactly the dynamic configs, but differs in {mismatched:?}"
    );

    let store = TempDir::new_in(Path::new(env!("CARGO_TARGET_TMPDIR")), "dynamic-store");
    let configs = [
        &tiered_storage_configs(&store)[..],
        &SINGLE_NODE_CONFIGS[..],
        STATIC_CONFIGS,
    ]
    .concat();
    let cluster = Cluster::start_with("dynamic", 1, 1, &configs);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    let tiered = [
        ("remote.storage.enable", "true"),
        ("cleanup.policy", "delete"),
    ];
    for (topic, configs) in [
        ("plain", &[][..]),
        ("tiered", &tiered),
        ("__consumer_offsets", &[]),
    ] {
        crate::cluster::create(&client, topic, configs)
            .await
            .expect("the topic should be created");
    }
    let admin = Admin::new(client);
    for (observe, entries) in &changes {
        check_change(cluster.running_node(1), &admin, *observe, entries).await;
    }
}

/// A component that reads a dynamic config from `NodeConfig` sees only the value in the properties file. The
/// compiler rules that out for typed keys, so this test looks for reads by name.
#[test]
fn no_broker_component_reads_a_dynamic_config_from_the_properties_file() {
    let reads = dynamic_rows().map(|row| format!("config.value(\"{}\")", row.name));
    let reads: Vec<String> = reads.collect();
    let (mut paths, mut file_count) = (vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("..")], 0);
    while let Some(path) = paths.pop() {
        if let Ok(entries) = std::fs::read_dir(&path) {
            paths.extend(
                entries.map(|entry| entry.expect("the directory should be readable").path()),
            );
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = std::fs::read_to_string(&path).expect("the file should be readable");
            let found = reads.iter().find(|read| source.contains(*read));
            assert_eq!(found, None, "{} should use `DynamicConfig`", path.display());
            file_count += 1;
        }
    }
    assert!(
        file_count > 100,
        "the broker's source files should be found"
    );
}

/// Regression test: producer IDs expired only in the retention check, up to ten minutes late.
#[tokio::test]
async fn short_producer_id_expiration_does_not_wait_for_the_retention_check() {
    let cluster = Cluster::start("producer-expiration", 1);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    crate::cluster::create(&client, "t", &[])
        .await
        .expect("the topic should be created");
    let producer = Producer::new(client.clone(), ProducerOptions::default()).await;
    crate::cluster::produce(
        &producer.expect("the producer should be created"),
        "t",
        0..1,
    )
    .await;
    let partition = cluster
        .running_node(1)
        .broker()
        .replica_manager
        .partition_by_name("t", 0);
    let partition = partition.expect("the partition should exist");
    assert_eq!(partition.active_producers().len(), 1);
    let altered = crate::cluster::set_config(
        &client,
        &ConfigResource::Broker(None),
        "producer.id.expiration.ms",
        Some("1"),
    )
    .await;
    altered.expect("the config should be set");
    wait_until("the producer ID expires", async || {
        partition.active_producers().is_empty()
    })
    .await;
}
