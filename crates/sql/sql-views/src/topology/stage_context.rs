//! The context in which a view's stages run, and how they report rejected rows.

use crate::dataflow::Rejects;
use streams_dsl::{Offset, ProcessorContext, RejectedRow};

pub(super) type Bytes = Option<Vec<u8>>;

pub(super) type StageContext<'c, 't> = ProcessorContext<'c, 't, Bytes, Bytes>;

/// Sends rejected rows to the dead-letter topic. `offset_of` returns the offset in `topic` for a row's origin.
pub(super) fn report_rejects(
    rejects: Rejects,
    topic: &str,
    offset_of: impl Fn(Option<u32>) -> Offset,
    context: &mut StageContext<'_, '_>,
) {
    for reject in rejects.into_added() {
        context.reject(RejectedRow {
            topic: topic.to_owned(),
            offset: offset_of(reject.origin),
            value: reject.details.into_bytes(),
            reason: format!("the view left out a row, with SQLSTATE {}", reject.sqlstate),
        });
    }
}
