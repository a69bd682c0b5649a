//! A deliberately small, hand-written Kafka protocol client. The test harness must not share a codec with the code
//! under test.
//!
//! It uses fixed, non-flexible versions, which need less code. It has no retries or other logic.

pub mod batch;
pub mod codec;
pub mod connection;
pub mod messages;
