//! The ceiling with one blocking thread per connection.

use super::Disk;
use super::log::{Broker, Placed};
use super::session::{Answer, Session};
use conformance::fault::{ErrorContext, Fault};
use rustix::net::SendFlags;
use rustls::{ServerConnection, StreamOwned};
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// The number of file bytes encrypted at a time.
const COPY_BYTES: usize = 64 << 10;

/// Serves every connection until the process is killed.
pub fn serve(
    listener: &TcpListener,
    broker: &Arc<Broker>,
    tls: Option<&Arc<rustls::ServerConfig>>,
) -> Result<(), Fault> {
    for stream in listener.incoming() {
        let (stream, broker, tls) = (stream.during("accepting")?, Arc::clone(broker), tls.cloned());
        let serving = move || {
            let served = match tls {
                Some(tls) => encrypted(stream, &broker, tls),
                None => connection(stream, &broker),
            };
            if let Err(Fault::Failed(why) | Fault::Skipped(why)) = served {
                eprintln!("ceiling: {why}");
            }
        };
        std::thread::Builder::new().name("connection".to_owned()).spawn(serving).during("starting a thread")?;
    }
    Ok(())
}

fn connection(mut stream: TcpStream, broker: &Arc<Broker>) -> Result<(), Fault> {
    stream.set_nodelay(true).during("TCP_NODELAY")?;
    if broker.disk != Disk::Sync {
        return receive(&mut stream, broker, None);
    }
    let mut answering = stream.try_clone().during("cloning a socket")?;
    let syncer = Syncer::default();
    std::thread::scope(|scope| {
        let syncing = scope.spawn(|| syncer.run(broker, &mut answering));
        let received = receive(&mut stream, broker, Some(&syncer));
        lock(&syncer.queue).closed = true;
        syncer.woken.notify_one();
        received.and(syncing.join().unwrap_or(Ok(())))
    })
}

fn encrypted(stream: TcpStream, broker: &Arc<Broker>, tls: Arc<rustls::ServerConfig>) -> Result<(), Fault> {
    stream.set_nodelay(true).during("TCP_NODELAY")?;
    let connection = ServerConnection::new(tls).map_err(|error| Fault::Failed(error.to_string()))?;
    receive(&mut StreamOwned::new(connection, stream), broker, None)
}

/// A connection that has its own thread.
trait BlockingConnection: Read + Write {
    /// Sends `bytes` followed by a file range, as cheaply as possible. Returns whether the peer is still connected.
    fn send_slice(&mut self, bytes: &[u8], file: &File, from: u64, length: usize) -> Result<bool, Fault>;
}

/// Syncs while the connection keeps receiving. Everything written in the meantime shares the next sync.
#[derive(Default)]
struct Syncer {
    queue: Mutex<Queue>,
    woken: Condvar,
}

#[derive(Default)]
struct Queue {
    out: Vec<u8>,
    placed: Vec<Placed>,
    busy: bool,
    closed: bool,
}

impl Syncer {
    fn run(&self, broker: &Broker, stream: &mut TcpStream) -> Result<(), Fault> {
        loop {
            let (out, mut placed) = {
                let mut queue = lock(&self.queue);
                queue.busy = false;
                while queue.placed.is_empty() && !queue.closed {
                    queue = self.woken.wait(queue).unwrap_or_else(PoisonError::into_inner);
                }
                if queue.placed.is_empty() {
                    return Ok(());
                }
                queue.busy = true;
                (std::mem::take(&mut queue.out), std::mem::take(&mut queue.placed))
            };
            broker.settle(&mut placed)?;
            if stream.write_all(&out).is_err() {
                return Ok(());
            }
        }
    }

    /// Returns whether to hand these batches to the syncer. A single batch is synced on the receiving thread unless
    /// others are in flight, because a handoff costs more than it saves.
    fn wants(&self, batches: usize) -> bool {
        let queue = lock(&self.queue);
        batches > 1 || (batches > 0 && (queue.busy || !queue.placed.is_empty()))
    }

    fn take(&self, (out, placed): (Vec<u8>, Vec<Placed>)) {
        let mut queue = lock(&self.queue);
        queue.out.extend(out);
        queue.placed.extend(placed);
        self.woken.notify_one();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn receive(stream: &mut impl BlockingConnection, broker: &Arc<Broker>, syncer: Option<&Syncer>) -> Result<(), Fault> {
    let mut session = Session::new(broker, false);
    loop {
        match stream.read(session.room()) {
            Ok(0) => return Ok(()),
            // The load generator has finished and disconnected with responses in flight.
            Err(error) if [ErrorKind::ConnectionReset, ErrorKind::UnexpectedEof].contains(&error.kind()) => {
                return Ok(());
            }
            read => session.received(read.during("receiving")?),
        }
        while let Some(answer) = session.next()? {
            match answer {
                Answer::Done => {}
                Answer::Slice { partition, from, length } => {
                    stream.send_slice(&session.out, &partition.file, from, length)?;
                    session.out.clear();
                }
                Answer::Wait(fetch) => {
                    fetch.partition.wait_for(fetch.offset, fetch.patience);
                    if let Some(Answer::Slice { partition, from, length }) = session.try_fetch(&fetch, true) {
                        stream.send_slice(&session.out, &partition.file, from, length)?;
                        session.out.clear();
                    }
                }
            }
        }
        if let Some(syncer) = syncer.filter(|syncer| syncer.wants(session.unwritten())) {
            syncer.take(session.write()?);
            continue;
        }
        session.commit()?;
        if !session.out.is_empty() {
            let sent = stream.write_all(&session.out).and_then(|()| stream.flush());
            session.out.clear();
            if sent.is_err() {
                return Ok(());
            }
        }
    }
}

impl BlockingConnection for TcpStream {
    /// Sends in as few TCP segments as the kernel allows.
    fn send_slice(&mut self, bytes: &[u8], file: &File, mut from: u64, length: usize) -> Result<bool, Fault> {
        let flags = if length > 0 { SendFlags::MORE | SendFlags::NOSIGNAL } else { SendFlags::NOSIGNAL };
        if !rustix::net::send(&*self, bytes, flags).is_ok_and(|sent| sent == bytes.len()) {
            return Ok(false);
        }
        let mut left = length;
        while left > 0 {
            match rustix::fs::sendfile(&*self, file, Some(&mut from), left) {
                Ok(0) => return Err(Fault::Failed("sendfile found the end of the file".to_owned())),
                Ok(sent) => left -= sent,
                // The consumer has disconnected, as it does at the end of its round.
                Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }
}

impl BlockingConnection for StreamOwned<ServerConnection, TcpStream> {
    /// Copies the file through this process, since only it has the TLS keys.
    fn send_slice(&mut self, bytes: &[u8], file: &File, mut from: u64, length: usize) -> Result<bool, Fault> {
        let mut sent = self.write_all(bytes);
        let mut buffer = vec![0; length.min(COPY_BYTES)];
        let mut left = length;
        while left > 0 && sent.is_ok() {
            let some = left.min(COPY_BYTES);
            file.read_exact_at(&mut buffer[..some], from).during("reading a slice")?;
            sent = self.write_all(&buffer[..some]);
            from += some as u64;
            left -= some;
        }
        Ok(sent.and_then(|()| self.flush()).is_ok())
    }
}
