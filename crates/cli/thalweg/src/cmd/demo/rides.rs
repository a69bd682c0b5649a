//! The demo's ride events, their producers and consumers, and verification.
//!
//! Every event is computed from its key and sequence number, so consumers know what to expect: each key's events in
//! order, with none lost, duplicated or modified.

use cli_common::output::Failure;
use cli_common::runtime::block_on;
use client::{
    Admin, Client, ClientOptions, Consumer, ConsumerOptions, Isolation, NewTopic, Producer,
    ProducerOptions, ProducerRecord, Start, partition_for_key,
};
use record::{Codec, Compression};
use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::ops::ControlFlow;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::SeededRng;

const CITIES: [&str; 12] = [
    "Amsterdam",
    "Berlin",
    "Bogota",
    "Cairo",
    "Jakarta",
    "Lagos",
    "Lima",
    "Lyon",
    "Mumbai",
    "Osaka",
    "Seattle",
    "Sydney",
];
const ZONE_COUNT: u64 = 40;
/// The number of distinct record keys. There is one key for each zone of each simulated city.
const KEY_COUNT: usize = CITIES.len() * ZONE_COUNT as usize;
/// The time span that the event timestamps cover: the hour before the demo started. The timestamps must be recent,
/// because retention would soon delete older records.
const EVENTS_SPAN_MS: u64 = 3_600_000;
/// Consumers fail if no records arrive for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Parameters of a demo run.
#[derive(Clone, Debug)]
pub(super) struct DemoPlan {
    pub(super) bootstrap: String,
    pub(super) topic: String,
    pub(super) partitions: i32,
    pub(super) records: u64,
    pub(super) producers: usize,
    pub(super) consumer_count: usize,
    /// Start time in milliseconds since the Unix epoch.
    pub(super) start_ms: u64,
    /// The replication factor.
    pub(super) replicas: i16,
    /// Configs used when creating the topic.
    pub(super) configs: &'static [(&'static str, &'static str)],
    /// Counts the events that were handed to a producer.
    pub(super) progress: indicatif::ProgressBar,
}

/// Results of producing and verifying the events.
#[derive(Debug)]
pub(super) struct RidesReport {
    /// The offset of the first demo event in each partition.
    pub(super) start_offsets: BTreeMap<i32, i64>,
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) produce_seconds: f64,
    pub(super) consume_seconds: f64,
}

impl DemoPlan {
    /// Returns the timestamp of the event with sequence number `number`, in milliseconds since the Unix epoch. Each key
    /// numbers its events separately.
    fn event_ms(&self, number: u64) -> u64 {
        let events_per_key = event_count_for_key(self.records, KEY_COUNT, 0).max(1);
        self.start_ms.saturating_sub(EVENTS_SPAN_MS) + number * EVENTS_SPAN_MS / events_per_key
    }

    /// Returns the key and value of the first event.
    pub(super) fn first_event(&self) -> (String, String) {
        let mut value = String::new();
        self.write_event(&mut value, 0, 0);
        (event_keys().swap_remove(0), value)
    }

    /// Writes the event with the given key index and sequence number to `out` as JSON.
    fn write_event(&self, out: &mut String, key: usize, number: u64) {
        let mut rng = SeededRng::new((key as u64) << 40 | number);
        let demand = rng.below(200);
        let supply = 1 + rng.below(150);
        let city = CITIES[key / ZONE_COUNT as usize];
        let zone = key as u64 % ZONE_COUNT;
        let time = self.event_ms(number);

        out.clear();
        let _ = write!(
            out,
            r#"{{"city":"{city}","zone":{zone},"event":{number},"demand":{demand},"supply":{supply},"time":{time}}}"#
        );
    }
}

fn event_keys() -> Vec<String> {
    CITIES
        .iter()
        .flat_map(|city| (0..ZONE_COUNT).map(move |zone| format!("{city}/{zone}")))
        .collect()
}

/// Returns how many events the key with index `key` gets when `records` events are spread over `keys` keys.
fn event_count_for_key(records: u64, keys: usize, key: usize) -> u64 {
    let even_share = records / keys as u64;
    let remainder = records % keys as u64;

    if (key as u64) < remainder {
        even_share + 1
    } else {
        even_share
    }
}

/// Runs the producers and consumers on their own threads, and checks that each event has arrived exactly once.
pub(super) fn run(plan: &DemoPlan) -> Result<RidesReport, Failure> {
    let plan = Arc::new(plan.clone());
    let start_offsets = Arc::new(block_on(prepare_topic(&plan))?);

    let started = Instant::now();
    let readers = spawn_consumers(&plan, &start_offsets)?;
    let writers = spawn_threads(plan.producers, "producer", |index| {
        let plan = Arc::clone(&plan);
        move || block_on(run_producer(&plan, index))
    })?;

    let bytes = join_threads(writers)?.into_iter().sum();
    let produce_seconds = started.elapsed().as_secs_f64();
    let records: u64 = join_threads(readers)?.into_iter().sum();
    let consume_seconds = started.elapsed().as_secs_f64();

    block_on(check_end_offsets(&plan, &start_offsets))?;
    let start_offsets = BTreeMap::clone(&start_offsets);
    Ok(RidesReport {
        start_offsets,
        records,
        bytes,
        produce_seconds,
        consume_seconds,
    })
}

/// Reads and verifies all events again. Returns the number read.
pub(super) fn reread_events(plan: &DemoPlan, report: &RidesReport) -> Result<u64, Failure> {
    let plan = Arc::new(plan.clone());
    let start_offsets = Arc::new(report.start_offsets.clone());

    let readers = spawn_consumers(&plan, &start_offsets)?;
    Ok(join_threads(readers)?.into_iter().sum())
}

fn spawn_consumers(
    plan: &Arc<DemoPlan>,
    start_offsets: &Arc<BTreeMap<i32, i64>>,
) -> Result<ThreadHandles<u64>, Failure> {
    spawn_threads(plan.consumer_count, "consumer", |index| {
        let plan = Arc::clone(plan);
        let start_offsets = Arc::clone(start_offsets);
        move || block_on(run_consumer(&plan, &start_offsets, index))
    })
}

type ThreadHandles<T> = Vec<std::thread::JoinHandle<Result<T, Failure>>>;

fn spawn_threads<T, F>(
    count: usize,
    name: &str,
    job: impl Fn(usize) -> F,
) -> Result<ThreadHandles<T>, Failure>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T, Failure> + Send + 'static,
{
    let spawn = |index| {
        let thread = std::thread::Builder::new()
            .name(format!("{name}-{index}"))
            .spawn(job(index));
        thread.map_err(|error| Failure::msg(format!("cannot start a thread: {error}")))
    };
    (0..count).map(spawn).collect()
}

fn join_threads<T>(threads: ThreadHandles<T>) -> Result<Vec<T>, Failure> {
    let ended = |thread: std::thread::JoinHandle<Result<T, Failure>>| {
        thread
            .join()
            .unwrap_or_else(|_| Err(Failure::msg("internal error: a demo thread panicked")))
    };
    threads.into_iter().map(ended).collect()
}

async fn connect(plan: &DemoPlan) -> Result<Client, Failure> {
    Ok(Client::connect(&plan.bootstrap, ClientOptions::default()).await?)
}

/// Creates a topic if it does not exist. A replicated topic gets `min.insync.replicas=2`.
pub(super) async fn ensure_topic(
    client: &Client,
    name: &str,
    partitions: i32,
    replicas: i16,
) -> Result<(), Failure> {
    ensure_topic_with(client, name, partitions, replicas, &[]).await
}

/// Creates a topic with `configs` and a `min.insync.replicas` of up to 2, unless it exists.
async fn ensure_topic_with(
    client: &Client,
    name: &str,
    partitions: i32,
    replicas: i16,
    configs: &[(&str, &str)],
) -> Result<(), Failure> {
    let mut topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(partitions),
        replication_factor: Some(replicas),
        ..NewTopic::default()
    };
    for (name, value) in configs {
        topic
            .configs
            .insert((*name).to_owned(), (*value).to_owned());
    }
    let min_isr = replicas.min(2).to_string();
    topic
        .configs
        .insert("min.insync.replicas".to_owned(), min_isr);

    match Admin::new(client.clone()).create_topic(&topic, false).await {
        Err(error) if error.code() != Some(types::ErrorCode::TopicAlreadyExists) => {
            Err(error.into())
        }
        _ => Ok(()),
    }
}

/// Creates the topic if needed, and returns each partition's current end offset. The demo's events will start at these
/// offsets.
async fn prepare_topic(plan: &DemoPlan) -> Result<BTreeMap<i32, i64>, Failure> {
    let client = connect(plan).await?;
    ensure_topic_with(
        &client,
        &plan.topic,
        plan.partitions,
        plan.replicas,
        plan.configs,
    )
    .await?;
    end_offsets(&client, plan).await
}

async fn end_offsets(client: &Client, plan: &DemoPlan) -> Result<BTreeMap<i32, i64>, Failure> {
    let described = client.refresh_topic(&plan.topic, true).await?;
    let mut ends = BTreeMap::new();
    for partition in &described.partitions {
        let (_, end) = client
            .offset_range(&plan.topic, partition.partition, Isolation::ReadUncommitted)
            .await?;
        ends.insert(partition.partition, end);
    }
    Ok(ends)
}

/// Runs producer number `index`, which sends the events for its share of the keys. The keys are divided round-robin
/// among the producers. Returns the number of bytes sent.
async fn run_producer(plan: &DemoPlan, index: usize) -> Result<u64, Failure> {
    let options = ProducerOptions {
        batch_bytes: 128 * 1024,
        compression: Compression::new(Codec::Lz4),
        linger: Duration::from_millis(10),
        ..ProducerOptions::default()
    };
    let producer = Producer::new(connect(plan).await?, options).await?;

    let keys = event_keys();
    let mut value = String::new();
    let mut bytes = 0;
    // No key has more events than key 0, so its count bounds the loop.
    for number in 0..event_count_for_key(plan.records, keys.len(), 0) {
        for (key, name) in keys.iter().enumerate() {
            let is_assigned = key % plan.producers == index;
            if !is_assigned || number >= event_count_for_key(plan.records, keys.len(), key) {
                continue;
            }

            plan.write_event(&mut value, key, number);
            bytes += (name.len() + value.len()) as u64;
            let record = ProducerRecord {
                key: Some(name.as_bytes()),
                value: Some(value.as_bytes()),
                timestamp_ms: Some(plan.event_ms(number) as i64),
                ..ProducerRecord::default()
            };
            producer.send(&plan.topic, &record).await?;
            plan.progress.inc(1);
        }
    }

    producer.flush().await?;
    Ok(bytes)
}

/// Verifies the events that one consumer receives.
struct EventVerifier<'a> {
    plan: &'a DemoPlan,
    /// For each key, its index and the sequence number of its next event.
    next: HashMap<Vec<u8>, (usize, u64)>,
    missing_event_count: u64,
    expected: String,
    error: Option<String>,
}

impl<'a> EventVerifier<'a> {
    /// Expects the events of the keys in those of `partition_count` partitions for which `is_assigned` holds.
    fn new(
        plan: &'a DemoPlan,
        partition_count: usize,
        is_assigned: impl Fn(i32) -> bool,
    ) -> EventVerifier<'a> {
        let mut next = HashMap::new();
        let mut missing_event_count = 0;
        for (index, key) in event_keys().into_iter().enumerate() {
            if is_assigned(partition_for_key(key.as_bytes(), partition_count)) {
                next.insert(key.into_bytes(), (index, 0));
                missing_event_count += event_count_for_key(plan.records, KEY_COUNT, index);
            }
        }

        EventVerifier {
            plan,
            next,
            missing_event_count,
            expected: String::new(),
            error: None,
        }
    }

    /// Verifies fetched records, up to the first wrong one.
    fn verify_records(&mut self, records: &client::PartitionRecords) -> Result<(), Failure> {
        records.for_each(&mut |record| {
            self.verify_event(
                record.key.unwrap_or_default(),
                record.value.unwrap_or_default(),
            );
            if self.error.is_some() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        Ok(())
    }

    fn verify_event(&mut self, key: &[u8], value: &[u8]) {
        let name = String::from_utf8_lossy(key);
        let Some((index, number)) = self.next.get_mut(key) else {
            self.error = Some(format!("key {name} arrived on the wrong partition"));
            return;
        };

        self.plan.write_event(&mut self.expected, *index, *number);
        if value != self.expected.as_bytes() {
            let got = String::from_utf8_lossy(value);
            self.error = Some(format!("key {name}: expected event {number}, got: {got}"));
            return;
        }

        *number += 1;
        self.missing_event_count = self.missing_event_count.saturating_sub(1);
    }
}

/// Runs consumer number `index`, which reads its share of the partitions until all of their events have arrived. The
/// partitions are divided round-robin among the consumers. Returns the number of events read.
async fn run_consumer(
    plan: &DemoPlan,
    starts: &BTreeMap<i32, i64>,
    index: usize,
) -> Result<u64, Failure> {
    let mut consumer = Consumer::new(connect(plan).await?, ConsumerOptions::default());
    let is_assigned = |partition: i32| partition as usize % plan.consumer_count == index;

    let mut verifier = EventVerifier::new(plan, starts.len(), is_assigned);
    let expected = verifier.missing_event_count;
    if expected == 0 {
        return Ok(0);
    }

    for (partition, start) in starts {
        if is_assigned(*partition) {
            consumer
                .assign(&plan.topic, *partition, Start::Offset(*start))
                .await?;
        }
    }

    while verifier.missing_event_count > 0 {
        let Ok(polled) = tokio::time::timeout(IDLE_TIMEOUT, consumer.poll()).await else {
            return Err(Failure::msg(format!(
                "{} events are still missing after waiting {} s",
                verifier.missing_event_count,
                IDLE_TIMEOUT.as_secs()
            )));
        };

        for records in polled? {
            verifier.verify_records(&records)?;
        }
        if let Some(error) = verifier.error {
            return Err(Failure::msg(error));
        }
    }

    Ok(expected)
}

/// Checks that exactly as many records were appended as events were sent.
async fn check_end_offsets(plan: &DemoPlan, starts: &BTreeMap<i32, i64>) -> Result<(), Failure> {
    let ends = end_offsets(&connect(plan).await?, plan).await?;
    let appended: i64 = ends
        .iter()
        .map(|(partition, end)| end - starts.get(partition).copied().unwrap_or(0))
        .sum();
    if appended.unsigned_abs() == plan.records {
        return Ok(());
    }
    Err(Failure::msg(format!(
        "{} events were sent, but {appended} records were appended",
        plan.records
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_counts_per_key_sum_to_total() {
        for records in [1, 479, 480, 481, 1_000_000] {
            let keys = event_keys();
            let total: u64 = (0..keys.len())
                .map(|key| event_count_for_key(records, keys.len(), key))
                .sum();
            assert_eq!(total, records);
        }
    }

    fn demo_plan(records: u64) -> DemoPlan {
        let (bootstrap, topic) = (String::new(), String::new());
        DemoPlan {
            bootstrap,
            topic,
            partitions: 1,
            records,
            producers: 1,
            consumer_count: 1,
            start_ms: 1_800_000_000_000,
            replicas: 1,
            configs: &[],
            progress: indicatif::ProgressBar::hidden(),
        }
    }

    /// Regression test: event timestamps used to be based on a fixed date in the past, so retention deleted the events
    /// five minutes after the demo.
    #[test]
    fn event_timestamps_are_within_the_last_hour() {
        for records in [1, 480, 481, 1_000_000, 10_000_000_000] {
            let plan = demo_plan(records);
            let last = event_count_for_key(records, KEY_COUNT, 0) - 1;
            let age = |number| plan.start_ms - plan.event_ms(number);
            assert_eq!(age(0), EVENTS_SPAN_MS, "{records}");
            assert!(
                (1..=EVENTS_SPAN_MS).contains(&age(last)),
                "{records}: {}",
                age(last)
            );
        }
    }

    #[test]
    fn verifier_detects_lost_duplicated_and_modified_events() {
        let plan = demo_plan(1_000);
        let event = |number| {
            let mut text = String::new();
            plan.write_event(&mut text, 3, number);
            text.into_bytes()
        };
        let check = |events: &[Vec<u8>]| {
            let next = HashMap::from([(b"k".to_vec(), (3, 0))]);
            let (missing_event_count, expected) = (events.len() as u64, String::new());
            let mut check = EventVerifier {
                plan: &plan,
                next,
                missing_event_count,
                expected,
                error: None,
            };
            events
                .iter()
                .for_each(|event| check.verify_event(b"k", event));
            check.error
        };
        assert_eq!(check(&[event(0), event(1), event(2)]), None);
        assert!(check(&[event(0), event(2)]).is_some());
        assert!(check(&[event(0), event(0)]).is_some());
        assert!(check(&[event(1), event(0)]).is_some());
        let mut changed = event(0);
        changed[20] ^= 1;
        assert!(check(&[changed]).is_some());
    }
}
