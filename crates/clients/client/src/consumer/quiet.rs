//! Waiting at partitions that are quiet: one request to a broker for all consumers of a client, where each would have
//! one of its own.
//!
//! A broker gets one question after another, each with all partitions that are waited at, and answers when one of them
//! has something new. It only says so much: the consumer then fetches as always. A consumer that comes while a question
//! is on its way is in the next one, and goes on to ask by itself until then.

use super::{ConsumerOptions, Isolation, Key, fetch, fetch_request, fetch_topics};
use crate::client::Client;
use crate::error::Error;
use network::ResponseFrame;
use parking_lot::Mutex;
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::fetch_response::PartitionData;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Duration;
use types::Uuid;

/// How long a broker may wait with its answer. A consumer that comes meanwhile asks by itself for so long.
const ROUND: Duration = Duration::from_secs(5);
/// The pause after an answer, for each partition that the next question has: a large one is not asked all the time.
const PAUSE_EACH: Duration = Duration::from_micros(10);

/// The stages of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The next question has its partitions.
    New,
    /// The question that is on its way has them.
    Asked,
    /// There is something to fetch.
    News,
}

struct Waiter {
    /// Where the consumer is in each partition.
    positions: BTreeMap<Key, i64>,
    stage: watch::Sender<Stage>,
}

#[derive(Default)]
struct Waiters {
    by_id: BTreeMap<u64, Waiter>,
    next_id: u64,
}

/// Brokers, each apart for those who read committed records only.
type Group = (i32, Isolation);

/// The waits of a client's consumers.
#[derive(Default)]
pub(crate) struct QuietNodes(Mutex<BTreeMap<Group, Waiters>>);

/// A consumer's wait at partitions of one broker. It ends with it.
pub(super) struct Wait {
    client: Client,
    group: Group,
    id: u64,
    stage: watch::Receiver<Stage>,
}

impl Wait {
    pub(super) fn begin(client: &Client, group: Group, positions: BTreeMap<Key, i64>) -> Wait {
        let (stage, stages) = watch::channel(Stage::New);
        let mut groups = client.quiet().0.lock();
        let is_first = !groups.contains_key(&group);
        let waiters = groups.entry(group).or_default();
        let id = waiters.next_id;
        waiters.next_id += 1;
        waiters.by_id.insert(id, Waiter { positions, stage });
        if is_first {
            tokio::spawn(ask(client.clone(), group));
        }
        drop(groups);
        Wait { client: client.clone(), group, id, stage: stages }
    }

    /// Whether the consumer need not ask by itself.
    pub(super) fn is_asked(&self) -> bool {
        *self.stage.borrow() != Stage::New
    }

    /// Returns when there may be something to fetch.
    pub(super) fn news(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stage = self.stage.clone();
        async move {
            // It fails when the wait has ended, and then the consumer asks again, too.
            let _ = stage.wait_for(|stage| *stage == Stage::News).await;
        }
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        if let Some(waiters) = self.client.quiet().0.lock().get_mut(&self.group) {
            waiters.by_id.remove(&self.id);
        }
    }
}

/// Asks a broker as long as somebody waits.
async fn ask(client: Client, group: Group) {
    let (node, isolation) = group;
    let lane = client.new_lane();
    while let Some(positions) = client.quiet().next_question(group) {
        let pause = PAUSE_EACH * u32::try_from(positions.len()).unwrap_or(u32::MAX);
        let (topics, ids) = fetch_topics(&client, &positions, 1);
        let options = ConsumerOptions { isolation, max_bytes: 1, ..ConsumerOptions::default() };
        let request = fetch_request(&options, topics, ROUND);
        let answer = fetch(&client, *lane, node, request, ROUND).await;
        match answer.and_then(|frame| news(&frame, &ids, isolation)) {
            Ok(ends) => client.quiet().tell(group, &ends),
            Err(error) => {
                tracing::debug!(%error, "the consumers of node {node} ask by themselves");
                client.quiet().tell_all(group);
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// The end of each partition as a reader sees it; the largest number for one that cannot be read.
fn news(
    frame: &ResponseFrame<FetchRequest<'static>>,
    ids: &BTreeMap<Uuid, Arc<str>>,
    isolation: Isolation,
) -> Result<BTreeMap<Key, i64>, Error> {
    let response = frame.decode()?;
    Error::check("cannot wait for records", response.error_code, None)?;
    let end = |data: &PartitionData<'_>| match (data.error_code, isolation) {
        (0, Isolation::ReadUncommitted) => data.high_watermark,
        (0, Isolation::ReadCommitted) => data.last_stable_offset,
        _ => i64::MAX,
    };
    let mut ends = BTreeMap::new();
    for topic in &response.responses {
        let name =
            if topic.topic.is_empty() { ids.get(&topic.topic_id).cloned() } else { Some(Arc::from(&*topic.topic)) };
        let Some(name) = name else { continue };
        ends.extend(topic.partitions.iter().map(|data| ((Arc::clone(&name), data.partition_index), end(data))));
    }
    Ok(ends)
}

impl QuietNodes {
    /// All partitions that are waited at, each from the first offset that somebody waits for; `None` when nobody waits
    /// any more.
    fn next_question(&self, group: Group) -> Option<BTreeMap<Key, i64>> {
        let mut groups = self.0.lock();
        let waiters = groups.get(&group).map(|waiters| &waiters.by_id).filter(|by_id| !by_id.is_empty());
        let Some(waiters) = waiters else {
            groups.remove(&group);
            return None;
        };
        let mut positions = BTreeMap::new();
        for waiter in waiters.values() {
            waiter.stage.send_replace(Stage::Asked);
            for (key, position) in &waiter.positions {
                let first = positions.entry(key.clone()).or_insert(*position);
                *first = (*first).min(*position);
            }
        }
        Some(positions)
    }

    /// Tells those who are not at the ends of their partitions.
    fn tell(&self, group: Group, ends: &BTreeMap<Key, i64>) {
        let has_news = |waiter: &Waiter| {
            let mut positions = waiter.positions.iter();
            positions.any(|(key, position)| ends.get(key).is_some_and(|end| end > position))
        };
        self.tell_those(group, has_news);
    }

    fn tell_all(&self, group: Group) {
        self.tell_those(group, |_| true);
    }

    fn tell_those(&self, group: Group, is_meant: impl Fn(&Waiter) -> bool) {
        let mut groups = self.0.lock();
        let Some(waiters) = groups.get_mut(&group) else { return };
        waiters.by_id.retain(|_, waiter| {
            let is_told = is_meant(waiter);
            if is_told {
                waiter.stage.send_replace(Stage::News);
            }
            !is_told
        });
    }
}
