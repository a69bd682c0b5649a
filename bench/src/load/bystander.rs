//! Bystanders: clients that keep sending one request at a time while a broker runs a large operation for another
//! client.

use super::counts::Counts;
use crate::connection::Connection;
use crate::wire::{Reader, batch, requests};
use conformance::fault::{Fault, ensure};
use conformance::process::now;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A request that a bystander sends repeatedly.
pub struct Ask {
    /// The request's name in error messages.
    pub name: &'static str,
    /// The encoded request.
    pub request: Vec<u8>,
    /// The position of the error code in the response.
    pub error_at: usize,
}

/// Returns a Produce request for one record with acks=all.
pub fn one_record(topic: &str) -> Ask {
    // Correlation id, topics, name, partitions, index.
    let error_at = 4 + 4 + 2 + topic.len() + 4 + 4;
    Ask { name: "Produce", request: requests::produce(topic, -1, 0..1, &batch::records(1, 200)), error_at }
}

/// Runs `work` while every bystander sends requests. Returns the result of `work` and each bystander's latencies.
pub fn beside<T>(
    address: &str,
    asks: &[Ask],
    work: impl FnOnce() -> Result<T, Fault>,
) -> Result<(T, Vec<Counts>), Fault> {
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let over = &over;
        let threads: Vec<_> = asks.iter().map(|ask| scope.spawn(move || go_on(address, ask, over))).collect();
        let done = work();
        over.store(true, Ordering::Relaxed);
        let counts = threads.into_iter().map(|thread| {
            thread.join().map_err(|_| Fault::Failed("a bystander's thread panicked".to_owned())).flatten()
        });
        let counts = counts.collect::<Result<Vec<_>, _>>()?;
        Ok((done?, counts))
    })
}

/// Sleeps for `time`. Use it as the `work` to measure the bystanders' baseline latency.
#[expect(clippy::disallowed_methods, reason = "a node is measured meanwhile, in real time")]
pub fn pause(time: Duration) -> Result<(), Fault> {
    std::thread::sleep(time);
    Ok(())
}

fn go_on(address: &str, ask: &Ask, over: &AtomicBool) -> Result<Counts, Fault> {
    let mut connection = Connection::open(address)?;
    let mut request = ask.request.clone();
    let mut counts = Counts::default();
    while !over.load(Ordering::Relaxed) {
        let sent = now();
        let error = Reader::at_error(connection.ask(&mut request)?, ask.error_at)?;
        counts.add(request.len(), now() - sent);
        ensure(error == 0, || format!("{} answered error {error}", ask.name))?;
    }
    Ok(counts)
}
