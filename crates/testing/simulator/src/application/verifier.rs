//! Produces the words that the application counts, and finally verifies its output against the input topic.

use super::RETRY_BACKOFF;
use client::{
    Admin, Client, Consumer, ConsumerOptions, Isolation, NewTopic, Producer, ProducerOptions,
    ProducerRecord, Start,
};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;
use streams::Handle;
use tokio::sync::watch;
use types::{ErrorCode, SeededRng};

pub(super) const WORDS_TOPIC: &str = "words";
pub(super) const COUNTS_TOPIC: &str = "counts";
pub(super) const STATE_STORE_NAME: &str = "seen";
const PARTITION_COUNT: i32 = 2;
const VOCABULARY: [&str; 5] = ["to", "be", "or", "not", "question"];

/// The committed records of a topic: keys and values.
type Records = Vec<(Vec<u8>, Vec<u8>)>;

pub(super) struct WordCountVerifier {
    pub(super) rng: SeededRng,
    pub(super) handle: Rc<RefCell<Option<Handle>>>,
    pub(super) has_topics: watch::Sender<bool>,
    /// Whether the output must contain every intermediate count of each word. This is `true` if the application has no
    /// record cache, because a cache suppresses intermediate counts.
    pub(super) expects_intermediate_counts: bool,
}

impl WordCountVerifier {
    /// Produces words until `stop` is signaled, then waits for the application's output and verifies it. Returns the
    /// number of words, or an error that describes what is wrong with the output.
    pub(super) async fn run(
        mut self,
        client: Client,
        stop: watch::Receiver<bool>,
    ) -> Result<u64, String> {
        retry_until_ok(async || create_topics(&client).await).await;
        self.has_topics.send_replace(true);
        retry_until_ok(async || self.produce_words(&client, &stop).await).await;
        loop {
            let counts =
                retry_until_ok(async || read_committed_records(&client, COUNTS_TOPIC).await).await;
            // Read the input topic after the output topic, because a word may still be appended to the input after its
            // produce request has timed out.
            let words =
                retry_until_ok(async || read_committed_records(&client, WORDS_TOPIC).await).await;
            if self.is_complete(&words, &counts)? && self.stores_match_counts(&words).await? {
                return Ok(words.len() as u64);
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    async fn produce_words(
        &mut self,
        client: &Client,
        stop: &watch::Receiver<bool>,
    ) -> Result<(), client::Error> {
        let producer = Producer::new(client.clone(), ProducerOptions::default()).await?;
        while !*stop.borrow() {
            let word = VOCABULARY[self.rng.below(VOCABULARY.len() as u64) as usize].as_bytes();
            let partition = Some(self.rng.below(PARTITION_COUNT as u64) as i32);
            let record = ProducerRecord {
                partition,
                value: Some(word),
                timestamp_ms: Some(1),
                ..ProducerRecord::default()
            };
            producer.send(WORDS_TOPIC, &record).await?;
            tokio::time::sleep(Duration::from_millis(self.rng.below(100))).await;
        }
        producer.flush().await
    }

    /// Returns whether every word has reached its final count. Fails if a count is duplicated or too high.
    fn is_complete(&self, words: &Records, counts: &Records) -> Result<bool, String> {
        let mut newest = BTreeMap::<&[u8], i64>::new();
        for (word, count) in counts {
            let count = i64::from_be_bytes(
                count[..]
                    .try_into()
                    .map_err(|_| "a count should be 8 bytes")?,
            );
            let before = newest.insert(word, count).unwrap_or(0);
            if count <= before
                || count > occurrences(words, word)
                || (self.expects_intermediate_counts && count > before + 1)
            {
                let (times, word) = (occurrences(words, word), String::from_utf8_lossy(word));
                return Err(format!(
                    "the application counts {count} after {before} for `{word}`, which occurs {times} times"
                ));
            }
        }
        Ok(newest.values().sum::<i64>() == words.len() as i64)
    }

    /// Queries one application instance for the count of every word, including counts stored on other instances, and
    /// returns whether all counts are final. May return `false` for a while, because a state store can lag behind the
    /// committed output.
    async fn stores_match_counts(&self, words: &Records) -> Result<bool, String> {
        let Some(handle) = self.handle.borrow().clone() else {
            return Ok(false);
        };
        for word in VOCABULARY {
            let times = occurrences(words, word.as_bytes());
            match handle
                .query::<String, i64>(STATE_STORE_NAME, &word.to_owned())
                .await
                .map(Option::unwrap_or_default)
            {
                Ok(count) if count == times => {}
                Ok(count) if count > times => {
                    return Err(format!(
                        "a store counts {count} for `{word}`, which occurs only {times} times"
                    ));
                }
                _ => return Ok(false),
            }
        }
        Ok(true)
    }
}

fn occurrences(words: &Records, word: &[u8]) -> i64 {
    words.iter().filter(|(_, value)| value == word).count() as i64
}

/// Retries `attempt` until it succeeds. There is no timeout here, because the simulation itself reports a violation if
/// a process never finishes.
pub(crate) async fn retry_until_ok<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, client::Error>,
) -> T {
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(_) => tokio::time::sleep(RETRY_BACKOFF).await,
        }
    }
}

async fn create_topics(client: &Client) -> Result<(), client::Error> {
    for name in [WORDS_TOPIC, COUNTS_TOPIC] {
        let configs = [("retention.ms".to_owned(), "-1".to_owned())].into();
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(PARTITION_COUNT),
            configs,
            ..NewTopic::default()
        };
        match Admin::new(client.clone()).create_topic(&topic, false).await {
            Err(error) if error.code() != Some(ErrorCode::TopicAlreadyExists) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

async fn read_committed_records(client: &Client, topic: &str) -> Result<Records, client::Error> {
    let (isolation, mut all) = (Isolation::ReadCommitted, Records::new());
    for partition in 0..PARTITION_COUNT {
        let mut consumer = Consumer::new(
            client.clone(),
            ConsumerOptions {
                isolation,
                ..ConsumerOptions::default()
            },
        );
        consumer.assign(topic, partition, Start::Offset(0)).await?;
        let (_, end) = client.offset_range(topic, partition, isolation).await?;
        while consumer
            .position(topic, partition)
            .is_some_and(|position| position < end)
        {
            for records in consumer.poll().await? {
                records.for_each(&mut |record| {
                    all.push((
                        record.key.unwrap_or_default().to_vec(),
                        record.value.unwrap_or_default().to_vec(),
                    ));
                    ControlFlow::Continue(())
                })?;
            }
        }
    }
    Ok(all)
}
