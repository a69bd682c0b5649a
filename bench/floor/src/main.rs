//! A bare program with the design of Thalweg's data path, and nothing else. See `bench/README.md`.
//!
//! Three nodes each lead a third of the partitions and follow the others. A batch is acknowledged, and sent to a
//! waiting consumer, once it is in the write-ahead log of all three. The program leaves out Kafka's requests, the
//! validation of records, indexes, producer state, timeouts, groups, the quorum, segment rolls and recovery.
//!
//! The nodes are threads of this process. It prints their addresses, serves one run of `bench-shape --bare`, and runs
//! until it is killed.

mod node;
mod storage;
mod wire;

use clap::Parser;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

#[derive(Parser)]
struct Options {
    /// An empty directory on the disk to measure
    #[arg(long)]
    dir: PathBuf,
    /// The number of partitions
    #[arg(long)]
    partitions: usize,
}

fn main() -> io::Result<()> {
    let options = Options::parse();

    let mut listeners = Vec::new();
    let mut addresses = Vec::new();
    for _ in 0..node::NODES {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        addresses.push(listener.local_addr()?);
        listeners.push(listener);
    }

    for (id, listener) in listeners.into_iter().enumerate() {
        let dir = options.dir.join(id.to_string());
        let storage = storage::Storage::start(&dir, options.partitions)?;
        node::start(id, listener, addresses.clone(), storage)?;
    }

    let addresses = Vec::from_iter(addresses.iter().map(ToString::to_string));
    println!("{}", addresses.join(","));

    loop {
        std::thread::park();
    }
}

/// Ends the process if a thread or task has failed, because the measurement would be wrong.
fn exit_on_error(result: io::Result<()>) {
    if let Err(error) = result {
        eprintln!("bench-floor: {error}");
        std::process::exit(1);
    }
}
