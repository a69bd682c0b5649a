//! Runs the application against a cluster that has the topics `ride-requests`, `driver-locations` and `prices`:
//! `cargo run --release -p surge -- localhost:9092`. `thalweg demo --surge` starts its own cluster.

use streams::{App, Error, StreamsOptions};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let bootstrap = std::env::args()
        .nth(1)
        .unwrap_or_else(|| "localhost:9092".to_owned());
    App::new(
        "surge",
        surge::build_topology,
        StreamsOptions::with_bootstrap(&bootstrap),
    )?
    .run()
    .await
}
