//! A black-box harness that runs brokers and peers as real processes. The conformance scenarios and the benchmarks are
//! built on it.
//!
//! It shares no code with the brokers that it drives, contains no scenarios, and terminates every process that it
//! starts.

pub mod batches;
pub mod descendants;
pub mod fault;
pub mod guide;
pub mod java;
pub mod made_batch;
pub mod network;
pub mod node;
pub mod peers;
pub mod process;
pub mod proxy;
pub mod rig;
pub mod runner;
pub mod table_peer;
pub mod watchdog;
pub mod wire;
