//! Requests that reach a coordinator while its thread or its disk is behind.

use super::{SteppedNodeFixture, format_storage};
use network::Reply;
use partition_log::FaultyMemDisk;
use protocol::frame::encode_request;
use protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::messages::offset_commit_response::OffsetCommitResponse;
use protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestTopic};
use protocol::messages::sync_group_request::SyncGroupRequest;
use protocol::wire::{Decode, Reader, Request};
use std::sync::Arc;
use std::time::Duration;
use types::ErrorCode;

fn commit_request(offset: i64) -> OffsetCommitRequest<'static> {
    let partitions = vec![OffsetCommitRequestPartition {
        committed_offset: offset,
        ..Default::default()
    }];
    let topics = vec![OffsetCommitRequestTopic {
        name: "t".into(),
        partitions,
        ..Default::default()
    }];
    OffsetCommitRequest {
        group_id: "g".into(),
        topics,
        ..OffsetCommitRequest::default()
    }
}

impl SteppedNodeFixture {
    /// Commits `offset` for the first partition of topic `t` in group `g`.
    fn commit_offset(&mut self, offset: i64) {
        let request = commit_request(offset);
        assert_eq!(
            self.send(8, &request, |response| response.topics[0].partitions[0]
                .error_code),
            0
        );
    }

    /// Returns group `g`'s committed offset for the first partition of topic `t`, or -1 if there is none.
    fn committed_offset(&mut self) -> i64 {
        let topic = OffsetFetchRequestTopic {
            name: "t".into(),
            partition_indexes: vec![0],
            ..Default::default()
        };
        let request = OffsetFetchRequest {
            group_id: "g".into(),
            topics: Some(vec![topic]),
            ..Default::default()
        };
        self.send(7, &request, |response| {
            response.topics[0].partitions[0].committed_offset
        })
    }
}

#[tokio::test]
async fn offset_fetch_reflects_a_topic_deletion_as_soon_as_it_is_acknowledged() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk), &["/d1"]);
    fixture.create_topic("t", 1);
    fixture.create_topic("__consumer_offsets", 1);
    fixture.node.step_coordinators();
    fixture.commit_offset(5);
    assert_eq!(fixture.committed_offset(), 5);

    // From here on, the coordinator thread does not run.
    fixture.delete_topic("t");
    fixture.create_topic("t", 1);
    assert_eq!(
        fixture.committed_offset(),
        -1,
        "a consumer would skip five records of the new topic"
    );
    fixture.commit_offset(2);
    fixture.node.step_coordinators();
    assert_eq!(
        fixture.committed_offset(),
        2,
        "the topic deletion should be applied only once"
    );
}

#[tokio::test]
async fn coordinator_thread_leaves_loading_to_the_loader_threads() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &["/d1"]);
    fixture.create_topic("t", 1);
    fixture.create_topic("__consumer_offsets", 1);
    fixture.node.step_coordinators();
    fixture.commit_offset(5);
    drop(fixture);
    let mut fixture = SteppedNodeFixture::start_seeded(Arc::new(disk.crash()), &["/d1"], 6);
    (0..2).for_each(|_| _ = fixture.node.step_coordinator_thread());
    let code = fixture.send(8, &commit_request(6), |response| {
        response.topics[0].partitions[0].error_code
    });
    assert_eq!(code, ErrorCode::CoordinatorLoadInProgress.code());
    assert!(fixture.node.load_coordinator_shards());
    assert_eq!(fixture.committed_offset(), 5);
    fixture.node.step_coordinator_thread();
    assert!(
        !fixture.node.load_coordinator_shards(),
        "the shard should be loaded only once"
    );
}

#[tokio::test]
async fn sync_group_during_loading_gets_an_error_that_java_retries() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &["/d1"]);
    fixture.create_topic("t", 1);
    fixture.create_topic("__consumer_offsets", 1);
    fixture.node.step_coordinators();
    fixture.commit_offset(5);
    drop(fixture);

    let mut fixture = SteppedNodeFixture::start_seeded(Arc::new(disk.crash()), &["/d1"], 6);
    (0..2).for_each(|_| _ = fixture.node.step_coordinator_thread());
    let request = SyncGroupRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        ..SyncGroupRequest::default()
    };
    let code = fixture.send(3, &request, |response| response.error_code);
    assert_eq!(code, ErrorCode::RebalanceInProgress.code());
}

#[tokio::test(start_paused = true)]
async fn offset_commit_times_out_while_the_disk_does_not_sync() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let config = super::node_config(&["/d1"], &[("offsets.commit.timeout.ms", "700")]);
    let mut fixture = SteppedNodeFixture::start_with(Arc::new(disk), config, 1);
    fixture.create_topic("t", 1);
    fixture.create_topic("__consumer_offsets", 1);
    fixture.node.step_coordinators();
    let frame = encode_request(OffsetCommitRequest::KEY, 7, 1, None, &commit_request(5))
        .expect("the request should encode");
    let Reply::Deferred(pending) = fixture.connection.send_frame(&frame[4..]) else {
        panic!("the commit should wait")
    };
    let response = tokio::time::timeout(Duration::from_secs(1), pending)
        .await
        .expect("the commit should time out");
    let response = response.expect("the request should get a response");
    // Skip the frame's length and the correlation ID.
    let response = OffsetCommitResponse::decode(&mut Reader::new(&response.bytes[8..]), 7)
        .expect("the response should decode");
    assert_eq!(
        response.topics[0].partitions[0].error_code,
        ErrorCode::CoordinatorNotAvailable.code()
    );
}
