//! The load generators. They are cheap, encode their requests before timing starts, and check every response. There is
//! one file per kind of load, and none knows which broker it is talking to.

pub mod bystander;
pub mod counts;
pub mod drain;
pub mod end_to_end;
pub mod failover;
pub mod members;
pub mod produce;
pub mod rdkafka;
pub mod replicas;
pub mod shares;
pub mod storm;
pub mod transactions;
