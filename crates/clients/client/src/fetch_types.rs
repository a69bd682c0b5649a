//! The types that consumers and their client share.

use std::sync::Arc;

/// Which records a reader sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Isolation {
    /// All up to the high watermark.
    #[default]
    ReadUncommitted,
    /// None of an open or aborted transaction.
    ReadCommitted,
}

pub(crate) type Key = (Arc<str>, i32);
