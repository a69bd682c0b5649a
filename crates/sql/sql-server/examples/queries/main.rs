//! Benchmarks the cost of persistent queries. The SQL engine runs in its own process. In the commands below, `THALWEG`
//! is the path of the broker binary.
//!
//! - `queries rest THALWEG COUNT` starts `COUNT` small queries and measures the idle engine's memory and CPU time.
//! - `queries look-ups THALWEG` looks up table rows by key while the table receives 10,000 updates per second.
//! - `queries app ..` runs a query as an application in the streams library's `bench measure` benchmark, for comparison
//!   with that benchmark's own applications.

mod app;
mod engine;
mod idle;
mod lookups;
mod node;

use node::message_error;
use thalweg_sql_server::Error;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let usage = "queries rest THALWEG COUNT | look-ups THALWEG | app BOOTSTRAP OPERATION APPLICATION GUARANTEE";
    match *words {
        ["rest", binary, count] => match count.parse() {
            Ok(count) => idle::run(binary, count).await,
            Err(_) => Err(message_error(format!("usage: {usage}"))),
        },
        ["look-ups", binary] => lookups::run(binary).await,
        ["engine", bootstrap, dir] => engine::run(bootstrap, dir).await,
        ["app", bootstrap, operation, application, _] => {
            app::run(bootstrap, operation, application).await
        }
        _ => Err(message_error(format!("usage: {usage}"))),
    }
}
