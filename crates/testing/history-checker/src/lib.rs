//! Checks a history of client requests and responses for lost, duplicated and misplaced records.
//!
//! Both the crash test harness and the simulator record histories. This crate shares no code with the broker, so a bug
//! in the broker cannot also affect the checker and go unnoticed.

mod checker;
mod events;

pub use checker::transactions::{
    ObservedTxnOutcome, Transaction, TransactionHistory, VisibleRecord, check_transactions,
};
pub use checker::{Anomaly, AnomalyKind, CheckReport, check_cluster, check_single_node_history};
pub use events::{
    Acks, Event, OperationInterval, ProduceOutcome, RecordRun, RecordValueId, Tick,
    UNKNOWN_PRODUCER,
};
