//! The crate's integration tests, which share one executable to save build time.

mod cache;
mod oracle;
mod partitions;
mod processors;
mod queries;
mod records;
mod sinks;
mod topologies;
