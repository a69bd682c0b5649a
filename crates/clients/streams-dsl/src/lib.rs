//! The pure core of the streams library: topics become other topics and tables, as in Kafka Streams, record by record.
//!
//! A [`Topology`] is built from the calls of a [`StreamsBuilder`], runs as [`Task`]s, and is tested without a broker by
//! a [`TestDriver`].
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
//! driver.pipe::<Option<String>, String>("lines", None, "To be or not to be", 0);
//! let words = driver.read::<String, i64>("words");
//! assert_eq!(words.last(), Some(&("be".to_owned(), 2)));
//! # Ok::<(), topology::Invalid>(())
//! ```
//!
//! Nothing here reads a clock, a topic or a file, or starts a thread: all of that is the application's, which hands
//! records to tasks and writes what they leave in their [`Output`].

mod builder;
mod cache;
mod cogroup;
mod context;
mod datum;
mod driver;
mod foreign_join;
mod graph;
mod grouped;
mod held;
mod kstream;
mod ktable;
mod lookup;
mod murmur3;
mod output;
mod partition_group;
mod processor;
mod raw;
mod record;
mod restore;
mod row_map;
mod session;
mod sliding;
mod source;
mod state;
mod store;
mod stream_join;
mod suppress;
mod table_join;
mod table_source;
mod task;
mod time_window;
mod topology;
mod window;
mod windowed;

pub use builder::{Materialized, StreamsBuilder};
pub use cogroup::{CogroupedKStream, SessionWindowedCogroupedKStream, TimeWindowedCogroupedKStream};
pub use datum::{Datum, Key, Undecodable, Value};
pub use driver::{TestDriver, TestRecord};
pub use graph::{Invalid, StoreKind};
pub use grouped::{KGroupedStream, KGroupedTable};
pub use kstream::{BranchedKStream, KStream};
pub use ktable::{GlobalKTable, KTable};
pub use lookup::Joined;
pub use output::{Output, Produced};
pub use partition_group::PartitionGroup;
pub use processor::{KeyValueStore, Processor, ProcessorContext, Punctuation, PunctuationType, Schedule};
pub use raw::Raw;
pub use record::{Headers, Record};
pub use row_map::RowMap;
pub use source::Incoming;
pub use store::{Bytes, Changes, MemoryStore, Row, Scan, StateStore, overlay};
pub use suppress::Suppressed;
pub use task::{Fault, GlobalStores, Task};
pub use topology::{Store, Subtopology, Topology};
pub use window::{EmitStrategy, JoinWindows, SessionWindows, SlidingWindows, TimeWindows, Windowed};
pub use windowed::{SessionWindowedKStream, TimeWindowedKStream, Windows};
