//! The threaded variant of the minimal reference broker, in which each connection has its own blocking thread.

use super::DiskMode;
use super::log::{Broker, PendingBatch};
use super::session::{RequestOutcome, Session};
use conformance::error::{ErrorContext, TestError};
use rustix::net::SendFlags;
use rustls::{ServerConnection, StreamOwned};
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// The number of file bytes encrypted at a time.
const TLS_CHUNK_BYTES: usize = 64 << 10;

/// Serves every connection until the process is killed.
pub fn serve(
    listener: &TcpListener,
    broker: &Arc<Broker>,
    tls: Option<&Arc<rustls::ServerConfig>>,
) -> Result<(), TestError> {
    for stream in listener.incoming() {
        let (stream, broker, tls) = (stream.context("accepting")?, Arc::clone(broker), tls.cloned());
        let serving = move || {
            let served = match tls {
                Some(tls) => serve_tls(stream, &broker, tls),
                None => serve_connection(stream, &broker),
            };
            if let Err(TestError::Failed(reason) | TestError::Skipped(reason)) = served {
                eprintln!("ceiling: {reason}");
            }
        };
        std::thread::Builder::new().name("connection".to_owned()).spawn(serving).context("starting a thread")?;
    }
    Ok(())
}

fn serve_connection(mut stream: TcpStream, broker: &Arc<Broker>) -> Result<(), TestError> {
    stream.set_nodelay(true).context("TCP_NODELAY")?;
    if broker.disk != DiskMode::Sync {
        return receive_loop(&mut stream, broker, None);
    }
    let mut answering = stream.try_clone().context("cloning a socket")?;
    let syncer = BackgroundSyncer::default();
    std::thread::scope(|scope| {
        let syncing = scope.spawn(|| syncer.run(broker, &mut answering));
        let received = receive_loop(&mut stream, broker, Some(&syncer));
        lock(&syncer.queue).closed = true;
        syncer.wakeup.notify_one();
        received.and(syncing.join().unwrap_or(Ok(())))
    })
}

fn serve_tls(stream: TcpStream, broker: &Arc<Broker>, tls: Arc<rustls::ServerConfig>) -> Result<(), TestError> {
    stream.set_nodelay(true).context("TCP_NODELAY")?;
    let connection = ServerConnection::new(tls).map_err(|error| TestError::Failed(error.to_string()))?;
    receive_loop(&mut StreamOwned::new(connection, stream), broker, None)
}

/// A connection that has its own thread.
trait BlockingConnection: Read + Write {
    /// Sends `bytes` followed by a file range, as cheaply as possible. Returns whether the peer is still connected.
    fn send_file_range(&mut self, bytes: &[u8], file: &File, from: u64, length: usize) -> Result<bool, TestError>;
}

/// Syncs written batches in the background while the connection keeps receiving requests. All batches written during
/// one sync are covered by the next sync.
#[derive(Default)]
struct BackgroundSyncer {
    queue: Mutex<SyncQueue>,
    wakeup: Condvar,
}

#[derive(Default)]
struct SyncQueue {
    output: Vec<u8>,
    pending_batches: Vec<PendingBatch>,
    busy: bool,
    closed: bool,
}

impl BackgroundSyncer {
    fn run(&self, broker: &Broker, stream: &mut TcpStream) -> Result<(), TestError> {
        loop {
            let (out, mut batches) = {
                let mut queue = lock(&self.queue);
                queue.busy = false;
                while queue.pending_batches.is_empty() && !queue.closed {
                    queue = self.wakeup.wait(queue).unwrap_or_else(PoisonError::into_inner);
                }
                if queue.pending_batches.is_empty() {
                    return Ok(());
                }
                queue.busy = true;
                (std::mem::take(&mut queue.output), std::mem::take(&mut queue.pending_batches))
            };
            broker.sync_and_publish(&mut batches)?;
            if stream.write_all(&out).is_err() {
                return Ok(());
            }
        }
    }

    /// Returns whether `batches` batches should be synced by the background thread. If there is only one batch and the
    /// background thread is idle, the receiving thread syncs the batch itself, because the handoff would cost more than
    /// it saves.
    fn should_offload(&self, batches: usize) -> bool {
        let queue = lock(&self.queue);
        batches > 1 || (batches > 0 && (queue.busy || !queue.pending_batches.is_empty()))
    }

    fn enqueue(&self, (out, batches): (Vec<u8>, Vec<PendingBatch>)) {
        let mut queue = lock(&self.queue);
        queue.output.extend(out);
        queue.pending_batches.extend(batches);
        self.wakeup.notify_one();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn receive_loop(
    stream: &mut impl BlockingConnection,
    broker: &Arc<Broker>,
    syncer: Option<&BackgroundSyncer>,
) -> Result<(), TestError> {
    let mut session = Session::new(broker, false);
    loop {
        match stream.read(session.spare_buffer()) {
            Ok(0) => return Ok(()),
            // The load generator has finished and disconnected with responses in flight.
            Err(error) if [ErrorKind::ConnectionReset, ErrorKind::UnexpectedEof].contains(&error.kind()) => {
                return Ok(());
            }
            read => session.mark_received(read.context("receiving")?),
        }
        while let Some(response) = session.handle_next_frame()? {
            match response {
                RequestOutcome::Done => {}
                RequestOutcome::FileRange { partition, file_position, length } => {
                    stream.send_file_range(&session.output, &partition.file, file_position, length)?;
                    session.output.clear();
                }
                RequestOutcome::Wait(fetch) => {
                    fetch.partition.wait_for_offset(fetch.offset, fetch.max_wait);
                    if let Some(RequestOutcome::FileRange { partition, file_position, length }) =
                        session.try_fetch(&fetch, true)
                    {
                        stream.send_file_range(&session.output, &partition.file, file_position, length)?;
                        session.output.clear();
                    }
                }
            }
        }
        if let Some(syncer) = syncer.filter(|syncer| syncer.should_offload(session.pending_batch_count())) {
            syncer.enqueue(session.write_without_sync()?);
            continue;
        }
        session.commit_pending_batches()?;
        if !session.output.is_empty() {
            let sent = stream.write_all(&session.output).and_then(|()| stream.flush());
            session.output.clear();
            if sent.is_err() {
                return Ok(());
            }
        }
    }
}

impl BlockingConnection for TcpStream {
    /// Sends `bytes` and then the file range, in as few TCP segments as the kernel allows.
    fn send_file_range(&mut self, bytes: &[u8], file: &File, mut from: u64, length: usize) -> Result<bool, TestError> {
        let flags = if length > 0 { SendFlags::MORE | SendFlags::NOSIGNAL } else { SendFlags::NOSIGNAL };
        if !rustix::net::send(&*self, bytes, flags).is_ok_and(|sent| sent == bytes.len()) {
            return Ok(false);
        }
        let mut left = length;
        while left > 0 {
            match rustix::fs::sendfile(&*self, file, Some(&mut from), left) {
                Ok(0) => return Err(TestError::Failed("sendfile reached the end of the file unexpectedly".to_owned())),
                Ok(sent) => left -= sent,
                // The consumer has disconnected, as it does at the end of its round.
                Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }
}

impl BlockingConnection for StreamOwned<ServerConnection, TcpStream> {
    /// Sends `bytes` and then the file range. The file data is copied through user space, because the kernel does not
    /// have the TLS keys.
    fn send_file_range(&mut self, bytes: &[u8], file: &File, mut from: u64, length: usize) -> Result<bool, TestError> {
        let mut sent = self.write_all(bytes);
        let mut buffer = vec![0; length.min(TLS_CHUNK_BYTES)];
        let mut left = length;
        while left > 0 && sent.is_ok() {
            let some = left.min(TLS_CHUNK_BYTES);
            file.read_exact_at(&mut buffer[..some], from).context("reading a file range")?;
            sent = self.write_all(&buffer[..some]);
            from += some as u64;
            left -= some;
        }
        Ok(sent.and_then(|()| self.flush()).is_ok())
    }
}
