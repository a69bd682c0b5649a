//! ApiVersions, Metadata, DescribeTopicPartitions, DescribeCluster, DescribeQuorum, DescribeLogDirs, UpdateFeatures.

use crate::batches::plain_batch;
use crate::canonicalize::canonical_line;
use crate::connection::{RequestOutcome, decode_response_body};
use crate::read::{INFINITE_RETENTION, append_unrecorded};
use crate::script::RequestScript;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::describe_cluster_request::DescribeClusterRequest;
use protocol::messages::describe_log_dirs_request::{
    DescribableLogDirTopic, DescribeLogDirsRequest,
};
use protocol::messages::describe_quorum_request::{
    DescribeQuorumRequest, PartitionData, TopicData,
};
use protocol::messages::describe_topic_partitions_request::{
    Cursor, DescribeTopicPartitionsRequest, TopicRequest,
};
use protocol::messages::list_config_resources_request::ListConfigResourcesRequest;
use protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use types::Uuid;

const CLUSTER_ID: &str = "4L6g3nShT-eMCtK--X86sw";

/// The APIs that are compared in the recorded ApiVersions response. Add a newly implemented API here the next time
/// Kafka's responses are recorded.
const RECORDED_APIS: &[i16] = &[
    0, 1, 2, 3, 8, 9, 10, 11, 12, 13, 14, 15, 16, 18, 19, 20, 21, 22, 23, 29, 30, 31, 32, 33, 35,
    37, 42, 43, 44, 45, 46, 47, 55, 57, 60, 61, 64, 68, 69, 74, 75,
];

/// Formats an ApiVersions response, keeping only the APIs in `RECORDED_APIS` and the metadata and quorum features.
/// Kafka's other APIs and features are dropped because Thalweg does not implement them yet.
fn versions_line(version: i16, frame: &[u8]) -> String {
    let mut response = decode_response_body::<ApiVersionsRequest<'_>>(version, frame);
    response
        .api_keys
        .retain(|row| RECORDED_APIS.contains(&row.api_key));
    response.api_keys.sort_by_key(|row| row.api_key);
    response
        .supported_features
        .retain(|feature| feature.name == "metadata.version" || feature.name == "kraft.version");
    response
        .finalized_features
        .retain(|feature| feature.name == "metadata.version" || feature.name == "kraft.version");
    canonical_line(&format!("{response:?}"), version)
}

/// Sends the test requests that need a cluster with no topics.
pub(crate) fn empty_cluster(script: &mut RequestScript) {
    script.step_all_versions("no-topics-yet", |v| MetadataRequest {
        topics: if v == 0 { Some(vec![]) } else { None },
        ..MetadataRequest::default()
    });
    script.step_all_versions("no-topics-yet", |_| DescribeTopicPartitionsRequest {
        response_partition_limit: 10,
        ..DescribeTopicPartitionsRequest::default()
    });
    script.step_all_versions("no-topics-yet", |_| DescribeLogDirsRequest {
        topics: None,
        ..DescribeLogDirsRequest::default()
    });
    script.step_all_versions("no-topics-yet", |_| ListConfigResourcesRequest::default());
}

/// As in Apache Kafka 4.4.0 (`kafka-4.4.0.txt`): in version 5, a wrong cluster or node ID returns REBOOTSTRAP_REQUIRED,
/// and setting only one of the two returns INVALID_REQUEST.
pub(crate) fn api_versions(script: &mut RequestScript) {
    let software = |name: &str, version: &str| ApiVersionsRequest {
        client_software_name: name.to_owned().into(),
        client_software_version: version.to_owned().into(),
        ..ApiVersionsRequest::default()
    };
    let cases = [
        ("plain", software("rig", "1.0")),
        ("no-software", software("", "")),
        ("odd-software", software("a b", "1.0")),
        ("odd-version", software("rig", "-1")),
        ("long-software", software(&"x".repeat(300), "1.0")),
        (
            "other-cluster",
            ApiVersionsRequest {
                cluster_id: Some("other".into()),
                ..software("rig", "1")
            },
        ),
        (
            "other-node",
            ApiVersionsRequest {
                node_id: 9,
                ..software("rig", "1")
            },
        ),
        (
            "this-node",
            ApiVersionsRequest {
                node_id: 1,
                ..software("rig", "1")
            },
        ),
        (
            "right",
            ApiVersionsRequest {
                node_id: 1,
                cluster_id: Some(CLUSTER_ID.into()),
                ..software("rig", "1")
            },
        ),
        (
            "wrong-node",
            ApiVersionsRequest {
                node_id: 9,
                cluster_id: Some(CLUSTER_ID.into()),
                ..software("rig", "1")
            },
        ),
        (
            "wrong-cluster",
            ApiVersionsRequest {
                node_id: 1,
                cluster_id: Some("other".into()),
                ..software("rig", "1")
            },
        ),
    ];
    for (label, request) in cases {
        for v in 0..=5 {
            let line = match script.connection.send_and_receive(v, &request) {
                RequestOutcome::Frame(frame) => versions_line(v, &frame),
                RequestOutcome::Closed => "closed".into(),
                RequestOutcome::TimedOut => "silent".into(),
                RequestOutcome::Unencodable => continue,
            };
            script.record_response_line::<ApiVersionsRequest<'_>>(label, v, line);
        }
    }
    // KIP-511: an unknown future version gets a version 0 response.
    script
        .connection
        .send_frame(&[0, 0, 0, 11, 0, 18, 0, 99, 0, 0, 0, 9, 255, 255, 0]);
    let RequestOutcome::Frame(frame) = script.connection.receive() else {
        panic!("an unknown ApiVersions version should get a response")
    };
    script.record_response_line::<ApiVersionsRequest<'_>>("future", 99, versions_line(0, &frame));
}

fn topic_by_name(name: impl Into<String>) -> MetadataRequestTopic<'static> {
    MetadataRequestTopic {
        name: Some(name.into().into()),
        ..MetadataRequestTopic::default()
    }
}

fn topic_by_id(topic_id: Uuid) -> MetadataRequestTopic<'static> {
    MetadataRequestTopic {
        topic_id,
        name: None,
        ..MetadataRequestTopic::default()
    }
}

fn metadata_request(topics: Vec<MetadataRequestTopic<'static>>) -> MetadataRequest<'static> {
    MetadataRequest {
        topics: Some(topics),
        allow_auto_topic_creation: false,
        ..MetadataRequest::default()
    }
}

pub(crate) fn metadata_steps(script: &mut RequestScript) {
    let id = script.create_topic("m", 2, &[]);
    script.step_all_versions("one", |_| metadata_request(vec![topic_by_name("m")]));
    // In version 0, an empty topic list means all topics, and auto-creation cannot be disabled.
    script.step_versions("none", 1..=13, |_| metadata_request(vec![]));
    script.step_versions("unknown", 4..=13, |_| {
        metadata_request(vec![topic_by_name("absent"), topic_by_name("m")])
    });
    script.step_versions("invalid-name", 4..=13, |_| {
        metadata_request(vec![topic_by_name("a b")])
    });
    script.step_versions("empty-name", 4..=13, |_| {
        metadata_request(vec![topic_by_name("")])
    });
    script.step_all_versions("invalid-name-auto", |_| MetadataRequest {
        allow_auto_topic_creation: true,
        ..metadata_request(vec![topic_by_name("a b")])
    });
    script.step_versions("twice", 4..=13, |_| {
        metadata_request(vec![topic_by_name("m"), topic_by_name("m")])
    });
    script.step_versions("colliding-auto", 4..=13, |_| MetadataRequest {
        allow_auto_topic_creation: true,
        ..metadata_request(vec![topic_by_name("col_lide")])
    });
    for v in 0..=13 {
        let request = MetadataRequest {
            allow_auto_topic_creation: true,
            ..metadata_request(vec![topic_by_name(format!("auto-v{v}"))])
        };
        script.step("auto-create", v, &request);
        // The response to an auto-creating request may be a transient error. Create another topic to give the broker
        // time, then send the request again.
        script.create_topic(&format!("between-v{v}"), 1, &[]);
        script.step("auto-created", v, &request);
    }
    for v in 8..=10 {
        let request = MetadataRequest {
            include_cluster_authorized_operations: true,
            include_topic_authorized_operations: true,
            ..metadata_request(vec![topic_by_name("m")])
        };
        script.step("authorized-operations", v, &request);
    }
    script.step_versions("topic-operations", 11..=13, |_| MetadataRequest {
        include_topic_authorized_operations: true,
        ..metadata_request(vec![topic_by_name("m")])
    });
    script.step_versions("id", 10..=13, |_| metadata_request(vec![topic_by_id(id)]));
    script.step_versions("unknown-id", 10..=13, |_| {
        metadata_request(vec![topic_by_id(Uuid(99))])
    });
    script.step_versions("zero-id-and-no-name", 10..=13, |_| {
        metadata_request(vec![topic_by_id(Uuid::ZERO)])
    });
    script.step_versions("id-and-name", 10..=13, |_| {
        metadata_request(vec![MetadataRequestTopic {
            topic_id: id,
            ..topic_by_name("other")
        }])
    });
    script.step_versions("ids-and-names", 12..=13, |_| {
        metadata_request(vec![topic_by_id(id), topic_by_name("m")])
    });
}

pub(crate) fn describe_topic_partitions(script: &mut RequestScript) {
    for name in ["dtp-a", "dtp-b", "dtp-c"] {
        script.create_topic(name, 3, &[]);
    }
    let request =
        |names: &[&str], limit, cursor: Option<(&str, i32)>| DescribeTopicPartitionsRequest {
            topics: names
                .iter()
                .map(|name| TopicRequest {
                    name: (*name).to_owned().into(),
                    ..TopicRequest::default()
                })
                .collect(),
            response_partition_limit: limit,
            cursor: cursor.map(|(name, partition_index)| Cursor {
                topic_name: name.to_owned().into(),
                partition_index,
                ..Cursor::default()
            }),
            ..DescribeTopicPartitionsRequest::default()
        };
    let all: &[&str] = &["dtp-c", "dtp-a", "dtp-b"];
    type Case<'a> = (&'a str, &'a [&'a str], i32, Option<(&'a str, i32)>);
    let cases: [Case<'_>; 17] = [
        ("all", all, 2000, None),
        ("limit-4", all, 4, None),
        ("limit-3", all, 3, None),
        ("limit-0", all, 0, None),
        ("limit-negative", all, -1, None),
        ("cursor", all, 2000, Some(("dtp-b", 1))),
        ("cursor-and-limit", all, 2, Some(("dtp-b", 1))),
        ("cursor-at-end", all, 2000, Some(("dtp-b", 3))),
        ("cursor-far", all, 2000, Some(("dtp-b", 99))),
        ("cursor-negative", all, 2000, Some(("dtp-b", -1))),
        ("cursor-of-absent", all, 2000, Some(("dtp-bb", 1))),
        ("cursor-not-asked-for", &["dtp-c"], 2000, Some(("dtp-b", 1))),
        ("cursor-after-all", all, 2000, Some(("z", 0))),
        ("unknown", &["absent", "dtp-a"], 2000, None),
        ("invalid-name", &["a b"], 2000, None),
        ("twice", &["dtp-a", "dtp-a"], 2000, None),
        ("unknown-over-limit", &["absent", "dtp-a"], 1, None),
    ];
    for (label, names, limit, cursor) in cases {
        script.step_all_versions(label, |_| request(names, limit, cursor));
    }
}

pub(crate) fn describe_cluster(script: &mut RequestScript) {
    script.step_all_versions("plain", |_| DescribeClusterRequest::default());
    script.step_all_versions("operations", |_| DescribeClusterRequest {
        include_cluster_authorized_operations: true,
        ..DescribeClusterRequest::default()
    });
    for endpoint_type in [0, 2, 3, -1] {
        script.step_all_versions(&format!("endpoint-{endpoint_type}"), |_| {
            DescribeClusterRequest {
                endpoint_type,
                ..DescribeClusterRequest::default()
            }
        });
    }
    script.step_versions("fenced-too", 2..=2, |_| DescribeClusterRequest {
        include_fenced_brokers: true,
        ..DescribeClusterRequest::default()
    });
}

pub(crate) fn describe_quorum(script: &mut RequestScript) {
    let build_request = |name: &str, indexes: &[i32]| {
        let partitions = indexes.iter().map(|index| PartitionData {
            partition_index: *index,
            ..PartitionData::default()
        });
        DescribeQuorumRequest {
            topics: vec![TopicData {
                topic_name: name.to_owned().into(),
                partitions: partitions.collect(),
                ..TopicData::default()
            }],
            ..DescribeQuorumRequest::default()
        }
    };
    for v in 0..=2 {
        let request = build_request("__cluster_metadata", &[0]);
        let line = script.send_unrecorded(v, &request, |response| {
            let mut response = response.clone();
            for partition in response
                .topics
                .iter_mut()
                .flat_map(|topic| &mut topic.partitions)
            {
                assert!(
                    partition.high_watermark > 0 && partition.leader_epoch > 0,
                    "{partition:?}"
                );
                (partition.high_watermark, partition.leader_epoch) = (1, 1);
                for replica in &mut partition.current_voters {
                    assert!(replica.log_end_offset >= 0, "{replica:?}");
                    replica.log_end_offset = 1;
                }
            }
            canonical_line(&format!("{response:?}"), v)
        });
        script.record_response_line::<DescribeQuorumRequest<'_>>("plain", v, line);
    }
    script.step_all_versions("unknown-topic", |_| build_request("absent", &[0]));
    script.step_all_versions("unknown-partition", |_| {
        build_request("__cluster_metadata", &[1])
    });
    script.step_all_versions("negative-partition", |_| {
        build_request("__cluster_metadata", &[-1])
    });
    script.step_all_versions("same-partition-twice", |_| {
        build_request("__cluster_metadata", &[1, 1])
    });
    script.step_all_versions("empty-name", |_| build_request("", &[0]));
    script.step_all_versions("two-partitions", |_| {
        build_request("__cluster_metadata", &[0, 1])
    });
    script.step_all_versions("no-partitions", |_| {
        build_request("__cluster_metadata", &[])
    });
    script.step_all_versions("none", |_| DescribeQuorumRequest::default());
}

pub(crate) fn describe_log_dirs(script: &mut RequestScript) {
    script.create_topic("held", 2, INFINITE_RETENTION);
    append_unrecorded(script, "held", 0, plain_batch(3));
    let request = |topics: &[(&str, &[i32])]| {
        let topics = topics
            .iter()
            .map(|(name, partitions)| DescribableLogDirTopic {
                topic: (*name).to_owned().into(),
                partitions: partitions.to_vec(),
                ..DescribableLogDirTopic::default()
            });
        DescribeLogDirsRequest {
            topics: Some(topics.collect()),
            ..DescribeLogDirsRequest::default()
        }
    };
    script.step_all_versions("both", |_| request(&[("held", &[0, 1])]));
    script.step_all_versions("one", |_| request(&[("held", &[0])]));
    script.step_all_versions("same-partition-twice", |_| request(&[("held", &[0, 0])]));
    script.step_all_versions("same-topic-twice", |_| {
        request(&[("held", &[0]), ("held", &[0])])
    });
    script.step_all_versions("negative-partition", |_| request(&[("held", &[-1])]));
    script.step_all_versions("invalid-name", |_| request(&[("a b", &[0])]));
    script.step_all_versions("empty-name", |_| request(&[("", &[0])]));
    script.step_all_versions("unknown-partition", |_| request(&[("held", &[0, 7])]));
    script.step_all_versions("unknown-topic", |_| request(&[("absent", &[0])]));
    script.step_all_versions("no-partitions", |_| request(&[("held", &[])]));
    script.step_all_versions("no-topics", |_| request(&[]));
}

pub(crate) fn update_features(script: &mut RequestScript) {
    let request = |v: i16, updates: &[(&str, i16, i8)]| {
        let updates = updates
            .iter()
            .map(|(feature, level, kind)| FeatureUpdateKey {
                feature: (*feature).to_owned().into(),
                max_version_level: *level,
                allow_downgrade: v == 0 && *kind != 1,
                upgrade_type: if v == 0 { 1 } else { *kind },
                ..FeatureUpdateKey::default()
            });
        UpdateFeaturesRequest {
            feature_updates: updates.collect(),
            timeout_ms: 30_000,
            ..UpdateFeaturesRequest::default()
        }
    };
    let cases: [(&str, &[(&str, i16, i8)]); 17] = [
        ("none", &[]),
        ("same", &[("metadata.version", 33, 1)]),
        ("same-as-downgrade", &[("metadata.version", 33, 2)]),
        ("too-high", &[("metadata.version", 99, 1)]),
        ("too-low", &[("metadata.version", 1, 3)]),
        ("zero", &[("metadata.version", 0, 3)]),
        ("negative", &[("metadata.version", -1, 3)]),
        ("lower-as-upgrade", &[("metadata.version", 20, 1)]),
        ("lower-safely", &[("metadata.version", 7, 2)]),
        ("unknown", &[("no.such.feature", 1, 1)]),
        ("unknown-to-0", &[("no.such.feature", 0, 1)]),
        ("empty-name", &[("", 1, 1)]),
        ("kind-0", &[("metadata.version", 33, 0)]),
        ("kind-9", &[("metadata.version", 33, 9)]),
        (
            "twice",
            &[("metadata.version", 33, 1), ("metadata.version", 33, 1)],
        ),
        ("kraft-same", &[("kraft.version", 1, 1)]),
        ("kraft-too-high", &[("kraft.version", 9, 1)]),
    ];
    for (label, updates) in cases {
        script.step_all_versions(label, |v| request(v, updates));
        script.step_versions(&format!("{label}-validate-only"), 1..=2, |v| {
            UpdateFeaturesRequest {
                validate_only: true,
                ..request(v, updates)
            }
        });
    }
}
