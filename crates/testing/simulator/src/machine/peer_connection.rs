//! One simulated connection between two machines, with its in-flight requests and their transfers over a slow link.

use crate::connection::SimConnection;
use crate::machine::slow_link::{SlowLink, Transfer};
use network::{PeerError, ProgressCallback, ResponseCallback};
use protocol::ApiKey;
use std::collections::VecDeque;
use std::time::Duration;
use types::MonotonicTime;

/// An in-flight request.
pub(super) struct InFlightPeerRequest {
    pub(super) key: ApiKey,
    pub(super) version: i16,
    /// How long the connection may make no progress.
    pub(super) timeout: Duration,
    pub(super) deadline: MonotonicTime,
    pub(super) on_progress: Option<ProgressCallback>,
    pub(super) on_response: ResponseCallback,
}

/// The directions of a connection that no network partition interrupts.
#[derive(Clone, Copy)]
pub(super) struct OpenDirections {
    pub(super) requests: bool,
    pub(super) responses: bool,
}

pub(super) struct SimPeerConnection {
    pub(super) to_machine: usize,
    /// The connection to the destination node. `None` if the destination is powered off and therefore never responds.
    pub(super) connection: Option<SimConnection>,
    pub(super) in_flight: VecDeque<InFlightPeerRequest>,
    pub(super) correlation: i32,
    /// The transfer of the next request, while the link is slow.
    pub(super) request_transfer: Option<Transfer>,
    /// The transfer of the next response, while the link is slow.
    pub(super) response_transfer: Option<Transfer>,
}

impl SimPeerConnection {
    /// Returns whether nothing can happen on this connection until the next request is sent.
    pub(super) fn is_idle(&self) -> bool {
        let Some(connection) = &self.connection else {
            return false;
        };

        self.in_flight.is_empty() && connection.is_idle() && !connection.is_finished()
    }

    /// Starts to transfer the next frames over a slow link, unless they are already on their way.
    pub(super) fn start_transfers(
        &mut self,
        now: MonotonicTime,
        link: &SlowLink,
        open: OpenDirections,
        has_records: bool,
    ) {
        let (request_bytes, response_bytes) = match &self.connection {
            Some(connection) => connection.next_frame_sizes(),
            None => (None, None),
        };

        match request_bytes {
            Some(bytes) if open.requests => {
                let start = || link.start_transfer(now, bytes, false);
                self.request_transfer.get_or_insert_with(start);
            }
            _ => self.request_transfer = None,
        }

        match response_bytes {
            Some(bytes) if open.responses => {
                let start = || link.start_transfer(now, bytes, has_records);
                self.response_transfer.get_or_insert_with(start);
            }
            _ => self.response_transfer = None,
        }
    }

    /// Restarts the timeouts of the in-flight requests if bytes of a response or of the oldest request have arrived, as
    /// the real transport does.
    pub(super) fn apply_progress(&mut self, now: MonotonicTime) {
        let Some(progressed_at) = self.last_progress(now) else {
            return;
        };

        let must_report = self
            .response_transfer
            .as_mut()
            .is_some_and(|transfer| transfer.take_due_report(now));

        for request in &mut self.in_flight {
            request.deadline = request.deadline.max(progressed_at.plus(request.timeout));

            if must_report && let Some(callback) = &request.on_progress {
                callback.report();
            }
        }
    }

    /// Returns when a byte of the next response or of the oldest request last arrived.
    fn last_progress(&self, now: MonotonicTime) -> Option<MonotonicTime> {
        let progress_of = |transfer: Option<Transfer>| transfer?.last_progress(now);
        let response_progress = progress_of(self.response_transfer);

        let is_sending_oldest = self
            .connection
            .as_ref()
            .is_some_and(|link| link.undelivered_requests() == self.in_flight.len());
        if is_sending_oldest {
            response_progress.max(progress_of(self.request_transfer))
        } else {
            response_progress
        }
    }

    /// Fails the in-flight requests. Returns the destination machine and the connection, if frames may still arrive.
    pub(super) fn close_with_error(self, error: &PeerError) -> Option<(usize, SimConnection)> {
        for request in self.in_flight {
            (request.on_response)(Err(error.clone()));
        }

        let connection = self.connection.filter(SimConnection::has_frame)?;
        Some((self.to_machine, connection))
    }
}
