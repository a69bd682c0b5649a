//! The runtime of a task's operators: the graph, processing context, stores and caches.

pub(crate) mod cache;
pub(crate) mod changelog_format;
pub(crate) mod context;
pub(crate) mod event_time;
pub(crate) mod graph;
pub(crate) mod source;
pub(crate) mod state;
