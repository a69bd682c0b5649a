//! A task with a record cache emits each row once per commit, no matter how many records changed it.

use thalweg_streams_dsl::{
    GlobalStores, Headers, InputRecord, MemoryStore, StateStore, Task, Topology,
};
use types::{Offset, PartitionId, Timestamp};

fn process_key(task: &mut Task, globals: &GlobalStores, topology: &Topology, key: &str) {
    let events = topology
        .topics()
        .iter()
        .position(|topic| **topic == *"events")
        .expect("the topology should read the topic");
    let (key, value, headers) = (Some(key.as_bytes()), Some(&b"value"[..]), Headers::NONE);
    let incoming = InputRecord {
        offset: Offset::ZERO,
        timestamp: Timestamp(1),
        key,
        value,
        headers,
    };
    task.process(globals, events, incoming, Timestamp(1))
        .expect("the record should decode");
}

/// Drains the task's output and returns the topic name and value of each record. The values are decoded as `i64`
/// counts.
fn output_topics_and_counts(task: &mut Task, topology: &Topology) -> Vec<(String, i64)> {
    let number = |value: Option<&[u8]>| {
        value
            .and_then(|value| value.try_into().ok())
            .map_or(-1, i64::from_be_bytes)
    };
    let records = task.output().records();
    let written = records
        .map(|record| {
            (
                topology.topics()[record.topic].to_string(),
                number(record.value),
            )
        })
        .collect();
    task.output().clear();
    written
}

#[test]
fn cached_row_is_emitted_once_per_commit() {
    let topology = Topology::build("app", |builder| {
        builder
            .stream::<String, String>("events")
            .group_by_key()
            .count("counts")
            .to_stream()
            .to("out");
    });
    let topology = topology.expect("the topology should be valid");
    let open = |_: &str| Box::new(MemoryStore::default()) as Box<dyn StateStore>;
    let globals = GlobalStores::new(&topology, open);
    let mut task = Task::new(&topology, 0, PartitionId(0), &[], open);
    task.enable_record_cache();
    for key in ["a", "b", "a", "a"] {
        process_key(&mut task, &globals, &topology, key);
    }
    assert_eq!(
        (
            output_topics_and_counts(&mut task, &topology),
            task.cached_change_count()
        ),
        (vec![], 2)
    );
    task.flush(&globals, Timestamp(1))
        .expect("the stored rows should decode");
    task.commit(|_| Offset::ZERO);
    let both = |count| {
        [
            ("app-counts-changelog".to_owned(), count),
            ("out".to_owned(), count),
        ]
    };
    assert_eq!(
        output_topics_and_counts(&mut task, &topology),
        [both(1), both(3)].concat()
    );
    // An abort discards the cached changes.
    process_key(&mut task, &globals, &topology, "a");
    task.abort();
    task.flush(&globals, Timestamp(1))
        .expect("the stored rows should decode");
    assert_eq!(output_topics_and_counts(&mut task, &topology), []);
    process_key(&mut task, &globals, &topology, "a");
    task.flush(&globals, Timestamp(1))
        .expect("the stored rows should decode");
    assert_eq!(output_topics_and_counts(&mut task, &topology), both(4));
}
