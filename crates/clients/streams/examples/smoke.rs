//! The application for Apache Kafka's Streams system test, `StreamsSmokeTest`. The test's driver produces to the topic
//! `data` and checks nine others.
//!
//! `cargo run --release --example smoke -p thalweg-streams -- BOOTSTRAP [at_least_once]`

use std::time::Duration;
use thalweg_streams::dsl::{Datum, KStream, KTable, Key, Materialized, StreamsBuilder, TimeWindows, Windowed};
use thalweg_streams::{App, Error, Guarantee, Options};

/// Marks the end of a key's records. It is excluded from all results.
const END: i32 = i32::MAX;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn is_result<K: AsRef<str>>(key: Option<&K>) -> bool {
    // The driver uses this key to advance stream time.
    key.is_some_and(|key| key.as_ref() != "flush")
}

/// Writes windowed results with keys formatted as in Java.
fn print<V: Datum>(table: &KTable<Windowed<String>, V>, topic: &str) {
    let results = table.to_stream().filter(|windowed, _| is_result(windowed.map(|windowed| &windowed.key)));
    let key = |windowed: Option<&Windowed<String>>| {
        windowed.map(|Windowed { key, start, end }| format!("[{key}@{}/{}]", start.0, end.0))
    };
    results.select_key(move |windowed, _| key(windowed)).to(topic);
}

/// Writes windowed results with their plain keys.
fn unwindow<V: Datum>(table: &KTable<Windowed<String>, V>, topic: &str) {
    let results = table.to_stream().select_key(|windowed, _| windowed.map(|windowed| windowed.key.clone()));
    results.filter(|key, _| is_result(key)).to(topic);
}

/// Placeholder for the Java application's print operators. It keeps the generated store names identical, so that either
/// application can resume where the other stopped.
fn pass_over<K: Key, V: Send + Sync + 'static>(stream: &KStream<K, V>) {
    stream.for_each(|_, _| {});
}

fn smoke(builder: &StreamsBuilder) {
    let source = builder.stream::<String, i32>("data");
    source.filter(|key, _| is_result(key)).to("echo");
    let data = source.filter(|_, value| *value != END);
    pass_over(&data);
    let data = data.group_by_key();

    let days = TimeWindows::of_size(DAY).grace(Duration::from_secs(60));
    let min = data.windowed_by(days).aggregate(|| i32::MAX, |_, value, least| least.min(*value), "uwin-min");
    print(&min, "min-raw");
    print(&min.suppress_until_window_closes(), "min-suppressed");
    unwindow(&min, "min");

    let hops = TimeWindows::of_size(Duration::from_secs(2)).grace(Duration::from_secs(30));
    let sums = data.windowed_by(hops.advance_by(Duration::from_secs(1)));
    let sums = sums.reduce(|left, right| left.wrapping_add(*right), Materialized::unnamed());
    print(&sums, "sws-raw");
    print(&sums.suppress_until_window_closes(), "sws-suppressed");
    let min = builder.table_in::<String, i32>("min", "minStoreName");
    pass_over(&min.to_stream());

    let two_days = data.windowed_by(TimeWindows::of_size(DAY * 2));
    unwindow(&two_days.aggregate(|| i32::MIN, |_, value, greatest| greatest.max(*value), "uwin-max"), "max");
    let max = builder.table_in::<String, i32>("max", "maxStoreName");
    pass_over(&max.to_stream());
    unwindow(&two_days.aggregate(|| 0, |_, value, sum| sum + i64::from(*value), "win-sum"), "sum");
    let sum = builder.table::<String, i64>("sum");
    pass_over(&sum.to_stream());
    unwindow(&two_days.count("uwin-cnt"), "cnt");
    let count = builder.table_in::<String, i64>("cnt", "cntStoreName");
    pass_over(&count.to_stream());

    max.join(&min, |max, min| max - min).to_stream().filter(|key, _| is_result(key)).to("dif");
    let average = sum.join(&count, |sum, count| *sum as f64 / *count as f64);
    average.to_stream().filter(|key, _| is_result(key)).to("avg");

    let by_count = count.group_by(|_, count| (count.to_string(), 1_i64));
    let keys = by_count.aggregate(|| 0_i64, |_, one, keys| keys + one, |_, one, keys| keys - one, "cntByCnt");
    keys.to_stream().to("tagg");
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let mut args = std::env::args().skip(1);
    let bootstrap = args.next().ok_or_else(|| Error::Invalid("usage: smoke BOOTSTRAP [at_least_once]".to_owned()))?;
    let guarantee = match args.next().as_deref() {
        Some("at_least_once") => Guarantee::AtLeastOnce,
        _ => Guarantee::ExactlyOnce,
    };
    App::new("SmokeTest", smoke, Options { guarantee, ..Options::at(&bootstrap) })?.run().await
}
