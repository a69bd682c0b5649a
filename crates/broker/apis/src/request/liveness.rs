//! Answers that name brokers wait until those have shown that they live.
//!
//! A client whose broker has died asks another one for the new leader, and does so at once, before anybody can have
//! decided on one. An answer that still names the dead broker would hold the client up: librdkafka asks again only a
//! second or two later. So the answer waits for a sign of life from each of the other brokers, and for the controller's
//! decision about one that gives none. Requests that come meanwhile share the next round of signs.

use crate::Broker;
use crate::request::answer::awaited;
use crate::request::caller::Caller;
use network::{Address, Outbound, PeerError, Reply};
use parking_lot::Mutex;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::{Duration, Instant};

/// How long a broker may take for its sign. One that is silent for longer is believed to live: its session tells.
const SIGN_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the controller may take to decide about a broker that has gone. The controller may have gone with it.
const DECISION_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two rounds of signs while the controller has not decided.
const PAUSE: Duration = Duration::from_millis(5);

/// The requests that wait for signs of life.
#[derive(Default)]
pub struct LivenessProbes(Mutex<Rounds>);

#[derive(Default)]
struct Rounds {
    is_running: bool,
    waiting: Vec<oneshot::Sender<()>>,
}

impl LivenessProbes {
    /// Waits for a round that begins after this call. True when the caller has to run it.
    fn join(&self) -> (oneshot::Receiver<()>, bool) {
        let (told, is_over) = oneshot::channel();
        let mut rounds = self.0.lock();
        rounds.waiting.push(told);
        (is_over, !std::mem::replace(&mut rounds.is_running, true))
    }

    /// Those who wait for the next round; `None` when nobody does.
    fn next(&self) -> Option<Vec<oneshot::Sender<()>>> {
        let mut rounds = self.0.lock();
        rounds.is_running = !rounds.waiting.is_empty();
        rounds.is_running.then(|| std::mem::take(&mut rounds.waiting))
    }
}

/// Whether clients may be sent to other brokers, too.
pub fn has_others(broker: &Broker) -> bool {
    let image = broker.context.quorum.borrowed_image();
    image.brokers().any(|other| other.node() != broker.context.node_id && !other.is_fenced())
}

/// Gives the answer once every broker that it may name has shown that it lives.
pub(crate) fn once_settled(
    broker: &Arc<Broker>,
    caller: &Caller,
    answer: impl FnOnce(&Arc<Broker>, &Caller) -> Reply + 'static,
) -> Reply {
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Later(Box::pin(async move {
        let (is_over, is_first) = broker.living.join();
        if is_first {
            tokio::task::spawn_local(run(Arc::clone(&broker)));
        }
        // A round that takes longer than that has nothing new to say.
        let _in_time = caller.timers().within(2 * DECISION_TIMEOUT, is_over).await;
        let reply = answer(&broker, &caller);
        awaited(&caller, reply).await
    }))
}

/// One round after the other, while somebody waits.
async fn run(broker: Arc<Broker>) {
    while let Some(waiting) = broker.living.next() {
        let deadline = Instant::now() + DECISION_TIMEOUT;
        while !all_live(&broker).await && Instant::now() < deadline {
            tokio::time::sleep(PAUSE).await;
        }
        for told in waiting {
            let _has_gone = told.send(());
        }
    }
}

/// Asks every broker that serves, by the newest metadata, for something small.
async fn all_live(broker: &Broker) -> bool {
    let image = broker.context.image();
    let others = image.brokers().filter(|other| other.node() != broker.context.node_id && !other.is_fenced());
    let signs: Vec<_> = others
        .filter_map(|other| {
            let (host, port) = other.endpoint(&broker.context.inter_broker_listener)?;
            let request = Outbound::new(&ApiVersionsRequest::default(), 0, SIGN_TIMEOUT).ok()?;
            let (answered, answer) = oneshot::channel();
            let address = Address { host: host.to_owned(), port };
            broker.context.lanes.signs.ask(&address, request, Box::new(|outcome| drop(answered.send(outcome.err()))));
            Some(answer)
        })
        .collect();
    let mut all_live = true;
    for sign in signs {
        all_live &= !matches!(sign.await, Ok(Some(PeerError::Gone | PeerError::Broken(_))));
    }
    all_live
}
