//! The cost of selecting logs to compact. Only debug builds count partition locks.

use super::full_disks::create_compacted_topic;
use super::{SteppedNodeFixture, create_topic_request, format_storage};
use partition_log::FaultyMemDisk;
use protocol::messages::create_topics_request::CreatableTopicConfig;
use std::sync::Arc;

#[tokio::test]
async fn cleaner_ranks_the_logs_once_per_pass() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk), &["/d1"]);
    let mut request = create_topic_request("idle", 100);
    let (name, value) = ("cleanup.policy".into(), Some("compact".into()));
    request.topics[0].configs = vec![CreatableTopicConfig {
        name,
        value,
        ..Default::default()
    }];
    assert_eq!(
        fixture.send(7, &request, |response| response.topics[0].error_code),
        0
    );
    create_compacted_topic(&mut fixture, "first", 2);
    create_compacted_topic(&mut fixture, "second", 2);
    let [first, second] = [(); 2].map(|()| {
        let before = partition::partition::testing::lock_count();
        assert!(fixture.node.compact_one_log(0));
        partition::partition::testing::lock_count() - before
    });
    assert!(
        first >= second + 90,
        "only the first compaction should visit the idle logs: {first} and {second} locks"
    );
    assert!(!fixture.node.compact_one_log(0));
}
