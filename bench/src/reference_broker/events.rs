//! The event loop variant of the minimal reference broker, in which one thread serves all connections.

use super::log::Broker;
use super::session::{Fetch, RequestOutcome, Session};
use conformance::error::{ErrorContext, TestError};
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// The maximum number of events per epoll call.
const MAX_EPOLL_EVENTS: usize = 1024;
/// The epoll token of the listener.
const LISTENER_TOKEN: u64 = u64::MAX;
/// The maximum number of record bytes that the event loop returns for one fetch. The records are copied into the
/// response buffer, which is cheaper than sendfile at this size. The benchmark never requests more from the event loop.
const MAX_FETCH_BYTES: usize = 64 << 10;

struct Connection {
    stream: TcpStream,
    session: Session,
}

/// Serves every connection until the process is killed.
pub fn serve(listener: &TcpListener, broker: &Arc<Broker>) -> Result<(), TestError> {
    listener.set_nonblocking(true).context("making the listener non-blocking")?;
    let epoll = epoll::create(CreateFlags::CLOEXEC).context("epoll")?;
    epoll::add(&epoll, listener, EventData::new_u64(LISTENER_TOKEN), EventFlags::IN).context("epoll")?;
    let mut connections: Vec<Option<Connection>> = Vec::new();
    let mut waiting: Vec<(usize, Fetch)> = Vec::new();
    let mut events: Vec<Event> = Vec::with_capacity(MAX_EPOLL_EVENTS);
    loop {
        events.clear();
        match epoll::wait(&epoll, rustix::buffer::spare_capacity(&mut events), None) {
            Ok(_) => {}
            Err(rustix::io::Errno::INTR) => continue,
            Err(error) => return Err(error).context("epoll"),
        }
        for event in &events {
            if event.data.u64() == LISTENER_TOKEN {
                while let Ok((stream, _)) = listener.accept() {
                    stream.set_nodelay(true).context("TCP_NODELAY")?;
                    stream.set_nonblocking(true).context("making a connection non-blocking")?;
                    let id = EventData::new_u64(connections.len() as u64);
                    epoll::add(&epoll, &stream, id, EventFlags::IN).context("epoll")?;
                    connections.push(Some(Connection { stream, session: Session::new(broker, true) }));
                }
                continue;
            }
            let id = event.data.u64() as usize;
            if !poll_connection(&mut connections, id, &mut waiting)? {
                connections[id] = None;
                waiting.retain(|(waiter_id, _)| *waiter_id != id);
            }
            complete_waiting_fetches(&mut connections, &mut waiting)?;
        }
    }
}

/// Processes everything that a connection has sent. Returns whether it is still open.
fn poll_connection(
    connections: &mut [Option<Connection>],
    id: usize,
    waiting: &mut Vec<(usize, Fetch)>,
) -> Result<bool, TestError> {
    let Some(Connection { stream, session }) = connections.get_mut(id).and_then(Option::as_mut) else {
        return Ok(true);
    };
    loop {
        let buffer = session.spare_buffer();
        let capacity = buffer.len();
        let read = match stream.read(buffer) {
            Ok(0) => return Ok(false),
            Ok(read) => read,
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(_) => return Ok(false),
        };
        session.mark_received(read);
        while let Some(response) = session.handle_next_frame()? {
            match response {
                RequestOutcome::Done => {}
                RequestOutcome::FileRange { partition, file_position, length } => {
                    copy_file_range(session, &partition.file, file_position, length)?
                }
                RequestOutcome::Wait(fetch) => waiting.push((id, fetch)),
            }
        }
        // Write the pending batches now, because they are still in the receive buffer and the next read reuses it.
        session.commit_pending_batches()?;
        if read < capacity {
            break;
        }
    }
    Ok(send_pending_responses(stream, session))
}

/// Completes the waiting fetches that now have data.
fn complete_waiting_fetches(
    connections: &mut [Option<Connection>],
    waiting: &mut Vec<(usize, Fetch)>,
) -> Result<(), TestError> {
    let mut at = 0;
    while let Some((id, fetch)) = waiting.get(at) {
        let found = connections.get_mut(*id).and_then(Option::as_mut);
        let Some(Connection { stream, session }) = found else {
            waiting.swap_remove(at);
            continue;
        };
        if let Some(RequestOutcome::FileRange { partition, file_position, length }) = session.try_fetch(fetch, false) {
            copy_file_range(session, &partition.file, file_position, length)?;
            send_pending_responses(stream, session);
            waiting.swap_remove(at);
        } else {
            at += 1;
        }
    }
    Ok(())
}

fn copy_file_range(session: &mut Session, file: &std::fs::File, from: u64, length: usize) -> Result<(), TestError> {
    assert!(length <= MAX_FETCH_BYTES, "a fetch of {length} bytes is too large for the event loop");
    let start = session.output.len();
    session.output.resize(start + length, 0);
    file.read_exact_at(&mut session.output[start..], from).context("reading a file range")
}

/// Sends the pending responses, which are small enough for the socket buffer. Returns whether the peer is still
/// connected.
fn send_pending_responses(stream: &mut TcpStream, session: &mut Session) -> bool {
    let sent = session.output.is_empty() || stream.write_all(&session.output).is_ok();
    session.output.clear();
    sent
}
