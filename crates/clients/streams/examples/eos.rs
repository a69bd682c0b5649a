//! The application for Apache Kafka's exactly-once system test, `StreamsEosTest`: after any number of kills, each
//! record of `data` must be counted exactly once.
//!
//! `cargo run --release --example eos -p thalweg-streams -- BOOTSTRAP`

use thalweg_streams::dsl::{Materialized, StreamsBuilder};
use thalweg_streams::{App, Error, GroupProtocol, StreamsOptions};

fn eos_topology(builder: &StreamsBuilder) {
    let data = builder.stream::<String, i32>("data");
    data.to("echo");
    let groups = data.group_by_key();
    let min = groups.aggregate(
        || i32::MAX,
        |_, value, least| least.min(*value),
        Materialized::with_serdes(),
    );
    min.to_stream().to("min");
    let sum = groups.aggregate(
        || 0,
        |_, value, sum| sum + i64::from(*value),
        Materialized::with_serdes(),
    );
    sum.to_stream().to("sum");

    data.to("repartition");
    let groups = builder.stream::<String, i32>("repartition").group_by_key();
    let max = groups.aggregate(
        || i32::MIN,
        |_, value, greatest| greatest.max(*value),
        Materialized::with_serdes(),
    );
    max.to_stream().to("max");
    groups.count(Materialized::unnamed()).to_stream().to("cnt");
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let bootstrap = std::env::args()
        .nth(1)
        .ok_or_else(|| Error::Invalid("usage: eos BOOTSTRAP".to_owned()))?;
    // Disable the cache because the system test's verifier expects one result per input record. Use the classic
    // protocol because the verifier looks up the application as a consumer group.
    let options = StreamsOptions {
        cache_entries_max: 0,
        group_protocol: GroupProtocol::Classic,
        ..StreamsOptions::with_bootstrap(&bootstrap)
    };
    App::new("EosTest", eos_topology, options)?.run().await
}
