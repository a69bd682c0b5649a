//! Frames that arrive after their client has given their connection up (KAFKA-17754, KAFKA-14402).

use super::World;
use crate::controls::Control;
use protocol::messages::end_txn_request::EndTxnRequest;
use protocol::wire::{Decode, Reader};
use protocol::{ApiKey, frame};

impl World {
    /// The next frame of such a connection arrives, or the connection ends.
    pub(super) fn late(&mut self, at: usize) {
        self.trace.note("late", [at as i64, 0, 0, 0]);
        let (_, link) = &mut self.orphans[at];
        if let Some(bytes) = link.next_frame()
            && let Some((version, mut end)) = end_txn(bytes)
        {
            let epoch = self.model.ledger.epochs[end.transactional_id.as_ref()];
            // In every other run it waits for its producer's next transaction (R34). That hardly happens by chance.
            if epoch == end.producer_epoch && self.options.seed.is_multiple_of(2) && !self.is_ending {
                return;
            }
            if self.options.control == Some(Control::EndTxnEpochIgnored) {
                end.producer_epoch = epoch;
                // The answer is not read, so its correlation id does not matter.
                *bytes = frame::encode_request(ApiKey::EndTxn, version, 0, None, &end).expect("it fits its version");
            }
        }
        if link.has_frame() && self.network.below(8) != 0 {
            link.deliver(&mut self.trace);
        } else {
            self.orphans.swap_remove(at);
        }
    }
}

/// The version and the request of a frame, if it is an EndTxn.
fn end_txn(bytes: &[u8]) -> Option<(i16, EndTxnRequest<'_>)> {
    let mut reader = Reader::new(&bytes[4..]);
    let header = frame::decode_request_header(&mut reader).expect("a client's header can be read");
    let read = || EndTxnRequest::decode(&mut reader, header.version).expect("a client's request can be read");
    (ApiKey::from_code(header.key) == Some(ApiKey::EndTxn)).then(read).map(|request| (header.version, request))
}
