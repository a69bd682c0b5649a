//! Mirroring between two clusters: what is copied, and the lifecycle of a mirror.

mod access;
mod by_topic;
mod cutover;
mod faults;
mod removal;
mod schemas;
mod verification;

use super::nodes::{Cluster, QuorumLayout, SINGLE_NODE_CONFIGS, wait_until};
use crate::cluster::{WAIT_TIMEOUT, connect_client, consume_values, create, produce, set_config};
use client::acl::{Acl, AclFilter, PatternType};
use client::{
    Admin, Client, CommittedOffset, ConfigResource, Isolation, MirrorChange, Producer,
    ProducerOptions, ProducerRecord,
};
use protocol::messages::describe_mirrors_response::{MirrorProgress, MirroredPartition};
use protocol::mirror::{CutoverKind, OffsetCommitMode};
use std::collections::BTreeMap;
use std::ops::Range;
use types::ErrorCode;

type Configs<'a> = &'a [(&'static str, &'static str)];

const FIRST_SEGMENT: &str = "t-0/00000000000000000000.log";
/// The records of these tests have timestamp 0, which would otherwise roll and expire their segments.
const NO_ROLLING: (&str, &str) = ("log.roll.ms", "100000000000000");
const NO_RETENTION: (&str, &str) = ("log.retention.ms", "-1");
const AUTHORIZER: Configs<'_> = &[
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("super.users", "User:ANONYMOUS"),
];

/// A cluster and its clients. Its mirror, if it has one, is named `m`.
struct Site {
    cluster: Cluster,
    client: Client,
    admin: Admin,
}

impl Site {
    /// Starts a source, whose node 1 is the only controller.
    async fn source(name: &str, nodes: i32, configs: Configs<'_>) -> Site {
        Site::connect(Cluster::start_second(
            &format!("{name}-source"),
            nodes,
            &[
                &SINGLE_NODE_CONFIGS[..],
                &[NO_ROLLING, NO_RETENTION],
                configs,
            ]
            .concat(),
        ))
        .await
    }

    async fn destination(name: &str, nodes: i32, configs: Configs<'_>) -> Site {
        let replicated = [
            ("default.replication.factor", "3"),
            ("min.insync.replicas", "2"),
            ("offsets.topic.num.partitions", "1"),
        ];
        let (quorum, defaults) = if nodes == 1 {
            (QuorumLayout::Standalone, &SINGLE_NODE_CONFIGS[..])
        } else {
            (QuorumLayout::Static(3), &replicated[..])
        };
        Site::connect(Cluster::start_with_quorum(
            name,
            nodes,
            quorum,
            &[defaults, &[NO_ROLLING], configs].concat(),
        ))
        .await
    }

    async fn connect(cluster: Cluster) -> Site {
        cluster.wait_ready().await;
        let client = connect_client(&cluster).await;
        Site {
            cluster,
            admin: Admin::new(client.clone()),
            client,
        }
    }

    /// Returns the settings of a mirror that has this cluster as its source.
    fn settings_of_its_mirror(&self, overrides: Configs<'_>) -> BTreeMap<String, String> {
        let bootstrap = self.cluster.bootstrap_servers();
        let defaults = [
            ("bootstrap.servers", &*bootstrap),
            ("sync.interval.ms", "50"),
        ];

        let settings = defaults.iter().chain(overrides);
        settings
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    async fn try_mirror_from(
        &self,
        source: &Site,
        settings: Configs<'_>,
    ) -> Result<(), client::Error> {
        let create = MirrorChange::Create(source.settings_of_its_mirror(settings));

        self.admin.alter_mirror("m", &create).await
    }

    async fn mirror_from(&self, source: &Site, settings: Configs<'_>) {
        self.try_mirror_from(source, settings)
            .await
            .expect("the mirror should be created");
    }

    async fn change(&self, change: MirrorChange) {
        self.admin
            .alter_mirror("m", &change)
            .await
            .expect("the mirror should be changed");
    }

    /// Deletes the mirror, and keeps its topics.
    async fn delete_mirror(&self) {
        let delete = MirrorChange::Delete {
            delete_topics: false,
        };
        self.change(delete).await;
    }

    async fn set(&self, name: &str, value: &str) {
        self.change(MirrorChange::Alter(BTreeMap::from([(
            name.to_owned(),
            Some(value.to_owned()),
        )])))
        .await;
    }

    /// Waits until the mirror's progress satisfies `is_reached`, and returns it.
    async fn wait_for(
        &self,
        is_reached: impl Fn(&MirrorProgress<'_>) -> bool,
    ) -> MirrorProgress<'static> {
        let mut last = None;
        let reached = wait_until("the mirror has progressed", async || {
            last = self
                .admin
                .describe_mirrors(Some("m"))
                .await
                .expect("a broker should respond")
                .pop()
                .and_then(|one| one.progress);
            last.as_ref().is_some_and(&is_reached)
        });
        assert!(
            tokio::time::timeout(WAIT_TIMEOUT * 9 / 10, reached)
                .await
                .is_ok(),
            "the mirror is stuck at {last:?}"
        );
        last.expect("the condition needs a progress")
    }

    /// Waits until partition 0 of a topic satisfies `is_reached`.
    async fn wait_for_partition(
        &self,
        topic: &str,
        is_reached: impl Fn(&MirroredPartition<'_>) -> bool,
    ) {
        self.wait_for(|progress| {
            progress
                .partitions()
                .find(|(name, _)| *name == topic)
                .is_some_and(|(_, one)| is_reached(one))
        })
        .await;
    }

    async fn wait_for_offset(&self, topic: &str, end: i64) {
        self.wait_for_partition(topic, |one| {
            one.state == "mirroring" && one.mirrored_end_offset == end && one.time_lag_ms == 0
        })
        .await;
    }

    async fn wait_for_problem(&self, text: &str) {
        self.wait_for(|progress| {
            progress
                .problems
                .iter()
                .any(|problem| problem.contains(text))
        })
        .await;
    }

    async fn pause(&self) {
        self.change(MirrorChange::Pause).await;
        self.wait_for(|progress| progress.partitions().all(|(_, one)| one.state == "paused"))
            .await;
    }

    async fn cut_over(&self, kind: CutoverKind) -> MirrorProgress<'static> {
        self.change(MirrorChange::Cutover(kind)).await;
        self.wait_for(|progress| {
            progress.state
                == if kind == CutoverKind::Promotion {
                    "promoted"
                } else {
                    "failed-over"
                }
        })
        .await
    }

    async fn producer(&self) -> Producer {
        Producer::new(self.client.clone(), ProducerOptions::default())
            .await
            .expect("the producer should be created")
    }

    async fn produce(&self, topic: &str, values: Range<u32>) {
        produce(&self.producer().await, topic, values).await;
    }

    async fn create_with(&self, topic: &str, values: Range<u32>) {
        create(&self.client, topic, &[])
            .await
            .expect("the topic should be created");
        self.produce(topic, values).await;
    }

    async fn assert_values(&self, topic: &str, expected: impl IntoIterator<Item = u32>) {
        let expected: Vec<u32> = expected.into_iter().collect();
        assert_eq!(
            consume_values(&self.client, topic, expected.len()).await,
            expected
        );
    }

    async fn commit(&self, group: &str, offset: i64) {
        let offsets = BTreeMap::from([(
            ("t".to_owned(), 0),
            CommittedOffset {
                offset,
                leader_epoch: 0,
                metadata: "note".to_owned(),
            },
        )]);
        self.admin
            .commit_group_offsets(group, &offsets)
            .await
            .expect("the offset should be committed");
    }

    async fn committed(&self, group: &str) -> Option<CommittedOffset> {
        let offsets = self
            .admin
            .group_offsets(group, Isolation::ReadUncommitted)
            .await;
        offsets
            .expect("the coordinator should respond")
            .remove(&("t".to_owned(), 0))
    }

    async fn wait_for_commit(&self, group: &str, offset: i64) {
        wait_until(&format!("{group} is at {offset}"), async || {
            self.committed(group)
                .await
                .is_some_and(|one| one.offset == offset)
        })
        .await;
    }

    async fn topic_config(&self, name: &str) -> String {
        let values = self.admin.describe_topic_config(&["t"], name).await;
        values
            .expect("the configs should be described")
            .remove("t")
            .unwrap_or_default()
    }
}

/// Starts a source with the values 0 to 9 in topic `t`, and a destination that has mirrored them.
async fn mirrored_pair(name: &str, destination_nodes: i32) -> (Site, Site) {
    let source = Site::source(name, 1, &[]).await;
    let destination = Site::destination(
        name,
        destination_nodes,
        &[("thalweg.metrics.listen", "127.0.0.1:0")],
    )
    .await;
    source.create_with("t", 0..10).await;
    destination.mirror_from(&source, &[]).await;
    destination.wait_for_offset("t", 10).await;
    (source, destination)
}

#[track_caller]
fn assert_rejected<T>(result: Result<T, client::Error>, code: ErrorCode, text: &str) {
    let error = result.err().expect("the request should be rejected");
    assert!(
        error.code() == Some(code) && error.to_string().contains(text),
        "{error}"
    );
}

#[tokio::test]
async fn mirrored_topic_is_identical_and_read_only() {
    let (source, destination) = mirrored_pair("mirror-read-only", 1).await;
    let Site {
        cluster,
        client,
        admin,
    } = &destination;
    assert_eq!(
        cluster.read_bytes(1, FIRST_SEGMENT),
        source.cluster.read_bytes(1, FIRST_SEGMENT)
    );
    assert_eq!(
        admin.describe_topic("t").await.unwrap().id,
        source.admin.describe_topic("t").await.unwrap().id
    );
    assert_eq!(destination.topic_config("thalweg.mirror.name").await, "m");

    let (producer, topic) = (
        destination.producer().await,
        ConfigResource::Topic("t".to_owned()),
    );
    let delivery = producer
        .send("t", &ProducerRecord::default())
        .await
        .unwrap();
    assert_rejected(
        delivery.wait().await,
        ErrorCode::PolicyViolation,
        "read-only until mirror m",
    );
    assert_rejected(
        admin.delete_records("t", 0, 5).await,
        ErrorCode::PolicyViolation,
        "",
    );
    assert_rejected(
        admin.create_partitions("t", 2, false).await,
        ErrorCode::PolicyViolation,
        "at the source",
    );
    assert_rejected(
        set_config(client, &topic, "retention.ms", Some("1")).await,
        ErrorCode::PolicyViolation,
        "copies retention.ms",
    );
    set_config(client, &topic, "min.insync.replicas", Some("1"))
        .await
        .unwrap();
}

#[tokio::test]
async fn topics_partitions_and_configs_follow_the_source() {
    let source = Site::source("mirror-follows", 1, &[]).await;
    let destination = Site::destination("mirror-follows", 1, &[]).await;
    destination
        .mirror_from(
            &source,
            &[
                ("topics.exclude", "tmp-.*"),
                ("topic.properties.exclude", "segment.ms"),
            ],
        )
        .await;
    source.create_with("tmp-1", 0..1).await;
    create(
        &source.client,
        "t",
        &[
            ("segment.ms", "60000"),
            ("min.insync.replicas", "2"),
            ("compression.type", "zstd"),
        ],
    )
    .await
    .unwrap();
    source.produce("t", 0..10).await;
    destination.wait_for_offset("t", 10).await;
    for (name, value) in [
        ("retention.ms", "-1"),
        ("compression.type", "zstd"),
        ("segment.ms", NO_ROLLING.1),
        ("min.insync.replicas", "1"),
    ] {
        assert_eq!(destination.topic_config(name).await, value, "{name}");
    }

    source.admin.create_partitions("t", 3, false).await.unwrap();
    source.admin.delete_records("t", 0, 4).await.unwrap();
    set_config(
        &source.client,
        &ConfigResource::Topic("t".to_owned()),
        "compression.type",
        None,
    )
    .await
    .unwrap();
    let progress = destination
        .wait_for(|progress| {
            progress
                .partitions()
                .filter(|(_, one)| one.state == "mirroring")
                .count()
                == 3
        })
        .await;
    assert_eq!(progress.topics.len(), 1);
    wait_until("the override is removed", async || {
        destination.topic_config("compression.type").await == "producer"
    })
    .await;
    let range = async || {
        destination
            .client
            .offset_range("t", 0, Isolation::ReadUncommitted)
            .await
            .unwrap()
    };
    wait_until("the records are deleted", async || range().await == (4, 10)).await;
}

#[tokio::test]
async fn group_offsets_follow_until_the_group_has_moved() {
    let (source, mut destination) = mirrored_pair("mirror-groups", 1).await;
    for (offset, copied) in [(5, 5), (2, 2), (99, 10)] {
        source.commit("g", offset).await;
        destination.wait_for_commit("g", copied).await;
    }
    destination.commit("early", 9).await;
    source.commit("early", 1).await;
    source.commit("moved", 3).await;
    destination.wait_for_commit("moved", 3).await;
    assert_eq!(
        destination.committed("moved").await,
        source.committed("moved").await
    );
    destination.commit("moved", 8).await;

    // A commit counts even if it equals the copy, and the coordinator itself refuses to overwrite it.
    source.commit("idle", 3).await;
    destination.wait_for_commit("idle", 3).await;
    destination.commit("idle", 3).await;
    source.commit("idle", 7).await;
    let late_copy = (
        source.committed("idle").await.unwrap(),
        OffsetCommitMode::Follow,
    );
    destination
        .admin
        .commit_mirrored_offsets("idle", &BTreeMap::from([(("t".to_owned(), 0), late_copy)]))
        .await
        .unwrap();

    // The origin of an offset survives the group's deletion at the source, and a restart.
    let group_count = destination
        .wait_for(|progress| progress.group_count == 4)
        .await
        .group_count;
    source.admin.delete_group("g").await.unwrap();
    destination
        .wait_for(|progress| progress.group_count < group_count)
        .await;
    destination.cluster.kill(1).await;
    destination.cluster.start_node(1);
    source.commit("g", 1).await;

    source
        .admin
        .alter_share_offsets("queue", &BTreeMap::from([(("t".to_owned(), 0), 6)]))
        .await
        .unwrap();

    destination.cut_over(CutoverKind::Promotion).await;
    assert_eq!(destination.committed("early").await.unwrap().offset, 9);
    assert_eq!(destination.committed("moved").await.unwrap().offset, 8);
    assert_eq!(destination.committed("idle").await.unwrap().offset, 3);
    assert_eq!(destination.committed("g").await.unwrap().offset, 1);
    assert_eq!(
        destination.admin.share_offsets("queue").await.unwrap()[&("t".to_owned(), 0)].start,
        Some(6)
    );
}

#[tokio::test]
async fn acls_follow_and_local_ones_remain() {
    let (source, destination) = (
        Site::source("mirror-acls", 1, AUTHORIZER).await,
        Site::destination("mirror-acls", 1, AUTHORIZER).await,
    );
    let allow_all = |resource_type, name| {
        Acl::from_codes([resource_type, 3, 2, 3], name, "User:alice", "*").unwrap()
    };
    let [copied, local, excluded, cluster] = [
        allow_all(2, "a"),
        allow_all(2, "b"),
        allow_all(2, "c"),
        allow_all(4, "kafka-cluster"),
    ];
    source
        .admin
        .create_acls(&[copied.clone(), local.clone(), excluded, cluster])
        .await
        .unwrap();
    destination
        .admin
        .create_acls(std::slice::from_ref(&local))
        .await
        .unwrap();
    destination
        .mirror_from(&source, &[("topics.exclude", "c")])
        .await;
    let acls = async || {
        std::collections::BTreeSet::from_iter(
            destination.admin.acls(&AclFilter::MATCH_ALL).await.unwrap(),
        )
    };
    wait_until("the ACL is copied", async || {
        acls().await.iter().eq([&copied, &local])
    })
    .await;

    // Excluding a topic must not remove its ACLs, which may deny access.
    destination.set("topics.exclude", "a,c").await;
    source.create_with("t", 0..1).await;
    destination.wait_for_offset("t", 1).await;
    assert!(acls().await.contains(&copied));

    let open = Site::destination("mirror-acls-open", 1, &[]).await;
    open.mirror_from(&source, &[]).await;
    open.wait_for_problem("this cluster has no authorizer")
        .await;
    let progress = open.wait_for(|progress| progress.has_synced_topics).await;
    assert!(progress.topics.is_empty(), "{progress:?}");

    open.set("acls.include", "").await;
    open.wait_for_offset("t", 1).await;
    open.set("acls.include", ".*").await;
    open.wait_for(|progress| progress.state == "paused").await;

    source
        .admin
        .delete_acls(&AclFilter::MATCH_ALL)
        .await
        .unwrap();
    destination
        .wait_for(|progress| progress.acl_count == 0)
        .await;
    assert!(acls().await.iter().eq([&local]));

    // A source without ACLs admits only its super users.
    open.change(MirrorChange::Resume).await;
    wait_until("the mirror has paused itself again", async || {
        let mirrors = open.admin.describe_mirrors(Some("m")).await.unwrap();
        mirrors[0].state == "paused"
    })
    .await;

    // A failback takes over the ACLs that both clusters have.
    source
        .admin
        .create_acls(std::slice::from_ref(&local))
        .await
        .unwrap();
    destination
        .change(MirrorChange::Delete {
            delete_topics: true,
        })
        .await;
    destination
        .mirror_from(&source, &[("failback", "true")])
        .await;
    destination
        .wait_for(|progress| progress.acl_count == 1)
        .await;
    source
        .admin
        .delete_acls(&AclFilter::MATCH_ALL)
        .await
        .unwrap();
    wait_until("the ACL is revoked", async || acls().await.is_empty()).await;
}

#[tokio::test]
async fn copied_acls_do_not_open_topics_that_are_not_mirrored() {
    let source = Site::source("mirror-local-acls", 1, AUTHORIZER).await;
    let destination = Site::destination("mirror-local-acls", 1, AUTHORIZER).await;
    source.create_with("taken", 0..1).await;
    destination.create_with("taken", 5..6).await;

    let allow_all = |pattern: PatternType, name| {
        Acl::from_codes([2, pattern.code(), 2, 3], name, "User:alice", "*").unwrap()
    };
    let unused_name = allow_all(PatternType::Literal, "later");
    let at_source = [
        allow_all(PatternType::Literal, "taken"),
        allow_all(PatternType::Prefixed, "tak"),
        allow_all(PatternType::Literal, "*"),
        unused_name.clone(),
    ];
    source.admin.create_acls(&at_source).await.unwrap();
    let acls = async || destination.admin.acls(&AclFilter::MATCH_ALL).await.unwrap();

    destination.mirror_from(&source, &[]).await;
    destination
        .wait_for_problem("would also open topic taken")
        .await;
    wait_until("one ACL is copied", async || {
        acls().await.iter().eq([&unused_name])
    })
    .await;

    destination.create_with("later", 0..1).await;
    wait_until("the ACL is revoked", async || acls().await.is_empty()).await;
}

#[tokio::test]
async fn existing_topic_is_taken_over_only_if_it_is_empty() {
    let (source, destination) = (
        Site::source("mirror-existing", 1, &[]).await,
        Site::destination("mirror-existing", 3, &[]).await,
    );
    for (topic, local_values) in [("empty", 0..0), ("used", 100..101)] {
        source.create_with(topic, 0..3).await;
        destination.create_with(topic, local_values).await;
    }
    destination
        .mirror_from(&source, &[("failback", "true")])
        .await;
    destination.wait_for_offset("empty", 3).await;
    destination
        .change(MirrorChange::Cutover(CutoverKind::Promotion))
        .await;
    destination
        .wait_for(|progress| {
            matches!(&progress.waiting_for[..], [only] if only.starts_with("topic used: it exists here with other records"))
        })
        .await;
    destination.produce("used", 101..102).await;
    destination.assert_values("used", 100..102).await;
}

#[tokio::test]
async fn paused_mirror_reports_its_lag() {
    let (source, destination) = mirrored_pair("mirror-pause", 1).await;
    destination.pause().await;
    source.produce("t", 10..15).await;
    destination.cluster.advance_minutes(5);
    destination
        .wait_for(|progress| progress.lag().records == 5 && progress.lag().time_ms >= 300_000)
        .await;
    let metrics = destination.cluster.scrape_all_metrics().await;
    for line in [
        r#"thalweg_mirror_lag_records{mirror="m",topic="t"} 5"#,
        r#"thalweg_mirror_state{mirror="m",state="paused"} 1"#,
    ] {
        assert!(metrics.contains(line), "{line}");
    }
    destination.change(MirrorChange::Resume).await;
    destination.wait_for_offset("t", 15).await;
}

#[tokio::test]
async fn invalid_changes_are_rejected() {
    let (source, destination) = mirrored_pair("mirror-invalid", 1).await;
    assert_rejected(
        destination.try_mirror_from(&source, &[]).await,
        ErrorCode::DuplicateResource,
        "already exists",
    );
    assert_rejected(
        source.try_mirror_from(&source, &[]).await,
        ErrorCode::InvalidConfig,
        "cannot mirror itself",
    );
    let secret = [
        ("security.protocol", "SSL"),
        ("ssl.key.password", "${env:PATH}"),
    ];
    let device = [
        ("security.protocol", "SSL"),
        ("ssl.truststore.location", "/dev/null"),
    ];
    assert_rejected(
        source.try_mirror_from(&destination, &device).await,
        ErrorCode::InvalidConfig,
        "not an existing file",
    );
    assert_rejected(
        source.try_mirror_from(&destination, &secret).await,
        ErrorCode::InvalidConfig,
        "not listed in config.providers",
    );
    let change = async |change| destination.admin.alter_mirror("m", &change).await;
    let other_source = BTreeMap::from([(
        "bootstrap.servers".to_owned(),
        Some(destination.cluster.bootstrap_servers()),
    )]);
    assert_rejected(
        change(MirrorChange::Alter(other_source)).await,
        ErrorCode::InvalidConfig,
        "but the mirror was created for cluster",
    );
    assert_rejected(
        change(MirrorChange::Delete {
            delete_topics: false,
        })
        .await,
        ErrorCode::InvalidRequest,
        "read-only topics",
    );

    // The ID of a deleted topic must not return.
    let first_id = destination.admin.describe_topic("t").await.unwrap().id;
    destination
        .change(MirrorChange::Delete {
            delete_topics: true,
        })
        .await;
    assert_rejected(
        change(MirrorChange::Pause).await,
        ErrorCode::ResourceNotFound,
        "does not exist",
    );
    wait_until("the replica is set aside", async || {
        removal::set_aside_offsets(&destination.cluster, 1) == Vec::from_iter(0..10)
    })
    .await;
    destination.mirror_from(&source, &[]).await;
    destination.wait_for_offset("t", 10).await;
    assert_ne!(
        destination.admin.describe_topic("t").await.unwrap().id,
        first_id
    );

    destination.cut_over(CutoverKind::KeepAll).await;
    assert_rejected(
        change(MirrorChange::Resume).await,
        ErrorCode::InvalidRequest,
        "can no longer be changed",
    );
    destination
        .change(MirrorChange::Delete {
            delete_topics: true,
        })
        .await;
    destination.assert_values("t", 0..10).await;
}
