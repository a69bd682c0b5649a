//! Tests of consumer group lag. They check that lag is correct in situations where subtracting offsets (as most
//! monitors do) is not enough, and that lag history survives a change of coordinator.

use super::nodes::{Cluster, wait_until};
use crate::cluster::{WAIT_TIMEOUT, connect_client};
use client::{
    AcknowledgeType, Admin, Client, CommittedOffset, ConfigResource, DescribeGroupOptions,
    GroupMetadata, NewTopic, Producer, ProducerOptions, ProducerRecord, ShareConsumer,
    ShareConsumerOptions, TransactionOptions,
};
use network::{Channel, ChannelOptions};
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use protocol::messages::streams_group_heartbeat_request::{
    StreamsGroupHeartbeatRequest, Subtopology, Topology,
};
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

/// Configs for a single node, which holds the only replica of the internal topics.
const SINGLE_NODE_CONFIGS: [(&str, &str); 9] = [
    ("offsets.topic.replication.factor", "1"),
    ("offsets.topic.num.partitions", "2"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
    ("log.cleaner.backoff.ms", "20"),
    ("thalweg.metrics.listen", "127.0.0.1:0"),
    ("thalweg.metrics.series.max", "100000"),
];
/// The timestamp of the records in these tests.
const RECORD_TIMESTAMP_MS: i64 = 1_790_000_000_000;

/// A test cluster with clients connected to it. Each test scenario gives its topic and its group the same name.
struct LagFixture {
    cluster: Cluster,
    client: Client,
    admin: Admin,
    producer: Producer,
}

impl LagFixture {
    async fn start(name: &str, nodes: i32, configs: &[(&'static str, &'static str)]) -> LagFixture {
        let cluster = Cluster::start_with(name, nodes, nodes, configs);
        cluster.wait_ready().await;
        let client = connect_client(&cluster).await;
        let producer = Producer::new(client.clone(), ProducerOptions::default())
            .await
            .expect("the producer should be created");
        LagFixture {
            cluster,
            admin: Admin::new(client.clone()),
            client,
            producer,
        }
    }

    async fn create_topic(&self, topic: &str, partitions: i32, configs: &[(&str, &str)]) {
        let configs = configs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let topic = NewTopic {
            name: topic.to_owned(),
            partitions: Some(partitions),
            configs,
            ..NewTopic::default()
        };
        self.admin
            .create_topic(&topic, false)
            .await
            .expect("the topic should be created");
    }

    /// Creates a single-partition topic with the given number of records.
    async fn create_filled_topic(&self, topic: &str, records: i64) {
        self.create_topic(topic, 1, &[]).await;
        produce_records(&self.producer, topic, 0, records).await;
    }

    /// Commits an offset for an empty group named after the topic.
    async fn commit(&self, topic: &str, offset: i64) {
        self.commit_as(&GroupMetadata::without_members(topic), topic, offset)
            .await;
    }

    async fn commit_as(&self, member: &GroupMetadata, topic: &str, offset: i64) {
        let committed = CommittedOffset {
            offset,
            leader_epoch: -1,
            metadata: String::new(),
        };
        let offsets = BTreeMap::from([((topic.to_owned(), 0), committed)]);
        self.admin
            .commit_member_offsets(member, &offsets)
            .await
            .expect("the offsets should be committed");
    }

    async fn transactional_producer(&self, id: &str) -> Producer {
        let transactional = TransactionOptions {
            id: id.to_owned(),
            timeout: Duration::from_secs(600),
        };
        let options = ProducerOptions {
            transactional: Some(transactional),
            ..ProducerOptions::default()
        };
        let producer = Producer::new(self.client.clone(), options)
            .await
            .expect("the producer should be created");
        producer
            .begin_transaction()
            .expect("no transaction should be open");
        producer
    }

    /// Returns the coordinator's lag report for a group.
    async fn lag_report(&self, group: &str, options: &str) -> Value {
        let extras = DescribeGroupOptions {
            rebalance_history: false,
            lag: Some(options.to_owned()),
        };
        let described = self
            .admin
            .describe_group_with(group, &extras)
            .await
            .expect("the group should exist");
        serde_json::from_str(&described.lag.expect("the description should include lag"))
            .expect("JSON")
    }

    /// Returns a group's lag report from ListGroups, if it has one yet.
    async fn lag_report_from_list_groups(&self, group: &str) -> Option<Value> {
        let all = self
            .admin
            .list_groups_with_lag(&[], &[], true)
            .await
            .expect("ListGroups should succeed");
        let found = all.into_iter().find(|listed| listed.id == group)?;
        serde_json::from_str(&found.lag?).ok()
    }

    /// Waits until the lag history topic has a committed record.
    async fn wait_until_history_is_stored(&self) {
        wait_until("the lag history is stored", async || {
            let partitions = [("__thalweg_group_lag", 0)];
            let latest = -1;
            let ends =
                self.client
                    .list_offsets(&partitions, latest, client::Isolation::ReadUncommitted);
            ends.await
                .is_ok_and(|ends| ends.values().any(|end| *end > 0))
        })
        .await;
    }

    async fn connect_channel(&self) -> Channel {
        Channel::connect(&self.cluster.bootstrap_servers(), ChannelOptions::default())
            .await
            .expect("the connection should open")
    }
}

async fn produce_records(producer: &Producer, topic: &str, partition: i32, records: i64) {
    for _ in 0..records {
        let record = ProducerRecord {
            partition: Some(partition),
            key: Some(b"k"),
            value: Some(b"v"),
            timestamp_ms: Some(RECORD_TIMESTAMP_MS),
            ..ProducerRecord::default()
        };
        producer
            .send(topic, &record)
            .await
            .expect("the record should be buffered");
    }
    producer.flush().await.expect("the flush should succeed");
}

/// Returns three counts from a lag report: unread records, lost records, and records in open transactions.
fn lag_counts(report: &Value) -> [Option<u64>; 3] {
    ["records", "lost", "in_transactions"].map(|name| report[name].as_u64())
}

/// Sets up groups whose lag is easy to get wrong. The same scenarios were used to compare eight lag monitoring tools.
/// For each scenario, returns the group name and the expected numbers of unread records, lost records and records in
/// open transactions.
async fn setup_lag_scenarios(world: &LagFixture) -> Vec<(&'static str, u64, u64, u64)> {
    let mut expected = Vec::new();
    let mut is =
        |group, left, lost, in_transactions| expected.push((group, left, lost, in_transactions));

    world.create_filled_topic("behind", 100).await;
    world.commit("behind", 40).await;
    is("behind", 60, 0, 0);

    world.create_filled_topic("cut", 100).await;
    world.commit("cut", 50).await;
    world
        .admin
        .delete_records("cut", 0, 80)
        .await
        .expect("the records should be deleted");
    is("cut", 20, 30, 0);

    world.create_filled_topic("emptied", 100).await;
    world.commit("emptied", 50).await;
    world
        .admin
        .delete_records("emptied", 0, 100)
        .await
        .expect("the records should be deleted");
    is("emptied", 0, 50, 0);

    world.create_filled_topic("open", 10).await;
    world.commit("open", 10).await;
    // The transaction stays open: the producer is dropped without ending it.
    produce_records(&world.transactional_producer("open").await, "open", 0, 30).await;
    is("open", 0, 0, 30);

    world.create_topic("committed", 1, &[]).await;
    let producer = world.transactional_producer("committed").await;
    produce_records(&producer, "committed", 0, 10).await;
    producer
        .commit()
        .await
        .expect("the offsets should be committed");
    world.commit("committed", 10).await;
    is("committed", 0, 0, 0);

    world.create_filled_topic("aborted", 10).await;
    let producer = world.transactional_producer("aborted").await;
    produce_records(&producer, "aborted", 0, 30).await;
    producer
        .abort()
        .await
        .expect("the transaction should abort");
    world.commit("aborted", 10).await;
    is("aborted", 0, 0, 0);

    world.create_topic("some", 3, &[]).await;
    for partition in 0..3 {
        produce_records(&world.producer, "some", partition, 100).await;
    }
    world.commit("some", 100).await;
    is("some", 200, 0, 0);

    world.create_filled_topic("grown", 100).await;
    world.commit("grown", 100).await;
    world
        .admin
        .create_partitions("grown", 2, false)
        .await
        .expect("the partition should be added");
    produce_records(&world.producer, "grown", 1, 50).await;
    is("grown", 50, 0, 0);

    world.create_filled_topic("ahead", 10).await;
    world.commit("ahead", 100).await;
    is("ahead", 0, 0, 0);

    world.create_filled_topic("reset", 102).await;
    world.commit("reset", -2).await;
    is("reset", 102, 0, 0);
    expected
}

/// Sets up a consumer protocol group, two streams groups (one running and one stopped) and a share group. Returns each
/// group's name and expected lag counts.
async fn setup_member_groups(world: &LagFixture) -> Vec<(&'static str, u64, u64, u64)> {
    let channel = world.connect_channel().await;
    world.create_filled_topic("live", 100).await;
    let heartbeat = ConsumerGroupHeartbeatRequest {
        group_id: "live".into(),
        member_id: "reader".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["live".into()]),
        topic_partitions: Some(Vec::new()),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    let frame = channel
        .send(&heartbeat, 1)
        .await
        .expect("the request should get a response");
    let joined = frame.decode().expect("the response should decode");
    assert_eq!((joined.error_code, joined.error_message), (0, None));
    world
        .commit_as(&member_metadata("live", joined.member_epoch), "live", 40)
        .await;

    setup_streams_groups(world, &channel).await;
    setup_share_group(world).await;
    ["live", "streams", "streams-stopped", "share"]
        .map(|group| (group, 60, 0, 0))
        .into()
}

fn member_metadata(group: &str, generation: i32) -> GroupMetadata {
    GroupMetadata {
        group: group.to_owned(),
        member: "reader".to_owned(),
        generation,
        instance: None,
    }
}

/// Sets up one running streams application and one that has stopped.
async fn setup_streams_groups(world: &LagFixture, channel: &Channel) {
    for (group, stays) in [("streams", true), ("streams-stopped", false)] {
        world.create_filled_topic(group, 100).await;
        let reads = Subtopology {
            subtopology_id: "0".into(),
            source_topics: vec![group.into()],
            ..Subtopology::default()
        };
        let heartbeat = StreamsGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: "reader".into(),
            rebalance_timeout_ms: 60_000,
            endpoint_information_epoch: -1,
            topology: Some(Topology {
                subtopologies: vec![reads],
                ..Topology::default()
            }),
            active_tasks: Some(Vec::new()),
            standby_tasks: Some(Vec::new()),
            warmup_tasks: Some(Vec::new()),
            process_id: Some("process".into()),
            client_tags: Some(Vec::new()),
            ..StreamsGroupHeartbeatRequest::default()
        };
        let frame = channel
            .send(&heartbeat, 0)
            .await
            .expect("the request should get a response");
        let joined = frame.decode().expect("the response should decode");
        assert_eq!((joined.error_code, joined.error_message), (0, None));
        world
            .commit_as(&member_metadata(group, joined.member_epoch), group, 40)
            .await;
        if !stays {
            let leaves = StreamsGroupHeartbeatRequest {
                member_epoch: -1,
                topology: None,
                ..heartbeat
            };
            let frame = channel
                .send(&leaves, 0)
                .await
                .expect("the request should get a response");
            assert_eq!(
                frame
                    .decode()
                    .expect("the response should decode")
                    .error_code,
                0
            );
        }
    }
}

/// Sets up a share group that has accepted 40 records.
async fn setup_share_group(world: &LagFixture) {
    world.create_filled_topic("share", 100).await;
    let changes = BTreeMap::from([(
        "share.auto.offset.reset".to_owned(),
        Some("earliest".to_owned()),
    )]);
    let group = ConfigResource::Group("share".to_owned());
    world
        .admin
        .alter_configs(&group, &changes)
        .await
        .expect("the group config should be set");
    let options = ShareConsumerOptions {
        group: "share".to_owned(),
        topics: vec!["share".to_owned()],
        ..ShareConsumerOptions::default()
    };
    let mut reader = ShareConsumer::new(world.client.clone(), options);
    let mut left = 40;
    while left > 0 {
        reader.set_max_records(left);
        for records in tokio::time::timeout(WAIT_TIMEOUT, reader.poll())
            .await
            .expect("the poll should not time out")
            .expect("the poll should succeed")
        {
            let mut offsets = Vec::new();
            let take = &mut |record: &record::RecordView<'_>, _| {
                offsets.push(record.offset.0);
                ControlFlow::Continue(())
            };
            records.for_each(take).expect("the batches should decode");
            left -= i32::try_from(offsets.len()).expect("the count should fit in an i32");
            offsets.into_iter().for_each(|offset| {
                reader.acknowledge_one(&records, offset, AcknowledgeType::Accepted)
            });
        }
        reader
            .commit()
            .await
            .expect("the acknowledgements should be committed");
    }
    reader
        .leave()
        .await
        .expect("the member should leave the group");
}

/// Returns the value of the first metric line that contains all `parts`.
fn find_metric_value(text: &str, parts: &[&str]) -> Option<f64> {
    let line = text
        .lines()
        .find(|line| parts.iter().all(|part| line.contains(part)))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[tokio::test]
async fn lag_counts_only_readable_records() {
    let world = LagFixture::start("lag", 1, &SINGLE_NODE_CONFIGS).await;
    // Write records with one key, then one more in a new segment, because the active segment is never compacted.
    let compacts = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "1000"),
        ("min.cleanable.dirty.ratio", "0.01"),
    ];
    world.create_topic("compacted", 1, &compacts).await;
    produce_records(&world.producer, "compacted", 0, 1_001).await;
    let last = ProducerRecord {
        key: Some(b"k"),
        value: Some(b"v"),
        timestamp_ms: Some(RECORD_TIMESTAMP_MS + 60_000),
        ..ProducerRecord::default()
    };
    world
        .producer
        .send("compacted", &last)
        .await
        .expect("the record should be buffered")
        .wait()
        .await
        .expect("the record should be acknowledged");
    world.commit("compacted", 0).await;
    let mut expected = setup_lag_scenarios(&world).await;
    expected.extend(setup_member_groups(&world).await);
    wait_until("the log is compacted", async || {
        lag_counts(&world.lag_report("compacted", "").await)[0] == Some(2)
    })
    .await;
    expected.push(("compacted", 2, 0, 0));

    let text = world.cluster.scrape_all_metrics().await;
    for (group, left, lost, in_transactions) in &expected {
        let report = world.lag_report(group, "").await;
        assert_eq!(
            lag_counts(&report),
            [Some(*left), Some(*lost), Some(*in_transactions)],
            "{group}: {report}"
        );
        let seconds = report["seconds"]
            .as_f64()
            .expect("the time lag should be known");
        assert_eq!(seconds > 0.0, *left > 0, "{group}: {report}");
        for (name, label) in [
            ("kafka_consumergroup_lag_sum", "consumergroup"),
            ("kminion_kafka_consumer_group_topic_lag", "group_id"),
            ("thalweg_group_lag_records", "group"),
        ] {
            let reported = find_metric_value(&text, &[&format!("{name}{{{label}=\"{group}\",")]);
            assert_eq!(reported, Some(*left as f64), "{name} of {group}");
        }
        let members = find_metric_value(
            &text,
            &[&format!(
                "kafka_consumergroup_members{{consumergroup=\"{group}\"}}"
            )],
        );
        assert_eq!(
            members,
            Some(if ["live", "streams"].contains(group) {
                1.0
            } else {
                0.0
            }),
            "{group}"
        );
    }
    let state =
        async |group: &str| world.lag_report(group, "").await["partitions"][0]["state"].clone();
    assert_eq!(
        (state("ahead").await, state("reset").await),
        ("past_end".into(), "negative_offset".into())
    );
    assert_eq!(
        world.lag_report("some", "").await["partitions"][2]["state"],
        "nothing_committed"
    );
    // ListGroups reports lag from a sample that is taken once a minute, so wait for the first sample.
    wait_until("all groups are sampled", async || {
        world.lag_report_from_list_groups("share").await.is_some()
            && world.lag_report_from_list_groups("behind").await.is_some()
    })
    .await;
    assert_eq!(
        lag_counts(
            &world
                .lag_report_from_list_groups("behind")
                .await
                .expect("the group should have a lag report")
        )[0],
        Some(60)
    );

    world
        .admin
        .delete_topic("behind")
        .await
        .expect("the topic should be deleted");
    wait_until("the deleted topic's offsets are removed", async || {
        !world
            .cluster
            .scrape_all_metrics()
            .await
            .contains("consumergroup=\"behind\",")
    })
    .await;
}

/// Returns the peak lag in a report's lag history, and the first and last minute that the history covers.
fn history_summary(report: &Value) -> (u64, i64, i64) {
    let series = &report["history"][0];
    let records = series["records"].as_array().cloned().unwrap_or_default();
    let highest = records.iter().filter_map(Value::as_u64).max().unwrap_or(0);
    let first = series["from_ms"].as_i64().unwrap_or(0) / 60_000;
    (
        highest,
        first,
        first + i64::try_from(records.len()).expect("the count should fit in an i32") - 1,
    )
}

#[tokio::test]
async fn lag_history_survives_coordinator_changes() {
    // Use three replicas. With only one, stopping the coordinator could also take the topic offline, so its lag could
    // not be measured and the history would have a gap.
    let configs = [
        ("offsets.topic.num.partitions", "1"),
        ("default.replication.factor", "3"),
    ];
    let mut world = LagFixture::start("lag-history", 3, &configs).await;
    world.create_filled_topic("t", 60).await;
    world.commit("t", 10).await;
    let mut sampled = 0;
    // Advance past a ten-minute boundary, so that the samples are persisted.
    for minutes in [0, 4, 7] {
        world.cluster.advance_minutes(minutes);
        let due = sampled + minutes * 60_000;
        wait_until("the group is sampled", async || {
            sampled = world
                .lag_report_from_list_groups("t")
                .await
                .and_then(|listed| listed["at_ms"].as_i64())
                .unwrap_or(sampled);
            sampled > due
        })
        .await;
    }
    let hour = r#"{"since_ms": 3600000}"#;
    let mut before = history_summary(&world.lag_report("t", hour).await);
    // The history spans 11 minutes, or 12 if the real clock crosses a minute boundary during the test.
    assert!(
        before.0 == 50 && (11..=12).contains(&(before.2 - before.1)),
        "{before:?}"
    );
    world.wait_until_history_is_stored().await;
    world.commit("t", 60).await;
    for clean in [true, false] {
        let coordinator = world
            .admin
            .describe_group("t", false)
            .await
            .expect("the group should exist")
            .coordinator;
        if clean {
            world.cluster.stop(coordinator).await
        } else {
            world.cluster.kill(coordinator).await
        }
        world.cluster.advance_minutes(1);
        let last = sampled;
        wait_until("the new coordinator samples the group", async || {
            sampled = world
                .lag_report_from_list_groups("t")
                .await
                .and_then(|listed| listed["at_ms"].as_i64())
                .unwrap_or(sampled);
            sampled > last
        })
        .await;
        // Wait for the history to grow, because the new coordinator's first sample may have been taken before the clock
        // advanced, or while the topic had no leader.
        let mut after = before;
        wait_until("the lag history continues", async || {
            after = history_summary(&world.lag_report("t", hour).await);
            after.2 > before.2
        })
        .await;
        assert_eq!(
            (after.0, after.1),
            (50, before.1),
            "after a {} shutdown",
            if clean { "clean" } else { "sudden" }
        );
        before = after;
        world.cluster.start_node(coordinator);
        world.cluster.wait_ready().await;
        world.cluster.wait_in_sync("__thalweg_group_lag", 3).await;
        world.cluster.wait_in_sync("__consumer_offsets", 3).await;
    }
}

/// Returns the CPU time used by the thread that samples consumer lag, in milliseconds.
fn sampler_cpu_ms() -> f64 {
    let threads = std::fs::read_dir("/proc/self/task")
        .expect("threads")
        .flatten();
    let is_sampler = |path: &std::path::Path| {
        std::fs::read_to_string(path.join("comm")).is_ok_and(|name| name == "lag\n")
    };
    let threads = threads
        .map(|thread| thread.path())
        .filter(|path| is_sampler(path));
    let spent = threads.filter_map(|path| std::fs::read_to_string(path.join("schedstat")).ok());
    spent
        .filter_map(|spent| spent.split(' ').next()?.parse::<f64>().ok())
        .sum::<f64>()
        / 1e6
}

/// Also serves as a benchmark. `THALWEG_LAG_GROUPS=1000 cargo test --release -p thalweg-server --test integration
/// sampled -- --nocapture` prints the cost of sampling the lag of a thousand groups. Each group consumes 100 partitions
/// across 10 topics, and half of the groups have lag.
#[tokio::test]
async fn every_group_is_sampled_each_minute() {
    let count: usize = std::env::var("THALWEG_LAG_GROUPS").map_or(20, |count| {
        count
            .parse()
            .expect("THALWEG_LAG_GROUPS should be a number")
    });
    let world = LagFixture::start("lag-many", 1, &SINGLE_NODE_CONFIGS).await;
    let mut offsets = BTreeMap::new();
    for topic in 0..10 {
        let topic = format!("t{topic}");
        world.create_topic(&topic, 10, &[]).await;
        for partition in 0..10 {
            produce_records(&world.producer, &topic, partition, 10).await;
            offsets.insert(
                (topic.clone(), partition),
                CommittedOffset {
                    offset: 10,
                    leader_epoch: -1,
                    metadata: String::new(),
                },
            );
        }
    }
    for group in 0..count {
        offsets
            .values_mut()
            .for_each(|committed| committed.offset = if group.is_multiple_of(2) { 10 } else { 3 });
        let group = GroupMetadata::without_members(format!("group-{group}"));
        world
            .admin
            .commit_member_offsets(&group, &offsets)
            .await
            .expect("the offsets should be committed");
    }
    let mut before = (0.0, -1);
    for minute in 0..if count > 20 { 21 } else { 2 } {
        let mut sampled = Vec::new();
        wait_until("every group is sampled", async || {
            let all = world
                .admin
                .list_groups_with_lag(&[], &[], true)
                .await
                .expect("ListGroups should succeed");
            let reports = all
                .iter()
                .filter_map(|group| serde_json::from_str::<Value>(group.lag.as_ref()?).ok());
            sampled = reports
                .filter(|report| report["at_ms"].as_i64() > Some(before.1))
                .collect();
            sampled.len() == count
        })
        .await;
        let left = |records: u64| {
            sampled
                .iter()
                .filter(|report| report["records"].as_u64() == Some(records))
                .count()
        };
        assert_eq!((left(0), left(700)), (count.div_ceil(2), count / 2));
        if minute == 1 {
            before.0 = sampler_cpu_ms();
        }
        before.1 = sampled
            .iter()
            .filter_map(|report| report["at_ms"].as_i64())
            .max()
            .expect("some");
        world.cluster.advance_minutes(1);
    }
    if count > 20 {
        println!(
            "sampling {count} groups used {:.0} ms of CPU time in 20 minutes",
            sampler_cpu_ms() - before.0
        );
    }
}
