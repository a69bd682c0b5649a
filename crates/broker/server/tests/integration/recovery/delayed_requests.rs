//! Tests of requests that the broker delays: requests that need records which were acknowledged with `acks=1` but are
//! not synced yet, and fetches that wait for new data.

use super::{SteppedNodeFixture, format_storage};
use network::Reply;
use partition_log::FaultyMemDisk;
use protocol::frame::encode_request;
use protocol::messages::alter_client_quotas_request::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use protocol::wire::{Encode, Records, Request};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::sync::Arc;
use std::task::{Context, Waker};
use types::ErrorCode;

const LATEST_TIMESTAMP: i64 = -1;
const MAX_TIMESTAMP: i64 = -3;

/// Starts a node with topic `t`, whose only partition has one record produced with `acks=1`.
fn start_with_acked_record() -> SteppedNodeFixture {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk), &["/d1"]);
    fixture.create_topic("t", 1);
    assert_eq!(fixture.produce("t", 1, 1), [0]);
    fixture
}

fn list_offsets(timestamp: i64) -> ListOffsetsRequest<'static> {
    let partition = ListOffsetsPartition {
        timestamp,
        ..ListOffsetsPartition::default()
    };
    let topic = ListOffsetsTopic {
        name: "t".into(),
        partitions: vec![partition],
        ..ListOffsetsTopic::default()
    };
    ListOffsetsRequest {
        replica_id: -1,
        topics: vec![topic],
        ..ListOffsetsRequest::default()
    }
}

/// Builds a fetch from the start of each topic's first partition that waits up to `max_wait_ms` for one byte.
fn fetch_from_start_request(topics: &[&'static str], max_wait_ms: i32) -> FetchRequest<'static> {
    let topics = topics.iter().map(|topic| FetchTopic {
        topic: (*topic).into(),
        partitions: vec![FetchPartition {
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        }],
        ..FetchTopic::default()
    });
    FetchRequest {
        replica_id: -1,
        session_epoch: -1,
        min_bytes: 1,
        max_wait_ms,
        topics: topics.collect(),
        ..FetchRequest::default()
    }
}

impl SteppedNodeFixture {
    /// Returns whether the request is still pending after the node has done everything it can without a sync.
    fn stays_pending<R: Request + Encode>(&mut self, version: i16, request: &R) -> bool {
        let frame = encode_request(R::KEY, version, 7, Some("test"), request)
            .expect("the request should encode");
        match self.connection.send_frame(&frame[4..]) {
            Reply::Deferred(mut pending) => pending
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending(),
            _ => false,
        }
    }
}

#[tokio::test]
async fn list_offsets_includes_records_acked_with_acks_1() {
    for (timestamp, offset) in [(LATEST_TIMESTAMP, 1), (MAX_TIMESTAMP, 0), (0, 0)] {
        let mut fixture = start_with_acked_record();
        let found = fixture.send(8, &list_offsets(timestamp), |response| {
            response.topics[0].partitions[0].offset
        });
        assert_eq!(found, offset, "timestamp {timestamp}");
        assert!(
            !fixture.stays_pending(8, &list_offsets(timestamp)),
            "the request should not wait once everything is on disk"
        );
    }
}

#[tokio::test]
async fn records_acked_with_acks_1_can_be_deleted() {
    for offset in [1, -1] {
        let mut fixture = start_with_acked_record();
        let partition = DeleteRecordsPartition {
            partition_index: 0,
            offset,
            ..DeleteRecordsPartition::default()
        };
        let topic = DeleteRecordsTopic {
            name: "t".into(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = DeleteRecordsRequest {
            topics: vec![topic],
            timeout_ms: 60_000,
            ..DeleteRecordsRequest::default()
        };
        let result = fixture.send_with(2, &request, SteppedNodeFixture::tick, |response| {
            let partition = &response.topics[0].partitions[0];
            (partition.error_code, partition.low_watermark)
        });
        assert_eq!(result, (0, 1), "up to {offset}");
    }
}

#[tokio::test]
async fn fetch_with_no_wait_returns_records_acked_with_acks_1() {
    let mut fixture = start_with_acked_record();
    let bytes = fixture.send(11, &fetch_from_start_request(&["t"], 0), |response| {
        response.responses[0].partitions[0].records.len()
    });
    assert!(bytes > 0, "the fetch should return the acknowledged record");
}

/// Regression test: a deleted topic made a fetch return immediately. Clients fetch again as soon as they get a
/// response, so they sent thousands of fetches per second.
#[tokio::test]
async fn deleted_topic_does_not_end_fetch_wait_early() {
    let mut fixture = start_with_acked_record();
    fixture.create_topic("idle", 1);
    fixture.delete_topic("t");
    assert!(fixture.stays_pending(11, &fetch_from_start_request(&["idle"], 500)));
    assert!(fixture.stays_pending(11, &fetch_from_start_request(&["t", "idle"], 500)));
    assert!(
        !fixture.stays_pending(11, &fetch_from_start_request(&["t"], 500)),
        "a fetch of only a deleted topic should not wait"
    );
    assert!(!fixture.stays_pending(11, &fetch_from_start_request(&["t", "idle"], 0)));
}

/// Regression test: a Java consumer of a deleted topic fetched 600 times a second.
#[tokio::test]
async fn fetch_session_reports_deleted_topic_once_and_then_waits() {
    let mut fixture = start_with_acked_record();
    fixture.delete_topic("t");
    let full_fetch = FetchRequest {
        session_epoch: 0,
        ..fetch_from_start_request(&["t"], 500)
    };
    let session_id = fixture.send(11, &full_fetch, |response| {
        assert_eq!(
            response.responses[0].partitions[0].error_code,
            ErrorCode::UnknownTopicOrPartition.code()
        );
        response.session_id
    });
    let again = FetchRequest {
        session_id,
        session_epoch: 1,
        ..fetch_from_start_request(&[], 500)
    };
    assert!(session_id != 0 && fixture.stays_pending(11, &again));
}

/// Regression test: produced bytes counted against the quota only once they were on disk. During a slow sync, a client
/// with many requests in flight could therefore write 1.4 times its quota.
#[tokio::test]
async fn records_count_against_quota_while_awaiting_sync() {
    let mut fixture = start_with_acked_record();
    let entity = EntityData {
        entity_type: "client-id".into(),
        entity_name: None,
        ..EntityData::default()
    };
    let ops = vec![OpData {
        key: "producer_byte_rate".into(),
        value: 1_000.0,
        ..OpData::default()
    }];
    let entries = vec![EntryData {
        entity: vec![entity],
        ops,
        ..EntryData::default()
    }];
    let limit = AlterClientQuotasRequest {
        entries,
        ..AlterClientQuotasRequest::default()
    };
    assert_eq!(
        fixture.send(1, &limit, |response| response.entries[0].error_code),
        0
    );
    let produce = |bytes: usize, acks| {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.append(&NewRecord {
            value: Some(&vec![7; bytes]),
            ..NewRecord::default()
        });
        let data = PartitionProduceData {
            records: Records::Bytes(batch.build().into()),
            ..Default::default()
        };
        let topic = TopicProduceData {
            name: "t".into(),
            partition_data: vec![data],
            ..TopicProduceData::default()
        };
        ProduceRequest {
            acks,
            timeout_ms: 30_000,
            topic_data: vec![topic],
            ..ProduceRequest::default()
        }
    };
    assert!(fixture.stays_pending(9, &produce(50_000, -1)));
    let wait_ms = fixture.send(9, &produce(1, 1), |response| response.throttle_time_ms);
    assert!((40_000..41_000).contains(&wait_ms), "{wait_ms}");
}

/// Regression test: WriteTxnMarkers responded with a group coordinator error code. A Kafka 4.4.0 transaction
/// coordinator that receives such a code never resends the marker, so the transaction never ends. This was observed
/// when nodes were killed during a migration.
#[tokio::test]
async fn txn_marker_for_offsets_partition_that_is_not_loaded_gets_retriable_error() {
    let (name, partition_indexes) = ("__consumer_offsets".into(), vec![0]);
    let topics = vec![WritableTxnMarkerTopic {
        name,
        partition_indexes,
        ..WritableTxnMarkerTopic::default()
    }];
    let markers = vec![WritableTxnMarker {
        topics,
        ..WritableTxnMarker::default()
    }];
    let request = WriteTxnMarkersRequest {
        markers,
        ..WriteTxnMarkersRequest::default()
    };
    let code = start_with_acked_record().send(1, &request, |response| {
        response.markers[0].topics[0].partitions[0].error_code
    });
    assert_eq!(code, ErrorCode::NotLeaderOrFollower.code());
}
