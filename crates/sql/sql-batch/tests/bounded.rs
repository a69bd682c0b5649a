//! Tests of bounded queries. They share one executable, because linking DataFusion is slow.

#[path = "bounded/engine.rs"]
mod engine;
#[path = "bounded/fixture.rs"]
mod fixture;
#[path = "bounded/memory.rs"]
mod memory;
#[path = "bounded/postgres.rs"]
mod postgres;
#[path = "bounded/scan.rs"]
mod scan;
#[path = "bounded/views.rs"]
mod views;
