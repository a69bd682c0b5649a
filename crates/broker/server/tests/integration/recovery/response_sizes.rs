//! Tests of how much a response contains, and of when a fetch with a backlog returns.

use super::{SteppedNodeFixture, format_storage, node_config};
use network::{OutgoingResponse, Reply};
use partition_log::{Disk, FaultyMemDisk, FileLimitedDisk};
use protocol::frame::encode_request;
use protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::wire::Request;
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::sync::Arc;
use types::{ErrorCode, Timestamp};

fn formatted_disk() -> Arc<dyn Disk> {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    Arc::new(disk)
}

fn batch(value_bytes: usize, timestamp: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord {
        value: Some(&vec![7; value_bytes]),
        timestamp: Timestamp(timestamp),
        ..NewRecord::default()
    });
    builder.build()
}

impl SteppedNodeFixture {
    /// Fetches topic `t` from its start. Returns the response, unless the fetch waits.
    fn fetch_at_once(
        &mut self,
        partitions: std::ops::Range<i32>,
        min_bytes: i32,
    ) -> Option<OutgoingResponse> {
        let partitions = partitions.map(|partition| FetchPartition {
            partition,
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        });
        let request = FetchRequest {
            replica_id: -1,
            session_epoch: -1,
            min_bytes,
            max_wait_ms: 500,
            topics: vec![FetchTopic {
                topic: "t".into(),
                partitions: partitions.collect(),
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };

        let frame = encode_request(FetchRequest::KEY, 12, 7, Some("test"), &request)
            .expect("the request should encode");
        match self.connection.send_frame(&frame[4..]) {
            Reply::Ready(response) => Some(response),
            _ => None,
        }
    }
}

#[tokio::test]
async fn fetch_waits_for_min_bytes_only_in_the_last_segment() {
    let mut fixture = SteppedNodeFixture::start(formatted_disk(), &["/d1"]);
    fixture.create_topic_with("t", 1, &[("segment.ms", "60000"), ("retention.ms", "-1")]);

    assert_eq!(fixture.produce_batch("t", 0..1, -1, &batch(100, 1)), [0]);
    assert!(fixture.fetch_at_once(0..1, 10_000).is_none());

    assert_eq!(
        fixture.produce_batch("t", 0..1, -1, &batch(100, 120_000)),
        [0]
    );
    let response = fixture.fetch_at_once(0..1, 10_000).unwrap();
    assert!(
        (200..300).contains(&response.wire_len()),
        "one batch is {} bytes",
        response.wire_len()
    );
}

#[tokio::test]
async fn unread_responses_keep_few_segments_open_and_later_ones_still_have_records() {
    const BATCH_BYTES: usize = 100_000;
    let disk = Arc::new(FileLimitedDisk::new(formatted_disk(), 16));
    let mut fixture = SteppedNodeFixture::start(disk, &["/d1"]);
    fixture.create_topic("t", 60);
    assert_eq!(
        fixture.produce_batch("t", 0..60, -1, &batch(BATCH_BYTES, 1)),
        [0; 60]
    );

    let unread = fixture.fetch_at_once(0..60, 1).unwrap();
    assert!(
        (8..=FileLimitedDisk::descriptors_for(16)).contains(&unread.files.len()),
        "{}",
        unread.files.len()
    );

    let later = fixture.fetch_at_once(30..60, 1).unwrap();
    assert_eq!((later.files.len(), later.bytes.len() / BATCH_BYTES), (0, 8));

    drop(unread);
    assert_ne!(fixture.fetch_at_once(30..60, 1).unwrap().files.len(), 0);
}

#[tokio::test]
async fn response_copies_an_eighth_of_the_free_memory() {
    let limits = [
        ("queued.max.request.bytes", "2000000"),
        ("socket.request.max.bytes", "2000000"),
    ];
    let mut fixture =
        SteppedNodeFixture::start_with(formatted_disk(), node_config(&["/d1"], &limits), 5);
    fixture.create_topic("t", 60);
    assert_eq!(
        fixture.produce_batch("t", 0..60, -1, &batch(7_000, 1)),
        [0; 60]
    );

    let copied = fixture.fetch_at_once(0..60, 1_000_000).unwrap().bytes.len();
    assert!((250_000..262_000).contains(&copied), "{copied}");
}

#[tokio::test]
async fn describe_configs_refuses_the_resources_beyond_its_limit() {
    let mut fixture = SteppedNodeFixture::start(formatted_disk(), &["/d1"]);
    fixture.create_topic("t", 1);
    let topic = DescribeConfigsResource {
        resource_type: 2,
        resource_name: "t".into(),
        ..DescribeConfigsResource::default()
    };
    let request = DescribeConfigsRequest {
        resources: vec![topic; 4_000],
        ..DescribeConfigsRequest::default()
    };

    fixture.send(4, &request, |response| {
        assert!(
            response.results[0].configs.len() < 70,
            "the limit assumes few configs per topic"
        );
        assert_eq!(response.results[1_000].error_code, 0);
        assert_eq!(
            response.results[3_999].error_code,
            ErrorCode::InvalidRequest.code()
        );
    });
}
