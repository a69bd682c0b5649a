use super::{Ledger, Rotation};
use crate::clock;
use crate::request::{EncodedRequest, Layout, Shape};
use record::BatchView;
use std::num::{NonZeroU16, NonZeroUsize};
use std::time::{Duration, Instant};
use types::{ProducerEpoch, ProducerId, SeededRng, Timestamp};

const PRODUCER: ProducerId = ProducerId(7);
const SHAPE: Shape = Shape {
    request_batches: NonZeroUsize::new(2).expect("not zero"),
    batch_records: NonZeroU16::new(5).expect("not zero"),
    value_bytes: 10,
};

/// Returns a ledger with two requests, due 10 ms apart. The first is for partitions 4 and 7, the second for 1 and 4.
fn ledger_with_two_requests(start: Instant) -> Ledger {
    let mut ledger = Ledger::new(SHAPE, vec![1, 4, 7]);
    let rotation = Rotation {
        slots: 3,
        first_slot: 1,
    };
    ledger.add_producer(PRODUCER, rotation);

    for due_at in [start, start + Duration::from_millis(10)] {
        ledger
            .on_sending(PRODUCER, Some(due_at))
            .expect("the producer is known");
    }
    ledger
}

fn batch(base_sequence: i32) -> Vec<u8> {
    let batch = SHAPE.encode_batch((PRODUCER, ProducerEpoch(0)), &mut SeededRng::new(1));
    let layout = Layout {
        first_entry_at: 0,
        entry_bytes: 4 + batch.len(),
        batch_at: 4,
        batch_bytes: batch.len(),
    };

    let mut request = EncodedRequest::new([vec![0; 4], batch].concat(), layout);
    request.stamp([(0, base_sequence)].into_iter(), Timestamp(1))[4..].to_vec()
}

fn consume(ledger: &mut Ledger, partition: i32, batch: &[u8], now: Instant) -> Result<(), String> {
    let (batch, _) = BatchView::parse(batch).expect("the batch has a header");
    let result = ledger.on_consumed(partition, &batch, now);

    result.map_err(|error| error.to_string())
}

#[test]
fn latency_of_a_batch_starts_when_its_request_was_due() {
    let start = clock::now();
    let mut ledger = ledger_with_two_requests(start);

    for (partition, sequence, expected_ms) in [(1, 0, 20), (4, 0, 30), (4, 5, 20), (7, 0, 30)] {
        assert!(!ledger.is_settled());

        let now = start + Duration::from_millis(30);
        consume(&mut ledger, partition, &batch(sequence), now).unwrap();

        let latency_ms = ledger.take_latencies().percentile_ms(50).unwrap();
        assert_eq!(latency_ms as u32, expected_ms);
    }

    assert!(ledger.is_settled());
}

#[test]
fn repeated_reordered_unsent_and_damaged_batches_are_errors() {
    let now = clock::now();
    let mut ledger = ledger_with_two_requests(now);
    consume(&mut ledger, 7, &batch(0), now).unwrap();

    let mut damaged = batch(0);
    *damaged.last_mut().unwrap() ^= 1;

    for (partition, batch, problem) in [
        (7, batch(0), "repeated"),
        (4, batch(5), "out of order"),
        (7, batch(5), "never sent"),
        (4, damaged, "damaged"),
    ] {
        let error = consume(&mut ledger, partition, &batch, now).unwrap_err();
        assert!(error.contains(problem), "{error}");
    }
}
