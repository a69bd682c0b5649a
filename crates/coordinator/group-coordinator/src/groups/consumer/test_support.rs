//! Test helpers: small metadata images and parsers for `testdata/kafka-consumer.txt`.

use crate::groups::consumer::OwnedPartitions;
use metadata::{MetadataChanges, MetadataImage};
use protocol::messages::partition_record::PartitionRecord;
use protocol::messages::register_broker_record::RegisterBrokerRecord;
use protocol::messages::topic_record::TopicRecord;
use std::borrow::Cow;
use types::{NodeId, Uuid};

/// Decodes the `\u` escapes in the test vectors.
pub(super) fn unescape(text: &str) -> String {
    let mut units = Vec::new();
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        if let Some(hex) = rest.strip_prefix("\\u").and_then(|hex| hex.get(..4)) {
            units.push(
                u16::from_str_radix(hex, 16).expect("the escape should have four hex digits"),
            );
            rest = &rest[6..];
        } else {
            units.extend(c.encode_utf16(&mut [0; 2]).iter());
            rest = &rest[c.len_utf8()..];
        }
    }
    String::from_utf16(&units).expect("the text should be valid UTF-16")
}

/// Builds an image with the given (name, partition count) topics, with IDs counting from 1.
pub(crate) fn image_with_topics(topics: &[(&str, i32)]) -> MetadataImage {
    let mut image = MetadataImage::default();
    for ((name, partitions), id) in topics.iter().zip(1_u128..) {
        let replicas: Vec<Vec<i32>> = (0..*partitions).map(|_| vec![1]).collect();
        add_topic(&mut image, Uuid(id), name, &replicas);
    }
    image
}

/// Adds a topic, given the replicas of each partition.
pub(crate) fn add_topic(image: &mut MetadataImage, id: Uuid, name: &str, replicas: &[Vec<i32>]) {
    let topic = TopicRecord {
        name: Cow::Owned(name.to_owned()),
        topic_id: id,
        ..TopicRecord::default()
    };
    image.apply(&topic.into(), &mut MetadataChanges::default());
    for (replicas, index) in replicas.iter().zip(0..) {
        let partition = PartitionRecord {
            partition_id: index,
            topic_id: id,
            isr: replicas.clone(),
            leader: replicas[0],
            replicas: replicas.clone(),
            ..PartitionRecord::default()
        };
        image.apply(&partition.into(), &mut MetadataChanges::default());
    }
}

/// Adds a broker.
pub(super) fn add_broker(image: &mut MetadataImage, id: i32, rack: Option<String>) {
    let broker = RegisterBrokerRecord {
        broker_id: id,
        rack: rack.map(Cow::Owned),
        ..RegisterBrokerRecord::default()
    };
    image.apply(&broker.into(), &mut MetadataChanges::default());
    assert!(image.broker(NodeId(id)).is_some());
}

/// Parses a member's owned partitions from the test vector format `topic:partition@epoch,..;topic:..`. The text `-`
/// means no partitions, and an omitted epoch defaults to 0.
pub(super) fn parse_owned_partitions(text: &str) -> OwnedPartitions {
    let topics = text.split(';').filter(|topic| *topic != "-").map(|topic| {
        let (id, partitions) = topic
            .split_once(':')
            .expect("the entry should be topic:partitions");
        let partitions = partitions.split(',').map(|one| {
            let (partition, epoch) = one.split_once('@').unwrap_or((one, "0"));
            (
                partition.parse().expect("the partition should parse"),
                epoch.parse().expect("the epoch should parse"),
            )
        });
        (
            Uuid(id.parse().expect("the numeric topic ID should parse")),
            partitions.collect(),
        )
    });
    topics.collect()
}
