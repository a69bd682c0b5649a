//! Deterministic simulation of complete nodes. See docs/internals/simulation.md.
//!
//! A run uses one thread and one seed. The node is the production code, assembled without threads. The clock, disk and
//! network are simulated, and a seeded scheduler picks each next event. Clients use the Kafka protocol, and a model
//! checks invariants after each step. Nothing depends on real time, memory addresses or hash map order, so the same
//! seed gives the same trace.

mod application;
mod bug_detection;
mod client_connections;
mod clients;
mod clock;
mod connection;
mod disk;
mod machine;
mod model;
mod negative_controls;
mod options;
mod partition_keys;
mod shrink;
mod swarm;
mod topics;
mod trace;
mod world;

pub use bug_detection::find_detecting_seed;
pub use model::{ALL_SCENARIOS, EventCounts, RiskyScenario, ScenarioCounts};
pub use negative_controls::{
    CLUSTER_INJECTED_BUGS, InjectedBug, MIRROR_INJECTED_BUGS, REAL_CLIENTS_INJECTED_BUGS,
    SINGLE_NODE_INJECTED_BUGS, STREAMS_INJECTED_BUGS, SWARM_INJECTED_BUGS,
    TIERED_STORAGE_INJECTED_BUGS,
};
pub use options::{Degradation, Degradations, EnabledFaults, Options};
pub use shrink::shrink;
pub use swarm::{Factor, Factors, PairCoverage};
pub use world::{RunOutcome, run};
