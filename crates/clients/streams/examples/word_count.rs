//! Example application that reads lines of text and outputs a running count for each word.

use thalweg_streams::dsl::StreamsBuilder;
use thalweg_streams::{App, Error, StreamsOptions};

/// Defines the word count topology.
pub fn word_count(builder: &StreamsBuilder) {
    let lines = builder.stream::<String, String>("lines");
    let words = lines.flat_map_values(|_, line| {
        line.split_whitespace()
            .map(str::to_lowercase)
            .collect::<Vec<_>>()
    });
    words
        .group_by(|_, word| word.clone())
        .count("counts")
        .to_stream()
        .to("words");
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    App::new(
        "word-count",
        word_count,
        StreamsOptions::with_bootstrap("localhost:9092"),
    )?
    .run()
    .await
}
