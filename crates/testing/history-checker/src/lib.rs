//! Checks a history of client requests and responses for lost, duplicated and misplaced records.
//!
//! Both the crash test harness and the simulator record histories. This crate depends on no product code, so a product
//! bug cannot mask itself.

mod checker;
mod events;

pub use checker::transactions::{ObservedTxnOutcome, Transaction, TransactionHistory, Visible, check_transactions};
pub use checker::{Anomaly, Kind, Verdict, check, check_cluster};
pub use events::{Acks, Event, FOREIGN, Outcome, Run, Span, Tick, Value};
