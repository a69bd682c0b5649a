//! Drives `thalweg-client` for the conformance tests, through its public API only.
//!
//! ```text
//! client-driver table ADDRESS [rack=RACK]
//! client-driver member ADDRESS GROUP TOPIC [protocol=consumer | assignor=range | assignor=cooperative] [seek=MS]
//! ```
//!
//! `tests/conformance/README.md` describes the commands of the client table, and the output of a group member.

mod arguments;
mod failure;
mod member;
mod table;

use arguments::Arguments;
use failure::Failure;
use std::process::ExitCode;
use tracing_subscriber::filter::LevelFilter;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .with_max_level(LevelFilter::DEBUG)
        .init();

    let words = Vec::from_iter(std::env::args().skip(1));
    let words = Vec::from_iter(words.iter().map(String::as_str));

    let result = match words[..] {
        ["table", ref rest @ ..] => table::run(Arguments(rest)).await,
        ["member", ref rest @ ..] => member::run(Arguments(rest)).await,
        _ => Err(Failure::Invalid("expected `table` or `member`".to_owned())),
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            println!("failed {failure}");
            ExitCode::FAILURE
        }
    }
}
