//! Tests the codec against Kafka's bytes, another codec, and malicious lengths.

mod consumer_protocol;
mod kafka_vectors;
mod other_codec;
mod values;
mod wire;
