//! The offsets of the source's groups, as a verification has read them.

use client::Error;
use std::collections::BTreeMap;
use types::TopicPartition;

pub(super) type Offsets = BTreeMap<TopicPartition, i64>;

pub(super) type SourceGroups = BTreeMap<String, SourceGroup>;

pub(super) struct SourceGroup {
    pub(super) kind: GroupKind,
    pub(super) offsets: Result<Offsets, Error>,
}

#[derive(Clone, Copy)]
pub(super) enum GroupKind {
    Consumer,
    Share,
}
