//! Tests both transaction protocols: the requests sent to the coordinators, and the epochs and sequence numbers of the
//! batches.

use super::*;
use crate::{CommittedOffset, GroupMetadata, TransactionOptions};
use record::Batches;

fn transactional_options() -> ProducerOptions {
    let transactional = TransactionOptions {
        id: "mover".to_owned(),
        timeout: Duration::from_secs(60),
    };
    ProducerOptions {
        transactional: Some(transactional),
        ..one_record_per_batch_options()
    }
}

/// Returns the epoch and base sequence of each batch, and asserts that all are transactional.
fn batch_epochs_and_sequences(broker: &Rc<MockBroker>, partition: usize) -> Vec<(i16, i32)> {
    let state = broker.state.borrow();
    let seen = Batches::new(&state.partitions[partition].log).map(|batch| {
        let header = batch.expect("the batch should decode").header;
        assert!(header.is_transactional());
        (header.producer_epoch.0, header.base_sequence)
    });
    seen.collect()
}

async fn run_three_transactions(producer: &Producer) {
    producer
        .begin_transaction()
        .expect("no transaction should be open");
    send_numbers(producer, 0, 2).await;
    let offset = CommittedOffset {
        offset: 7,
        leader_epoch: -1,
        metadata: String::new(),
    };
    let offsets = BTreeMap::from([(("in".to_owned(), 3), offset)]);
    producer
        .commit_offsets(&GroupMetadata::without_members("readers"), &offsets)
        .await
        .expect("committed");
    producer.commit().await.expect("committed");
    producer
        .begin_transaction()
        .expect("the previous transaction should have ended");
    producer
        .commit()
        .await
        .expect("an empty transaction should commit");
    producer
        .begin_transaction()
        .expect("the previous transaction should have ended");
    send_numbers(producer, 2, 3).await;
    producer.flush().await.expect("appended");
    producer.abort().await.expect("aborted");
}

#[tokio::test]
async fn transaction_v2_adds_partitions_implicitly_and_bumps_epoch_per_transaction() {
    let prepare = |state: &mut crate::testing::MockBrokerState| state.transaction_version = 2;
    with_broker(1, prepare, async |client, broker| {
        let producer = Producer::new(client, transactional_options())
            .await
            .expect("the producer should be created");
        run_three_transactions(&producer).await;
        assert_eq!(
            broker.state.borrow().coordinator_requests,
            ["init", "readers has in-3 up to 7", "commit", "abort"]
        );
        assert_eq!(
            batch_epochs_and_sequences(&broker, 0),
            [(1, 0), (1, 1), (2, 0)]
        );
    })
    .await;
}

#[tokio::test]
async fn transaction_v1_sends_add_partitions_to_txn_before_producing() {
    let prepare = |state: &mut crate::testing::MockBrokerState| state.transaction_version = 1;
    with_broker(1, prepare, async |client, broker| {
        let producer = Producer::new(client, transactional_options())
            .await
            .expect("the producer should be created");
        run_three_transactions(&producer).await;
        let mut requests = broker.state.borrow().coordinator_requests.clone();
        // The group and the partition are added to the transaction concurrently, so their requests can arrive in any
        // order. Sort the requests before comparing them.
        requests[1..4].sort_unstable();
        let expected = [
            "init",
            "add readers",
            "add t-0",
            "readers has in-3 up to 7",
            "commit",
            "add t-0",
            "abort",
        ];
        assert_eq!(requests, expected);
        assert_eq!(
            batch_epochs_and_sequences(&broker, 0),
            [(1, 0), (1, 1), (1, 2)]
        );
        assert!(broker.state.borrow().versions_seen[&ApiKey::Produce.code()] <= 11);
    })
    .await;
}

/// A record that was never appended leaves a sequence gap, so the old epoch cannot be reused.
#[tokio::test]
async fn producer_continues_after_failed_transaction() {
    for transaction_version in [1, 2] {
        let prepare = |state: &mut crate::testing::MockBrokerState| {
            state.transaction_version = transaction_version;
            state.faults = VecDeque::from([ProduceFault::Code(ErrorCode::MessageTooLarge)]);
        };
        with_broker(1, prepare, async |client, broker| {
            let producer = Producer::new(client, transactional_options())
                .await
                .expect("the producer should be created");
            producer
                .begin_transaction()
                .expect("no transaction should be open");
            send_numbers(&producer, 0, 1).await;
            let error = producer
                .commit()
                .await
                .expect_err("the commit should fail because a record is missing");
            assert_eq!(error.code(), Some(ErrorCode::MessageTooLarge));
            assert!(
                producer.commit().await.is_err(),
                "a second commit should also fail"
            );
            producer.abort().await.expect("aborted");
            producer
                .begin_transaction()
                .expect("the previous transaction should have ended");
            send_numbers(&producer, 1, 2).await;
            producer.commit().await.expect("committed");
            assert_eq!(partition_values(&broker, 0), ["1"]);
            assert_eq!(batch_epochs_and_sequences(&broker, 0), [(2, 0)]);
        })
        .await;
    }
}

#[tokio::test]
async fn send_outside_transaction_is_rejected() {
    with_broker(
        1,
        |state| state.transaction_version = 2,
        async |client, broker| {
            let producer = Producer::new(client.clone(), transactional_options())
                .await
                .expect("the producer should be created");
            let record = ProducerRecord {
                value: Some(b"x"),
                ..ProducerRecord::default()
            };
            assert!(producer.send(TOPIC, &record).await.is_err());
            assert!(producer.commit().await.is_err() && producer.abort().await.is_err());
            producer
                .begin_transaction()
                .expect("no transaction should be open");
            assert!(
                producer.begin_transaction().is_err(),
                "only one transaction may be open at a time"
            );
            let plain = Producer::new(client.clone(), one_record_per_batch_options())
                .await
                .expect("the producer should be created");
            assert!(
                plain.begin_transaction().is_err(),
                "a producer without a transactional ID should not begin a transaction"
            );
            let hasty = ProducerOptions {
                acks: Acks::Leader,
                ..transactional_options()
            };
            assert!(
                Producer::new(client, hasty).await.is_err(),
                "transactions should require acks=all"
            );
            assert_eq!(broker.state.borrow().produce_count, 0);
        },
    )
    .await;
}
