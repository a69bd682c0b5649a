//! The codec against Kafka's bytes, against another codec, and against lengths that lie.

mod kafka_vectors;
mod other_codec;
mod values;
mod wire;
