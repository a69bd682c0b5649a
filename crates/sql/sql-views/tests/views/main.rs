//! Runs views in the streams library's test driver, and compares them with their queries on the bounded engine.

mod equality;
mod failures;
mod fixture;
mod records;
mod stored_plans;
