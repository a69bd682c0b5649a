//! Deterministic simulation of complete nodes. See docs/internals/simulation.md.
//!
//! A run uses one thread and one seed. The node is the production code, assembled without threads. The clock, disk and
//! network are simulated, and a seeded scheduler picks each next event. Clients use the Kafka protocol, and a model
//! checks invariants after each step. Nothing depends on real time, memory addresses or hash map order, so the same
//! seed gives the same trace.

mod application;
mod caught;
mod clients;
mod clock;
mod controls;
mod disk;
mod link;
mod machine;
mod model;
mod options;
mod routes;
mod shrink;
mod topics;
mod trace;
mod world;

pub use caught::caught_by;
pub use controls::{CLUSTER_CONTROLS, CONTROLS, Control, STREAMS_CONTROLS, TIER_CONTROLS};
pub use model::{BRANCHES, RiskyScenario, ScenarioCounts, Seen};
pub use options::{Faults, Options};
pub use shrink::shrink;
pub use world::{Outcome, run};
