//! A minimal reference broker, called "ceiling" in reports. It does only the kernel work that any broker must do, so it
//! gives an upper bound on performance. It runs in its own process, so that its CPU time can be measured in the same
//! way as that of the other brokers.
//!
//! It serves the same requests from the same load generators as the other brokers. For a Produce request, it receives
//! the batch, verifies the checksum, appends the batch, optionally syncs it (directly or through a write-ahead file)
//! and responds. For a Fetch request, it sends a header and then the records with sendfile.
//!
//! It keeps one log file per partition, and has no record validation, index files, recovery or limits. It is a
//! measuring tool and must only be used with this benchmark's load generators.

mod events;
pub mod follower;
mod log;
pub mod replicas;
mod session;
mod threads;

use crate::connection::UNPACED_CONGESTION_CONTROL;
use crate::tls;
use conformance::error::{ErrorContext, TestError, fail};
use conformance::process::ChildProcess;
use log::Broker;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for the minimal reference broker to start. It only has to open a socket.
const START_DEADLINE: Duration = Duration::from_secs(20);
/// The subcommand that runs this binary as the minimal reference broker.
pub const SERVE_SUBCOMMAND: &str = "serve-ceiling";

/// How connections are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoModel {
    /// One blocking thread per connection: cheapest for a few streams.
    Threads,
    /// One event loop for all connections. This is the cheapest model for many connections, and for passing records
    /// from a producer to a waiting consumer.
    Events,
    /// Like [`IoModel::Threads`], with TLS from rustls.
    Tls,
}

/// How the minimal reference broker stores each produced batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskMode {
    /// Counts each batch and then discards it.
    Discard,
    /// Verifies each batch's checksum and appends the batch to the page cache, without syncing.
    Append,
    /// Append, then fdatasync each written file before responding.
    Sync,
    /// Append, then write and fdatasync one write-ahead file before responding.
    Wal,
}

/// The configuration of the minimal reference broker.
#[derive(Clone, Copy, Debug)]
pub struct ReferenceBrokerConfig {
    /// How connections are served.
    pub io_model: IoModel,
    /// How batches are stored.
    pub disk: DiskMode,
}

/// Configures the minimal reference broker to use one thread per connection and to append to the page cache.
pub const THREADED_APPEND_CONFIG: ReferenceBrokerConfig =
    ReferenceBrokerConfig { io_model: IoModel::Threads, disk: DiskMode::Append };

const IO_MODELS: [(&str, IoModel); 3] =
    [("threads", IoModel::Threads), ("events", IoModel::Events), ("tls", IoModel::Tls)];
const DISK_MODES: [(&str, DiskMode); 4] =
    [("nothing", DiskMode::Discard), ("append", DiskMode::Append), ("sync", DiskMode::Sync), ("wal", DiskMode::Wal)];

/// A running process of the minimal reference broker.
pub struct ReferenceBroker {
    /// `HOST:PORT`.
    pub address: String,
    process: ChildProcess,
    data: PathBuf,
}

impl ReferenceBroker {
    /// Starts the minimal reference broker by running this binary in a child process. The broker stores its files under
    /// `data`. `pem` is the certificate file, which is used only with TLS.
    pub fn start(
        work: ReferenceBrokerConfig,
        data: &Path,
        log: &Path,
        pem: &Path,
    ) -> Result<ReferenceBroker, TestError> {
        // Remove any files left by an earlier workload.
        drop(std::fs::remove_dir_all(data));
        let shell = IO_MODELS.iter().find(|(_, shell)| *shell == work.io_model).map_or("", |(name, _)| name);
        let disk = DISK_MODES.iter().find(|(_, disk)| *disk == work.disk).map_or("", |(name, _)| name);
        let mut command = Command::new(std::env::current_exe().context("finding the current executable")?);
        command.args([SERVE_SUBCOMMAND, shell, disk]).arg(data).arg(pem);
        let process = ChildProcess::start(&mut command, log)?;
        let address = process.await_line(START_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
        let scheme = if work.io_model == IoModel::Tls { tls::TLS_SCHEME } else { "" };
        Ok(ReferenceBroker { address: format!("{scheme}{address}"), process, data: data.to_owned() })
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }
}

impl Drop for ReferenceBroker {
    fn drop(&mut self) {
        // Delete the data directory, which can hold gigabytes. The space of files that are still open is freed when the
        // process is killed, right after this.
        drop(std::fs::remove_dir_all(&self.data));
    }
}

/// Runs the minimal reference broker until the parent process kills it. The command line is
/// `serve-ceiling IO_MODEL DISK DIR PEM`.
pub fn serve(words: &[String]) -> Result<(), TestError> {
    let [shell, disk, data, pem] = words else {
        return fail(format!("usage: bench {SERVE_SUBCOMMAND} IO_MODEL DISK DIR PEM"));
    };
    let shell = IO_MODELS.iter().find(|(name, _)| name == shell).map(|(_, shell)| *shell);
    let disk = DISK_MODES.iter().find(|(name, _)| name == disk).map(|(_, disk)| *disk);
    let (Some(shell), Some(disk)) = (shell, disk) else { return fail("unknown I/O model or disk mode") };
    let listener = TcpListener::bind(("127.0.0.1", 0)).context("binding")?;
    // Accepted connections inherit this setting. TCP pacing is useless within one machine.
    rustix::net::sockopt::set_tcp_congestion(&listener, UNPACED_CONGESTION_CONTROL).context("TCP_CONGESTION")?;
    let address = listener.local_addr().context("binding")?;
    let broker = Arc::new(Broker::new(disk, address.port(), PathBuf::from(data))?);
    println!("ready {address}");
    match shell {
        IoModel::Threads => threads::serve(&listener, &broker, None),
        IoModel::Tls => threads::serve(&listener, &broker, Some(&tls::load_server_config(Path::new(pem))?)),
        IoModel::Events => events::serve(&listener, &broker),
    }
}
