//! Runs a topology against a Thalweg or any other Kafka cluster.
//!
//! An [`App`] is a library embedded in a process, not a separate cluster. Processes with the same application ID share
//! the work as a group. Results, state changes and consumed offsets are committed in one transaction, so each record is
//! processed exactly once, even if a process is killed. State is stored on disk with its changelog offset, so a restart
//! replays only the tail of the changelog.
//!
//! The topology defines the processing; this crate only executes it and knows nothing about individual operators.
//!
//! A running application uses no randomness, so a simulation is determined by its seed. For this reason every
//! `select!`, including those in the client, is `biased`.
//!
//! # Examples
//!
//! Define a topology with the [`dsl`] module and run it. To test it without a broker, use [`dsl::TestDriver`].
//!
//! ```no_run
//! use thalweg_streams::dsl::StreamsBuilder;
//! use thalweg_streams::{App, StreamsOptions};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! fn word_count(builder: &StreamsBuilder) {
//!     builder
//!         .stream::<String, String>("lines")
//!         .flat_map_values(|_, line| line.split_whitespace().map(str::to_lowercase).collect::<Vec<_>>())
//!         .group_by(|_, word| word.clone())
//!         .count("counts")
//!         .to_stream()
//!         .to("words");
//! }
//!
//! App::new("word-count", word_count, StreamsOptions::with_bootstrap("localhost:9092"))?.run().await?;
//! # Ok(())
//! # }
//! ```

mod active_task;
mod app;
mod app_state;
mod assignor;
mod dead_letters;
mod error;
mod json;
mod memory;
mod metrics;
mod offset_metadata;
mod options;
mod pattern_subscriptions;
mod resolved_topology;
mod shared_state_dir;
mod source_topics;
mod state_dir;
mod stores;
mod table_replica;
mod task_id;
mod threads;
mod time;
mod topics;
mod worker;

pub use app::App;
pub use app_state::AppState;
pub use dead_letters::{DeadLetterOptions, ErrorPolicy, InternalValueFormatter};
pub use error::Error;
pub use json::Json;
pub use metrics::Metrics;
pub use options::{GroupProtocol, ProcessingGuarantee, SinkWriters, StateStorage, StreamsOptions};
pub use shared_state_dir::SharedStateDir;
pub use streams_dsl as dsl;
pub use table_replica::{TableReplica, TableRow};
pub use task_id::TaskId;
pub use worker::handle::Handle;

// Re-export the crates whose types appear in this crate's API, so that you do not have to depend on them directly.
pub use client;
pub use config::Properties;
