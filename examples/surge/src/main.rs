//! Runs the application against a cluster that has the topics `ride-requests`, `driver-locations` and `prices`, and
//! serves the prices over HTTP: `cargo run --release -p surge -- localhost:9092 127.0.0.1:3000`.
//! `thalweg demo --surge` starts its own cluster.

use streams::{App, StreamsOptions};
use tokio::net::TcpListener;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let bootstrap = args.next().unwrap_or_else(|| "localhost:9092".to_owned());
    let address = args.next().unwrap_or_else(|| "127.0.0.1:3000".to_owned());

    let app = App::new(
        "surge",
        surge::build_topology,
        StreamsOptions::with_bootstrap(&bootstrap),
    )?
    .with_state_listener(|_, state| println!("{state:?}"));

    let listener = TcpListener::bind(address).await?;
    println!("Serving http://{}/prices", listener.local_addr()?);
    let server = axum::serve(listener, surge::router(app.handle()));

    tokio::select! {
        stopped = app.run() => stopped?,
        stopped = server => stopped?,
    }

    Ok(())
}
