//! The application for Apache Kafka's Streams system test, `StreamsSmokeTest`. The test's driver produces to the topic
//! `data` and checks nine others.
//!
//! `cargo run --release --example smoke -p thalweg-streams -- BOOTSTRAP [at_least_once]`

use std::time::Duration;
use thalweg_streams::dsl::{
    Datum, KStream, KTable, Key, Materialized, StreamsBuilder, TimeWindows, Windowed,
};
use thalweg_streams::{App, Error, ProcessingGuarantee, StreamsOptions};

/// The value that the system test's driver sends as the last record of each key. The application filters out these
/// records.
const END_MARKER_VALUE: i32 = i32::MAX;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn is_result<K: AsRef<str>>(key: Option<&K>) -> bool {
    // Drop records with the key `flush`, which the system test's driver sends only to advance stream time.
    key.is_some_and(|key| key.as_ref() != "flush")
}

/// Writes windowed results with keys formatted as in Java.
fn write_windowed<V: Datum>(table: &KTable<Windowed<String>, V>, topic: &str) {
    let results = table
        .to_stream()
        .filter(|windowed, _| is_result(windowed.map(|windowed| &windowed.key)));
    let key = |windowed: Option<&Windowed<String>>| {
        windowed.map(|Windowed { key, start, end }| format!("[{key}@{}/{}]", start.0, end.0))
    };
    results
        .select_key(move |windowed, _| key(windowed))
        .to(topic);
}

/// Writes the results of a windowed table to `topic`, keyed by the original record key without the window.
fn write_unwindowed<V: Datum>(table: &KTable<Windowed<String>, V>, topic: &str) {
    let results = table
        .to_stream()
        .select_key(|windowed, _| windowed.map(|windowed| windowed.key.clone()));
    results.filter(|key, _| is_result(key)).to(topic);
}

/// Adds a no-op operator where the Java application has a print operator. This keeps the generated store names
/// identical in both applications, so that either can resume where the other stopped.
fn add_print_placeholder<K: Key, V: Send + Sync + 'static>(stream: &KStream<K, V>) {
    stream.for_each(|_, _| {});
}

fn smoke_topology(builder: &StreamsBuilder) {
    let source = builder.stream::<String, i32>("data");
    source.filter(|key, _| is_result(key)).to("echo");
    let data = source.filter(|_, value| *value != END_MARKER_VALUE);
    add_print_placeholder(&data);
    let data = data.group_by_key();

    let days = TimeWindows::of_size(DAY).grace(Duration::from_secs(60));
    let min = data.windowed_by(days).aggregate(
        || i32::MAX,
        |_, value, least| least.min(*value),
        "uwin-min",
    );
    write_windowed(&min, "min-raw");
    write_windowed(&min.suppress_until_window_closes(), "min-suppressed");
    write_unwindowed(&min, "min");

    let hops = TimeWindows::of_size(Duration::from_secs(2)).grace(Duration::from_secs(30));
    let sums = data.windowed_by(hops.advance_by(Duration::from_secs(1)));
    let sums = sums.reduce(
        |left, right| left.wrapping_add(*right),
        Materialized::unnamed(),
    );
    write_windowed(&sums, "sws-raw");
    write_windowed(&sums.suppress_until_window_closes(), "sws-suppressed");
    let min = builder.materialized_table::<String, i32>("min", "minStoreName");
    add_print_placeholder(&min.to_stream());

    let two_days = data.windowed_by(TimeWindows::of_size(DAY * 2));
    write_unwindowed(
        &two_days.aggregate(
            || i32::MIN,
            |_, value, greatest| greatest.max(*value),
            "uwin-max",
        ),
        "max",
    );
    let max = builder.materialized_table::<String, i32>("max", "maxStoreName");
    add_print_placeholder(&max.to_stream());
    write_unwindowed(
        &two_days.aggregate(|| 0, |_, value, sum| sum + i64::from(*value), "win-sum"),
        "sum",
    );
    let sum = builder.table::<String, i64>("sum");
    add_print_placeholder(&sum.to_stream());
    write_unwindowed(&two_days.count("uwin-cnt"), "cnt");
    let count = builder.materialized_table::<String, i64>("cnt", "cntStoreName");
    add_print_placeholder(&count.to_stream());

    max.join(&min, |max, min| max - min)
        .to_stream()
        .filter(|key, _| is_result(key))
        .to("dif");
    let average = sum.join(&count, |sum, count| *sum as f64 / *count as f64);
    average
        .to_stream()
        .filter(|key, _| is_result(key))
        .to("avg");

    let by_count = count.group_by(|_, count| (count.to_string(), 1_i64));
    let keys = by_count.aggregate(
        || 0_i64,
        |_, one, keys| keys + one,
        |_, one, keys| keys - one,
        "cntByCnt",
    );
    keys.to_stream().to("tagg");
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let mut args = std::env::args().skip(1);
    let bootstrap = args
        .next()
        .ok_or_else(|| Error::Invalid("usage: smoke BOOTSTRAP [at_least_once]".to_owned()))?;
    let guarantee = match args.next().as_deref() {
        Some("at_least_once") => ProcessingGuarantee::AtLeastOnce,
        _ => ProcessingGuarantee::ExactlyOnce,
    };
    App::new(
        "SmokeTest",
        smoke_topology,
        StreamsOptions {
            guarantee,
            ..StreamsOptions::with_bootstrap(&bootstrap)
        },
    )?
    .run()
    .await
}
