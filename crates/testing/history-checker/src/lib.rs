//! A history lists clients' requests and their answers. The checker finds lost, doubled and misplaced records in it.
//!
//! The crash rig and the simulator both write histories. This crate imports nothing of the product, so that a fault of
//! the product cannot hide itself.

mod checker;
mod events;

pub use checker::transactions::{Ending, Transaction, TransactionHistory, Visible, check_transactions};
pub use checker::{Anomaly, Kind, Verdict, check, check_cluster};
pub use events::{Acks, Event, FOREIGN, Outcome, Run, Span, Tick, Value};
