//! The transactions that are open at the start of each missing segment. `interrupted_txns` finds them.

use types::{Offset, ProducerId};

/// A transaction that is open at the start of a missing segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InterruptedTxn {
    /// The transaction's producer.
    pub producer_id: ProducerId,
    /// The transaction's first offset.
    pub first_offset: Offset,
    /// The base offset of the missing segment.
    pub gap_start: Offset,
}

/// One entry for each segment that was missing when the log was opened.
#[derive(Debug)]
pub(super) struct TxnsAtGaps(pub(super) Vec<TxnsAtGap>);

/// The transactions that are open at the start of one missing segment.
#[derive(Debug)]
pub(super) struct TxnsAtGap {
    pub(super) gap_start: Offset,
    /// `None` if neither a snapshot nor the earlier batches provide the producer state.
    pub(super) txns: Option<Vec<InterruptedTxn>>,
}
