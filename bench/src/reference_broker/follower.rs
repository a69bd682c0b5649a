//! Simulates the minimum work that a follower must do to catch up, without running a broker. One thread sends a file's
//! bytes over loopback, and another thread writes them to disk in chunks.

use crate::load::background_clients::pause;
use conformance::error::{ErrorContext, TestError};
use conformance::process::now;
use partition_log::{Disk, OpenMode, RealDisk};
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

/// The number of bytes written back to disk at a time. With smaller chunks, the disk cannot keep up with the rate at
/// which a follower replicates.
const CHUNK_BYTES: usize = 256 << 10;

/// Simulates a follower catching up: receives `bytes` bytes over loopback at `rate` MB/s and writes them to a file in
/// `dir`. Then syncs and removes the file.
pub fn simulate_catch_up(dir: &Path, bytes: u64, rate: f64) -> Result<(), TestError> {
    let (source, copy) = (dir.join("bare-leader"), dir.join("bare-follower"));
    let (mut slice, slices) = (vec![1; CHUNK_BYTES], bytes / CHUNK_BYTES as u64);
    std::fs::write(&source, &slice).context(source.display())?;
    let file = RealDisk::default().open(&copy, OpenMode::Truncate).context(copy.display())?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (from, sender) = (std::fs::File::open(&source)?, TcpStream::connect(listener.local_addr()?)?);
    let mut receiver = listener.accept()?.0;
    std::thread::scope(|scope| {
        // This thread exits on an error once the receiver is closed.
        scope.spawn(move || while rustix::fs::sendfile(&sender, &from, Some(&mut 0), CHUNK_BYTES).is_ok() {});
        let started = now();
        for position in (0..slices).map(|at| at * CHUNK_BYTES as u64) {
            let delay = Duration::from_secs_f64(position as f64 / 1e6 / rate).saturating_sub(now() - started);
            pause(delay)?;
            receiver.read_exact(&mut slice)?;
            file.write_all_at(&[&slice], position).context(copy.display())?;
            file.write_back(position, CHUNK_BYTES as u64).context(copy.display())?;
        }
        drop(receiver);
        file.sync_data().context(copy.display())
    })?;
    [source, copy].iter().try_for_each(|path| std::fs::remove_file(path).context(path.display()))
}
