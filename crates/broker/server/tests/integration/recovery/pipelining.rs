//! Pipelined `acks=1` batches share one write. None of them is acknowledged before that write succeeds.

use super::{STORAGE_ERROR, SteppedNodeFixture, format_storage};
use network::Reply;
use partition_log::{Disk, DiskFault, FaultyMemDisk};
use protocol::frame::{decode_response_header, encode_request};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::produce_response::ProduceResponse;
use protocol::wire::{Decode, Reader, Records, Request};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

const PRODUCE_VERSION: i16 = 11;

/// Starts a node with one batch in `t-0` that has been written but not yet synced to disk.
fn start_with_uncommitted_batch(disk: &FaultyMemDisk) -> SteppedNodeFixture {
    format_storage(disk, &["/d1"]);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &["/d1"]);
    fixture.create_topic("t", 1);
    assert_eq!(fixture.produce("t", 1, 1), [0]);
    fixture
}

fn segment_bytes(disk: &FaultyMemDisk) -> u64 {
    disk.file_len(Path::new("/d1/t-0/00000000000000000000.log"))
        .expect("the segment should exist")
}

/// Sends a one-record batch with `acks=1`, and polls its response once, as a connection would. `is_followed` simulates
/// a client whose next request has already started to arrive.
fn send_batch(fixture: &mut SteppedNodeFixture, is_followed: bool) -> Reply {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord {
        value: Some(&[7; 100]),
        ..NewRecord::default()
    });
    let data = PartitionProduceData {
        records: Records::Bytes(builder.build().into()),
        ..Default::default()
    };
    let topic = TopicProduceData {
        name: "t".into(),
        partition_data: vec![data],
        ..TopicProduceData::default()
    };
    let request = ProduceRequest {
        acks: 1,
        topic_data: vec![topic],
        ..ProduceRequest::default()
    };
    let frame = encode_request(ProduceRequest::KEY, PRODUCE_VERSION, 7, None, &request)
        .expect("the request should encode");
    fixture.connection.set_pipelined(is_followed);
    let mut reply = fixture.connection.send_frame(&frame[4..]);
    if let Reply::Deferred(pending) = &mut reply {
        assert!(
            pending
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
    }
    reply
}

/// Polls a reply and returns its error code and base offset.
fn poll_response(reply: Reply) -> (i16, i64) {
    let outgoing = match reply {
        Reply::Ready(outgoing) => outgoing,
        Reply::Deferred(mut pending) => match pending
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(outgoing) => outgoing.expect("the request should get a response"),
            Poll::Pending => panic!("an acks=1 response should not wait"),
        },
        other => panic!("{other:?}"),
    };
    let mut reader = Reader::new(&outgoing.bytes[4..]);
    decode_response_header(&mut reader, ProduceRequest::KEY, PRODUCE_VERSION)
        .expect("the response header should decode");
    let response =
        ProduceResponse::decode(&mut reader, PRODUCE_VERSION).expect("the response should decode");
    let partition = &response.responses[0].partition_responses[0];
    (partition.error_code, partition.base_offset)
}

#[tokio::test]
async fn buffered_batch_is_written_before_it_is_acknowledged() {
    let disk = FaultyMemDisk::new(1);
    let mut fixture = start_with_uncommitted_batch(&disk);
    let batch_bytes = segment_bytes(&disk);
    let [first, second] = [(); 2].map(|()| send_batch(&mut fixture, true));
    assert_eq!(
        segment_bytes(&disk),
        batch_bytes,
        "both batches should still be buffered"
    );
    assert_eq!(poll_response(first), (0, 1));
    assert_eq!(segment_bytes(&disk), 3 * batch_bytes);
    assert_eq!(poll_response(second), (0, 2));
}

#[tokio::test]
async fn failed_shared_write_acknowledges_none_of_its_batches() {
    for fault in [DiskFault::Write, DiskFault::ShortWrite] {
        // Pipelined batches share one disk write. If no further request follows the last batch, appending that batch
        // triggers the write. Otherwise polling the first response triggers it. Test both cases.
        for is_last_followed in [false, true] {
            let disk = FaultyMemDisk::new(1);
            let mut fixture = start_with_uncommitted_batch(&disk);
            disk.inject_fault(fault, 0);
            let replies = [true, true, is_last_followed]
                .map(|is_followed| send_batch(&mut fixture, is_followed));
            assert_eq!(
                replies.map(poll_response),
                [(STORAGE_ERROR, -1); 3],
                "{fault:?}, {is_last_followed}"
            );
            fixture.advance_millis(1);
            assert!(fixture.node.partitions().iter().all(|view| view.is_offline));
        }
    }
}
