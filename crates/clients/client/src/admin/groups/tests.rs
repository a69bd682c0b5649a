use super::{Admin, GroupLag, NextRecord, TopicPartition, extract_committed_offsets};
use crate::testing::{MockBrokerState, TOPIC, with_broker};
use protocol::messages::offset_fetch_response::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::BTreeMap;
use types::{ErrorCode, Timestamp};

/// Fills each partition with batches of two records. The record at offset n has timestamp 1000 * n.
fn fill_partitions(state: &mut MockBrokerState) {
    for partition in &mut state.partitions {
        for first in [0, 2, 4] {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            for offset in [first, first + 1] {
                let timestamp = Timestamp(offset * 1000);
                builder.append(&NewRecord {
                    timestamp,
                    value: Some(b"v"),
                    ..NewRecord::default()
                });
            }
            partition.push(&builder.build());
        }
    }
    state.partitions[1].start = 2;
    state.partitions[5].is_leaderless = true;
}

#[tokio::test]
async fn time_lag_uses_timestamp_of_next_record() {
    with_broker(6, fill_partitions, async |client, _| {
        let at = |partition: i32, offset: Option<i64>| ((TOPIC.to_owned(), partition), offset);
        let committed: BTreeMap<TopicPartition, Option<i64>> = [
            at(0, Some(3)),
            at(1, Some(1)),
            at(2, Some(6)),
            at(3, None),
            at(4, Some(9)),
            at(5, Some(2)),
            at(7, Some(1)),
        ]
        .into();
        let lags = Admin::new(client)
            .group_lag(&committed)
            .await
            .expect("the lag should be returned");
        let lag_of = |tp: (&str, i32)| lags[&(tp.0.to_owned(), tp.1)];
        let third = lag_of((TOPIC, 0));
        assert_eq!(
            third.next,
            NextRecord::Available {
                offset: 3,
                timestamp_ms: 3000
            }
        );
        assert_eq!(
            (third.records(), third.log_start, third.log_end),
            (Some(3), 0, 6)
        );
        assert_eq!(
            lag_of((TOPIC, 1)).next,
            NextRecord::Deleted {
                log_start_offset: 2
            }
        );
        assert_eq!(
            (lag_of((TOPIC, 2)).next, lag_of((TOPIC, 2)).records()),
            (NextRecord::CaughtUp, Some(0))
        );
        assert_eq!(
            (lag_of((TOPIC, 3)).next, lag_of((TOPIC, 3)).records()),
            (NextRecord::CaughtUp, None)
        );
        assert_eq!(
            lag_of((TOPIC, 4)).records(),
            Some(0),
            "a commit beyond the log end offset, as after a topic is re-created"
        );
        let offline = lag_of((TOPIC, 5));
        assert_eq!(
            (offline.next, offline.records(), offline.committed),
            (NextRecord::Unreachable, None, Some(2))
        );
        let deleted = GroupLag {
            committed: Some(1),
            log_start: -1,
            log_end: -1,
            next: NextRecord::CaughtUp,
        };
        assert_eq!(
            (lag_of((TOPIC, 7)), deleted.records()),
            (deleted, None),
            "a partition that does not exist"
        );
    })
    .await;
}

#[test]
fn offset_fetch_response_is_parsed_in_every_version() {
    let one = |partition_index, committed_offset| OffsetFetchResponsePartition {
        partition_index,
        committed_offset,
        metadata: Some("m".into()),
        ..OffsetFetchResponsePartition::default()
    };
    let topic = OffsetFetchResponseTopic {
        name: "t".into(),
        partitions: vec![one(0, 7), one(1, -1)],
        ..OffsetFetchResponseTopic::default()
    };
    let old = OffsetFetchResponse {
        topics: vec![topic],
        ..OffsetFetchResponse::default()
    };
    let partition = |error_code| OffsetFetchResponsePartitions {
        committed_offset: 7,
        error_code,
        metadata: Some("m".into()),
        ..OffsetFetchResponsePartitions::default()
    };
    let new = |group_code: i16, code: i16| {
        let topic = OffsetFetchResponseTopics {
            name: "t".into(),
            partitions: vec![partition(code)],
            ..OffsetFetchResponseTopics::default()
        };
        let topics = if group_code == 0 {
            vec![topic]
        } else {
            Vec::new()
        };
        let group = OffsetFetchResponseGroup {
            topics,
            error_code: group_code,
            ..OffsetFetchResponseGroup::default()
        };
        OffsetFetchResponse {
            groups: vec![group],
            ..OffsetFetchResponse::default()
        }
    };
    for response in [old, new(0, 0)] {
        let read =
            extract_committed_offsets("x", response).expect("the offsets should be extracted");
        let rows: Vec<_> = read
            .iter()
            .map(|(tp, offset)| (tp.1, offset.offset, offset.metadata.as_str()))
            .collect();
        assert_eq!(rows, [(0, 7, "m")]);
    }
    assert!(
        extract_committed_offsets("x", new(ErrorCode::GroupIdNotFound.code(), 0))
            .expect("nothing")
            .is_empty()
    );
    let result = extract_committed_offsets("x", new(0, ErrorCode::TopicAuthorizationFailed.code()))
        .expect_err("the partition error should be returned");
    assert_eq!(result.code(), Some(ErrorCode::TopicAuthorizationFailed));
}
