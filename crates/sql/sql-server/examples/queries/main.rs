//! Measures what queries cost that an engine keeps at work. The engine is a process of its own here. THALWEG is the
//! program of the node beside it.
//!
//! `queries rest THALWEG COUNT` begins so many small queries. It reads the engine's memory and CPU time at rest.
//! `queries look-ups THALWEG` asks for rows of a table by key while it gets 10,000 updates a second.
//! `queries app ..` is a query as `bench measure` of the streams library starts it, to be compared with its own.

mod app;
mod engine;
mod look_ups;
mod node;
mod rest;

use node::said;
use thalweg_sql_server::Error;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let usage = "queries rest THALWEG COUNT | look-ups THALWEG | app BOOTSTRAP OPERATION APPLICATION GUARANTEE";
    match *words {
        ["rest", program, count] => match count.parse() {
            Ok(count) => rest::run(program, count).await,
            Err(_) => Err(said(format!("usage: {usage}"))),
        },
        ["look-ups", program] => look_ups::run(program).await,
        ["engine", bootstrap, folder] => engine::run(bootstrap, folder).await,
        ["app", bootstrap, operation, application, _] => app::run(bootstrap, operation, application).await,
        _ => Err(said(format!("usage: {usage}"))),
    }
}
