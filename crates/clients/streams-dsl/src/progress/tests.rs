use super::{IDLE_TIMEOUT_MS, PartitionProgress, ProgressTracker};
use crate::runtime::context::STREAM_TIME;
use crate::{
    GlobalStores, Headers, InputRecord, JoinWindows, MemoryStore, Precedence, StateStore,
    StreamsBuilder, Task, TestDriver, TestRecord, TimeWindows, Topology,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::{Offset, PartitionId, Timestamp};

const NOW: Timestamp = Timestamp(1_000_000);

fn build(define: impl FnOnce(&StreamsBuilder)) -> Arc<Topology> {
    let topology = Topology::build("app", |builder| {
        builder.track_event_time(Vec::new());
        define(builder);
    });
    topology.expect("the topology should be valid")
}

fn topic_index(topology: &Topology, name: &str) -> usize {
    topology
        .topics()
        .iter()
        .position(|topic| **topic == *name)
        .expect("the topology should have the topic")
}

fn open(_: &str) -> Box<dyn StateStore> {
    Box::new(MemoryStore::default())
}

/// Returns the tracking task that reads `topic`.
fn task_reading(topology: &Arc<Topology>, topic: &str) -> Task {
    let topic = topic_index(topology, topic);
    let id = topology
        .subtopologies()
        .iter()
        .position(|part| part.sources.contains(&topic));
    let mut task = Task::new(
        topology,
        id.expect("a subtopology should read the topic"),
        PartitionId(0),
        &[],
        open,
    );
    task.track_event_time(false);
    task
}

fn process(
    task: &mut Task,
    topology: &Topology,
    (topic, offset): (&str, i64),
    record: &TestRecord,
) {
    let (key, value, timestamp) = (
        record.key.as_deref(),
        record.value.as_deref(),
        record.timestamp,
    );
    let incoming = InputRecord {
        offset: Offset(offset),
        timestamp,
        key,
        value,
        headers: Headers::NONE,
    };
    task.process(
        &GlobalStores::new(topology, open),
        topic_index(topology, topic),
        incoming,
        NOW,
    )
    .expect("the record should be processed");
}

fn record(value: &str, millis: i64) -> TestRecord {
    let (key, value) = (Some(b"key".to_vec()), Some(value.as_bytes().to_vec()));
    TestRecord {
        key,
        value,
        timestamp: Timestamp(millis),
        headers: Headers::default(),
    }
}

/// Removes a task's output, and returns the values that it wrote to the topic `out`.
fn results(task: &mut Task, topology: &Topology) -> Vec<String> {
    let (out, output) = (topic_index(topology, "out"), task.output());
    let values = output
        .records()
        .filter(|record| record.topic == out)
        .filter_map(|record| record.value);
    let values = values
        .map(|value| String::from_utf8_lossy(value).into_owned())
        .collect();
    output.clear();
    values
}

#[test]
fn watermark_waits_for_a_lagging_partition_but_not_for_an_idle_one() {
    let topology = build(|builder| {
        let words = builder
            .stream::<String, String>("in")
            .group_by(|_, word| word.clone());
        let _counts = words
            .windowed_by(TimeWindows::of_size(Duration::from_secs(1)))
            .count("counts");
    });
    let (source, clocks) = (
        topic_index(&topology, "in"),
        topology.event_time_clocks.expect("time should be tracked"),
    );
    let progress = |time: i64, end: i64| {
        let mut committed_clocks = vec![-1; topology.clock_count()];
        (
            committed_clocks[STREAM_TIME],
            committed_clocks[clocks.source(source)],
        ) = (time, time);
        PartitionProgress {
            committed: 10,
            end,
            clocks: committed_clocks,
        }
    };
    for (end, watermark, complete_until) in [(11, 100, 99), (10, 9_000, i64::MAX)] {
        let mut tracker = ProgressTracker::new(&topology, |_| 2).expect("time should be tracked");
        assert!(tracker.is_needed());
        let snapshot = BTreeMap::from([
            ((source, 0), progress(9_000, 10)),
            ((source, 1), progress(100, end)),
        ]);
        assert_eq!(
            tracker.update(snapshot.clone(), 0)[1].watermark,
            Timestamp(100)
        );
        assert_eq!(
            tracker.update(snapshot.clone(), IDLE_TIMEOUT_MS - 1)[1].watermark,
            Timestamp(100)
        );
        let bounds = tracker.update(snapshot, IDLE_TIMEOUT_MS)[1];
        assert_eq!(
            (bounds.watermark.0, bounds.complete_until.0),
            (watermark, complete_until)
        );
    }
    assert!(
        !ProgressTracker::new(&topology, |_| 1)
            .expect("time should be tracked")
            .is_needed()
    );
}

#[test]
fn stream_join_keeps_events_until_the_watermark_passes_them() {
    let topology = build(|builder| {
        let (left, right) = (
            builder.stream::<String, String>("left"),
            builder.stream::<String, String>("right"),
        );
        let windows =
            JoinWindows::of_time_difference(Duration::from_millis(10)).grace(Duration::ZERO);
        left.left_join(
            &right,
            |a, b| format!("{a}+{}", b.map_or("", String::as_str)),
            windows,
        )
        .to("out");
    });
    let (mut task, globals) = (
        task_reading(&topology, "left"),
        GlobalStores::new(&topology, open),
    );
    process(&mut task, &topology, ("left", 0), &record("a", 100));
    process(&mut task, &topology, ("left", 1), &record("b", 5_000));
    process(&mut task, &topology, ("right", 0), &record("x", 105));
    assert_eq!(results(&mut task, &topology), ["a+x"]);
    assert_eq!(
        task.advance_watermark(&globals, Timestamp(5_010), NOW),
        Ok(true)
    );
    assert!(results(&mut task, &topology).is_empty());
    assert_eq!(
        task.advance_watermark(&globals, Timestamp(5_011), NOW),
        Ok(true)
    );
    assert_eq!(results(&mut task, &topology), ["b+"]);
}

#[test]
fn ordered_repartition_joins_each_event_with_the_row_of_its_time() {
    let topology = build(|builder| {
        let read = |topic: &str, precedence| {
            builder
                .stream::<String, Option<String>>(topic)
                .repartition_in_order(topic, precedence)
        };
        let (events, rows) = (
            read("events", Precedence::Stream),
            read("rows", Precedence::Table).to_table("table"),
        );
        events
            .join_table(&rows, |event: &String, row: &String| {
                format!("{event}:{row}")
            })
            .to("out");
    });
    let mut driver = TestDriver::new(&topology);
    // The last update has an old timestamp, but must stay behind the one before it in its partition.
    let inputs = [
        ("events", "a", 10),
        ("events", "b", 30),
        ("rows", "1", 10),
        ("rows", "2", 20),
        ("rows", "3", 5),
    ];
    for (topic, value, millis) in inputs {
        driver
            .pipe_record(topic, record(value, millis))
            .expect("the record should be processed");
    }
    let (mut task, globals) = (
        task_reading(&topology, "app-rows-repartition"),
        GlobalStores::new(&topology, open),
    );
    for topic in ["app-events-repartition", "app-rows-repartition"] {
        for (offset, record) in (0..).zip(driver.read_records(topic)) {
            process(&mut task, &topology, (topic, offset), &record);
        }
    }
    assert_eq!(
        task.advance_watermark(&globals, Timestamp(30), NOW),
        Ok(false)
    );
    assert_eq!(
        task.release_buffered(&globals, Timestamp(29), 100, NOW, &mut |_, _, _| ()),
        Ok(4)
    );
    assert_eq!(results(&mut task, &topology), ["a:1"]);
    assert_eq!(
        task.release_buffered(&globals, Timestamp(30), 100, NOW, &mut |_, _, _| ()),
        Ok(1)
    );
    assert_eq!(
        (results(&mut task, &topology), task.newest_buffered()),
        (vec!["b:3".to_owned()], None)
    );
    assert_eq!(
        task.advance_watermark(&globals, Timestamp(30), NOW),
        Ok(true)
    );
}

#[test]
fn late_record_from_a_reorder_buffer_is_reported_with_its_own_time_and_value() {
    let topology = build(|builder| {
        let events = builder
            .stream::<String, Option<String>>("in")
            .repartition_in_order("in", Precedence::Stream);
        let windows = TimeWindows::of_size(Duration::from_secs(1)).grace(Duration::ZERO);
        let counts = events.group_by_key().windowed_by(windows).count("counts");
        counts
            .to_stream()
            .select_key(|_, _| "all".to_owned())
            .to("out");
    });
    let mut driver = TestDriver::new(&topology);
    for (value, millis) in [("on time", 5_000), ("late", 10)] {
        driver
            .pipe_record("in", record(value, millis))
            .expect("the record should be processed");
    }
    let (mut task, globals) = (
        task_reading(&topology, "app-in-repartition"),
        GlobalStores::new(&topology, open),
    );
    assert_eq!(
        task.advance_watermark(&globals, Timestamp(5_000), NOW),
        Ok(true)
    );
    for (offset, record) in (0..).zip(driver.read_records("app-in-repartition")) {
        process(
            &mut task,
            &topology,
            ("app-in-repartition", offset),
            &record,
        );
    }
    let mut skips = Vec::new();
    let released = task.release_buffered(
        &globals,
        Timestamp(5_000),
        100,
        NOW,
        &mut |_, record, skipped| {
            skips.push((
                record.timestamp.0,
                record.value.map(<[u8]>::to_vec),
                skipped.counts.to_string(),
            ));
        },
    );
    assert_eq!(
        (released, skips),
        (
            Ok(2),
            vec![(10, Some(b"late".to_vec()), "late=1".to_owned())]
        )
    );
}
