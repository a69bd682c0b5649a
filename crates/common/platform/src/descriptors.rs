//! The operations on file descriptors that Linux and the fallbacks share.

use rustix::io::Errno;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Resource, Rlimit, setrlimit};
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

/// The maximum number of descriptors in one message.
const MAX_DESCRIPTORS: usize = 8;

/// Reads one byte, and returns the descriptors that were sent with it.
pub(crate) fn receive(socket: &UnixStream, flags: RecvFlags) -> io::Result<Vec<OwnedFd>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut [0])],
        &mut control,
        flags,
    )?;

    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            descriptors.extend(received);
        }
    }
    Ok(descriptors)
}

/// Changes the soft limit on open files from that of `limit` to `wanted`. Returns the soft limit that then applies.
pub(crate) fn set_soft_limit(limit: Rlimit, wanted: Option<u64>) -> Option<u64> {
    let raised = Rlimit {
        current: wanted,
        maximum: limit.maximum,
    };

    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => wanted,
        Err(_) => limit.current,
    }
}

/// Converts the result of a non-blocking lock call to whether the lock was granted.
pub(crate) fn is_lock_granted(result: Result<(), Errno>) -> io::Result<bool> {
    match result {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK | Errno::ACCESS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
