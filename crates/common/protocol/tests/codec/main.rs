//! Tests the codec against Kafka's bytes, another codec, and malicious lengths.

mod kafka_vectors;
mod other_codec;
mod values;
mod wire;
