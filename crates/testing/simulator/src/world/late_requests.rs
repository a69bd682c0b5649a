//! Requests that arrive after their client has abandoned the connection (KAFKA-17754, KAFKA-14402).

use super::Simulation;
use crate::negative_controls::InjectedBug;
use protocol::messages::end_txn_request::EndTxnRequest;
use protocol::wire::{Decode, Reader};
use protocol::{ApiKey, frame};

impl Simulation {
    /// Delivers the next frame of an abandoned connection, or drops the connection.
    pub(super) fn deliver_late_frame(&mut self, at: usize) {
        self.trace.record("late", [at as i64, 0, 0, 0]);
        let link = &mut self.abandoned_connections[at].link;
        if let Some(bytes) = link.next_frame()
            && let Some((version, mut end)) = end_txn(bytes)
        {
            let epoch = self.model.transactions.epochs[end.transactional_id.as_ref()];
            // In runs with an even seed, delay the EndTxn request until its producer has started the next transaction.
            // Random scheduling alone rarely delivers it that late.
            if epoch == end.producer_epoch
                && self.options.seed.is_multiple_of(2)
                && !self.is_final_phase
            {
                return;
            }
            if self.options.control == Some(InjectedBug::EndTxnEpochIgnored) {
                end.producer_epoch = epoch;
                // The response is never read, so the correlation ID does not matter.
                *bytes = frame::encode_request(ApiKey::EndTxn, version, 0, None, &end)
                    .expect("the request should encode in this version");
            }
        }
        if link.has_frame() && self.network.below(8) != 0 {
            link.deliver_request(&mut self.trace);
        } else {
            self.abandoned_connections.swap_remove(at);
        }
    }
}

/// Decodes a frame's version and request, if it is an EndTxn.
fn end_txn(bytes: &[u8]) -> Option<(i16, EndTxnRequest<'_>)> {
    let mut reader = Reader::new(&bytes[4..]);
    let header = frame::decode_request_header(&mut reader)
        .expect("the client's request header should decode");
    let read = || {
        EndTxnRequest::decode(&mut reader, header.version)
            .expect("the client's request should decode")
    };
    (ApiKey::from_code(header.key) == Some(ApiKey::EndTxn))
        .then(read)
        .map(|request| (header.version, request))
}
