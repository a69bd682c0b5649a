//! The DSL types and the operators that they add to a topology.

pub(crate) mod builder;
pub(crate) mod cogroup;
pub(crate) mod foreign_key_join;
pub(crate) mod grouped;
pub(crate) mod kstream;
pub(crate) mod ktable;
pub(crate) mod ordered_repartition;
pub(crate) mod processor;
pub(crate) mod raw_events;
pub(crate) mod serde_source;
pub(crate) mod sink;
pub(crate) mod stream_join;
pub(crate) mod stream_table_join;
pub(crate) mod suppress;
pub(crate) mod table_join;
pub(crate) mod table_source;
pub(crate) mod windowed;
