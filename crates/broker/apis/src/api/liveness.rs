//! Delays responses that list brokers while one of those brokers seems to have died.
//!
//! When a broker dies, its clients immediately ask another broker for the new leader, before one can have been elected.
//! A response that still lists the dead broker would stall the client, because librdkafka waits a second or two before
//! it asks again.
//!
//! Each broker therefore keeps an idle connection to every other unfenced broker, which closes at the same moment as
//! the clients' connections. The other broker is then suspect until it accepts a new connection, the controller fences
//! it, or `SUSPICION_TIMEOUT` has passed. Responses wait only while a broker is suspect, and cause no traffic between
//! brokers. A broker that merely stops responding is not suspect; it is fenced when its session times out.

use crate::Broker;
use crate::request::caller::Caller;
use network::Reply;
use std::sync::Arc;
use std::time::Duration;

/// How long a response waits for the controller to fence a suspect broker. The wait is limited because the controller
/// may have died along with the broker.
const FENCING_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether there are other unfenced brokers that clients may be directed to.
pub fn has_other_brokers(broker: &Broker) -> bool {
    let image = broker.context.quorum.borrow_image();
    image
        .brokers()
        .any(|other| other.node() != broker.context.node_id && !other.is_fenced())
}

/// Returns whether a response that lists brokers should be sent with [`reply_without_suspects`].
pub(crate) fn has_suspect_brokers(broker: &Broker) -> bool {
    broker
        .broker_watches
        .has_suspects(&broker.context.quorum.borrow_image())
}

/// Calls `respond` once no broker is suspect, or after [`FENCING_TIMEOUT`].
pub(crate) fn reply_without_suspects(
    broker: &Arc<Broker>,
    caller: &Caller,
    respond: impl FnOnce(&Arc<Broker>, &Caller) -> Reply + 'static,
) -> Reply {
    let broker = Arc::clone(broker);
    let caller = caller.clone();

    Reply::Blocking(Box::pin(async move {
        let no_suspects = broker.broker_watches.wait_for_no_suspects(&broker.context);
        // After the timeout, an outdated response is better than none.
        let _in_time = caller.timers().timeout(FENCING_TIMEOUT, no_suspects).await;
        respond(&broker, &caller)
    }))
}
