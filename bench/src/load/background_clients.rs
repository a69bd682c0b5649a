//! Background clients, which measure how a large operation affects other clients. Each sends one request at a time for
//! as long as the operation runs.

use super::stats::LoadStats;
use crate::connection::Connection;
use crate::wire::{Reader, batch, requests};
use conformance::error::{TestError, ensure};
use conformance::process::now;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A request that a background client sends repeatedly.
pub struct BackgroundRequest {
    /// The request's name in error messages.
    pub name: &'static str,
    /// The encoded request.
    pub request: Vec<u8>,
    /// The position of the error code in the response.
    pub error_code_position: usize,
}

/// Returns a Produce request for one record with acks=all.
pub fn single_record_produce_request(topic: &str) -> BackgroundRequest {
    // The error code follows the correlation ID, topic count, topic name, partition count and partition index.
    let error_code_position = 4 + 4 + 2 + topic.len() + 4 + 4;
    BackgroundRequest {
        name: "Produce",
        request: requests::produce_request(topic, -1, 0..1, &batch::batch_with_record_count(1, 200)),
        error_code_position,
    }
}

/// Runs `work` while each background client sends its request repeatedly. Returns the result of `work` and the
/// latencies that each client measured.
pub fn with_background_load<T>(
    address: &str,
    requests: &[BackgroundRequest],
    work: impl FnOnce() -> Result<T, TestError>,
) -> Result<(T, Vec<LoadStats>), TestError> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let stop = &stop;
        let threads: Vec<_> =
            requests.iter().map(|request| scope.spawn(move || request_loop(address, request, stop))).collect();
        let result = work();
        stop.store(true, Ordering::Relaxed);
        let counts = threads.into_iter().map(|thread| {
            thread.join().map_err(|_| TestError::Failed("a bystander's thread panicked".to_owned())).flatten()
        });
        let counts = counts.collect::<Result<Vec<_>, _>>()?;
        Ok((result?, counts))
    })
}

/// Sleeps for `time`. Pass this function as the `work` of [`with_background_load`] to measure the baseline latency of
/// the background clients.
#[expect(clippy::disallowed_methods, reason = "the node is measured in real time during the sleep")]
pub fn pause(time: Duration) -> Result<(), TestError> {
    std::thread::sleep(time);
    Ok(())
}

fn request_loop(address: &str, background: &BackgroundRequest, stop: &AtomicBool) -> Result<LoadStats, TestError> {
    let mut connection = Connection::open(address)?;
    let mut request = background.request.clone();
    let mut counts = LoadStats::default();
    while !stop.load(Ordering::Relaxed) {
        let sent = now();
        let error = Reader::error_code_at(connection.round_trip(&mut request)?, background.error_code_position)?;
        counts.record_request(request.len(), now() - sent);
        ensure(error == 0, || format!("{} returned error {error}", background.name))?;
    }
    Ok(counts)
}
