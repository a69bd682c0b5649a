//! Compares hashes with Kafka's. `testdata/ConsumerVectors.java` explains how the vectors were generated.

use super::TopicHashCache;
use crate::groups::consumer::test_support::{add_broker, add_topic, image_with_topics, unescape};
use metadata::MetadataImage;
use std::collections::BTreeSet;

const KAFKA_TEST_VECTORS: &str = include_str!("../../../../testdata/kafka-consumer.txt");

#[test]
fn topic_metadata_hashes_match_kafka() {
    let mut image = MetadataImage::default();
    let mut was_hashed = false;
    let mut count = 0;
    for line in KAFKA_TEST_VECTORS.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["broker", id, rack] => {
                if std::mem::take(&mut was_hashed) {
                    image = MetadataImage::default();
                }
                add_broker(
                    &mut image,
                    id.parse().expect("the broker ID should parse"),
                    rack.strip_prefix('=').map(unescape),
                );
            }
            ["topic", id, name, replicas] => {
                let replicas: Vec<Vec<i32>> = replicas
                    .split(';')
                    .map(|one| {
                        one.split(',')
                            .map(|id| id.parse().expect("the broker ID should parse"))
                            .collect()
                    })
                    .collect();
                add_topic(
                    &mut image,
                    id.parse().expect("the broker ID should parse"),
                    name,
                    &replicas,
                );
            }
            ["hash", names, "=", hash] => {
                let names: BTreeSet<&str> = names.split(',').filter(|name| *name != "-").collect();
                assert_eq!(
                    TopicHashCache::default()
                        .combined_hash(&image, &names)
                        .to_string(),
                    hash,
                    "{names:?} of {image:?}"
                );
                (was_hashed, count) = (true, count + 1);
            }
            _ => {}
        }
    }
    assert!(count > 200, "{count}");
}

#[test]
fn nonexistent_topics_do_not_affect_the_hash() {
    let image = image_with_topics(&[("a", 1)]);
    assert_eq!(
        TopicHashCache::default().combined_hash(&image, &BTreeSet::from(["b"])),
        0
    );
    assert_eq!(
        TopicHashCache::default().combined_hash(&image, &BTreeSet::from(["a", "b"])),
        TopicHashCache::default().combined_hash(&image, &BTreeSet::from(["a"]))
    );
}
