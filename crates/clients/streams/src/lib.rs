//! Runs a topology on the topics of a cluster: Thalweg, or any other Kafka.
//!
//! An [`App`] is a library inside a program, not a cluster of its own. Programs with the same application id share the
//! work as a group. Results, changes of state and consumed offsets are one transaction, so each record counts once,
//! also when a program is killed. State stands on disk with the offset of its changelog, and a restart reads only the
//! rest of that.
//!
//! The topology decides what is done, here is only how: nothing in this crate knows an operator.
//!
//! A running application draws no random numbers, so that a simulation follows from its seed: its `select!`s, also
//! those in the client, are `biased`.

mod active_task;
mod app;
mod assignor;
mod dead_letters;
mod error;
mod home;
mod json;
mod layout;
mod memory;
mod metrics;
mod offset_metadata;
mod options;
mod patterns;
mod state_dir;
mod stores;
mod table_copy;
mod task_id;
mod threads;
mod time;
mod topics;
mod worker;

pub use app::App;
pub use dead_letters::Fate;
pub use error::Error;
pub use home::Home;
pub use json::Json;
pub use metrics::Metrics;
pub use options::{GroupProtocol, Guarantee, Options, StateOn};
pub use streams_dsl as dsl;
pub use table_copy::{Copied, TableCopy};
pub use task_id::TaskId;
pub use worker::handle::Handle;
