//! The I/O-free core of the streams library. It transforms topics into other topics and tables one record at a time, as
//! Kafka Streams does.
//!
//! A [`Topology`] is defined with a [`StreamsBuilder`], runs as [`Task`]s, and can be tested without a broker using a
//! [`TestDriver`].
//!
//! ```
//! use thalweg_streams_dsl::{StreamsBuilder, TestDriver, Topology};
//!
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
//! let mut driver = TestDriver::new(&Topology::build("word-count", word_count)?);
//! driver.pipe_input::<Option<String>, String>("lines", None, "To be or not to be", 0);
//! let words = driver.read::<String, i64>("words");
//! assert_eq!(words.last(), Some(&("be".to_owned(), 2)));
//! # Ok::<(), thalweg_streams_dsl::Invalid>(())
//! ```
//!
//! This crate never reads a clock, topic or file, and starts no threads. The application does that: it passes records
//! to tasks and produces what they leave in their [`Output`].

mod buffered_change;
mod datum;
mod error;
mod murmur3;
mod operators;
mod output;
mod partition_group;
mod progress;
mod query;
mod record;
mod restore;
mod row_map;
mod runtime;
mod serde;
mod skipped;
mod store;
mod task;
mod test_driver;
mod topology;
mod window;

pub use datum::{Datum, DeserializationError, Key, Value};
pub use error::TaskError;
pub use operators::builder::{Materialized, StreamsBuilder};
pub use operators::cogroup::{
    CogroupedKStream, SessionWindowedCogroupedKStream, TimeWindowedCogroupedKStream,
};
pub use operators::grouped::{KGroupedStream, KGroupedTable};
pub use operators::kstream::{BranchedKStream, KStream};
pub use operators::ktable::{GlobalKTable, KTable};
pub use operators::processor::{KeyValueStore, Processor, ProcessorContext};
pub use operators::raw_events::RawEvent;
pub use operators::serde_source::Source;
pub use operators::sink::Sink;
pub use operators::stream_table_join::Joined;
pub use operators::suppress::Suppressed;
pub use operators::windowed::index::{WindowIndex, WindowIndexContext, WindowSegments};
pub use operators::windowed::{SessionWindowedKStream, TimeWindowedKStream, Windows};
pub use output::{Output, OutputRecord, RejectedRow, SinkTopic};
pub use partition_group::PartitionGroup;
pub use progress::{
    IDLE_TIMEOUT_MS, IdlePartitions, InputPartitionId, PartitionProgress, PartitionTime,
    ProgressTracker, TimeBounds,
};
pub use query::{QueryError, QueryPage, QueryableStore};
pub use record::{Headers, Record};
pub use row_map::Bytes;
pub use row_map::RowMap;
pub use runtime::context::PunctuationType;
pub use runtime::context::{Punctuation, Schedule};
pub use runtime::event_time::Precedence;
pub use runtime::graph::{Invalid, StoreKind};
pub use runtime::source::InputRecord;
pub use serde::{RecordPart, Serde, SerdeContext, SerdeError};
pub use skipped::{SkipCounters, SkipCounts, SkipReason, Skipped};
pub use store::{MemoryStore, Row, RowIter, StateStore, StoreChanges, overlay};
pub use task::{GlobalStores, Task};
pub use test_driver::{TestDriver, TestRecord};
pub use topology::{Store, Subtopology, Topology};
pub use window::{
    EmitStrategy, JoinWindows, SessionWindows, SlidingWindows, TimeWindows, Windowed,
};

// Re-export the types from other crates that appear in this crate's API, so that you do not have to depend on those
// crates.
pub use types::{Offset, PartitionId, Timestamp};
