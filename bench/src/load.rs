//! The load generators, with one file per kind of load. They use little CPU, encode their requests before timing
//! starts, and check every response. They behave the same regardless of which broker they connect to.

pub mod background_clients;
pub mod consume;
pub mod end_to_end;
pub mod failover;
pub mod many_connections;
pub mod members;
pub mod produce;
pub mod rdkafka;
pub mod replicas;
pub mod share_groups;
pub mod stats;
pub mod transactions;
