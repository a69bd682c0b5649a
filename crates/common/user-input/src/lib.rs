//! Parses and checks what users type, so that the CLI, `thalweg apply` and the console read it in the same way.
//!
//! Text that has two plausible meanings is rejected, and so is a new rule that cannot match. Brokers do not use this
//! crate: Kafka's API accepts exactly what Kafka accepts.

pub mod config_value;
pub mod principal;
pub mod rules;
pub mod time;
pub mod units;
