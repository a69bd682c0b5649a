//! A black-box harness that runs brokers and third-party clients as real processes. The conformance scenarios and the
//! CI performance gate are built on it.
//! The harness shares no code with the brokers that it runs, contains no scenarios itself, and terminates every process
//! that it starts.

pub mod batch_builder;
pub mod batches;
pub mod delay_line;
pub mod descendants;
pub mod error;
pub mod external_tools;
pub mod guide_code_blocks;
pub mod harness;
pub mod java;
pub mod network;
pub mod node;
pub mod object_store;
pub mod process;
pub mod proxy;
pub mod runner;
pub mod table_peer;
pub mod watchdog;
pub mod wire;
