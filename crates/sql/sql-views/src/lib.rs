//! Materialized views: keeps the result of a bounded query up to date as its topics change.
//!
//! 1. `sql-batch` plans the query as it plans any other, with PostgreSQL's semantics.
//! 2. `lower` converts DataFusion's optimized plan to a `plan` of our own operators, which is stored with the view.
//! 3. `dataflow` compiles the stored plan. Its operators turn changes of their input into changes of their output.
//! 4. `topology` runs the operators as a streams application.
//!
//! A change is a batch of rows with a weight each: positive to add copies of the row, and negative to remove them
//! (Budiu et al., "DBSP: Automatic Incremental View Maintenance for Rich Query Languages", VLDB 2023).
//!
//! Every expression must give the same result each time that it sees a row. Removing a row then undoes exactly what
//! adding it did, even if an expression failed for it.

mod dataflow;
mod error;
mod functions;
mod lower;
mod plan;
mod planner;
mod topology;
mod view;

pub use planner::ViewEngine;
pub use topology::changes_topic;
