//! A TCP proxy that simulates the latency of a long link.
//!
//! Every byte leaves a fixed time after it has arrived, however many others are in flight, so the delay does not limit
//! the throughput. Each direction of a connection has a thread that reads and stamps chunks, and one that writes them
//! when they are due. The TCP handshake is not delayed.

use crate::error::{ErrorContext, TestError};
use crate::process::now;
use crate::proxy::spawn_thread;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

const MAX_CHUNK_BYTES: usize = 64 << 10;
/// The most chunks in flight in one direction of a connection. Beyond that, the sender waits, as for a TCP window.
const MAX_CHUNKS_IN_FLIGHT: usize = 1_024;

/// A proxy that accepts connections until it is dropped. A connection lasts until one of its ends closes it.
pub struct DelayLine {
    port: u16,
    is_stopping: Arc<AtomicBool>,
}

struct Chunk {
    due: Instant,
    bytes: Vec<u8>,
}

impl DelayLine {
    /// Forwards connections from `port` to `target_port` of 127.0.0.1. Each direction takes half of `round_trip`.
    ///
    /// # Errors
    ///
    /// Fails if `port` is in use, or if a thread cannot start.
    pub fn start(
        port: u16,
        target_port: u16,
        round_trip: Duration,
    ) -> Result<DelayLine, TestError> {
        let listener = TcpListener::bind(("127.0.0.1", port)).context("binding the delay line")?;
        let is_stopping = Arc::new(AtomicBool::new(false));
        let line = DelayLine {
            port,
            is_stopping: Arc::clone(&is_stopping),
        };

        spawn_thread("delay line", move || {
            for client in listener.incoming().map_while(Result::ok) {
                if is_stopping.load(Ordering::Relaxed) {
                    return;
                }

                // If the target is down, the client sees a closed connection.
                drop(connect(client, target_port, round_trip / 2));
            }
        })?;

        Ok(line)
    }
}

impl Drop for DelayLine {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);

        // This connection wakes the accepting thread. If it fails, that thread has already exited.
        drop(TcpStream::connect(("127.0.0.1", self.port)));
    }
}

fn connect(client: TcpStream, target_port: u16, delay: Duration) -> Result<(), TestError> {
    let target = TcpStream::connect(("127.0.0.1", target_port))?;
    client.set_nodelay(true)?;
    target.set_nodelay(true)?;

    forward(client.try_clone()?, target.try_clone()?, delay)?;
    forward(target, client, delay)
}

fn forward(from: TcpStream, to: TcpStream, delay: Duration) -> Result<(), TestError> {
    let (sender, receiver) = sync_channel(MAX_CHUNKS_IN_FLIGHT);

    spawn_thread("delay reader", move || read_chunks(from, &sender, delay))?;
    spawn_thread("delay writer", move || write_chunks(&receiver, to))
}

fn read_chunks(mut from: TcpStream, line: &SyncSender<Chunk>, delay: Duration) {
    let mut buffer = vec![0; MAX_CHUNK_BYTES];

    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let chunk = Chunk {
            due: now() + delay,
            bytes: buffer[..length].to_vec(),
        };

        if line.send(chunk).is_err() {
            return;
        }
    }
}

fn write_chunks(line: &Receiver<Chunk>, mut to: TcpStream) {
    for chunk in line {
        while let Some(remaining) = chunk.due.checked_duration_since(now()) {
            std::thread::park_timeout(remaining);
        }

        if to.write_all(&chunk.bytes).is_err() {
            break;
        }
    }

    // This also ends the other direction. It fails only if the connection is already closed.
    drop(to.shutdown(Shutdown::Both));
}
