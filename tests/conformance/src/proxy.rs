//! A fault-injecting proxy between clients and a broker. It lets the harness test against a faulty broker without any
//! faulty code in the product.
//!
//! The broker must advertise the proxy's port, so that clients keep using the proxy. The proxy splits frames, tracks
//! which API each response belongs to, and locates record batches by their CRCs. It needs no protocol codec, and
//! forwards anything it does not recognize unchanged.

use crate::batches::{Batch, split_batches};
use crate::error::{ErrorContext, TestError};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// The maximum frame size in bytes. No scenario sends a larger one.
const FRAME_BYTES_MAX: usize = 64 << 20;
/// The bit that the proxy sets in the correlation ID of a request that it has duplicated. Real correlation IDs never
/// have this bit, because clients count up from 0 or 1.
const DUPLICATE_CORRELATION_ID_BIT: i32 = 0x4000_0000;
const PRODUCE_API_KEY: i16 = 0;
const FETCH_API_KEY: i16 = 1;
const OFFSET_COMMIT: i16 = 8;
const JOIN_GROUP: i16 = 11;
const API_VERSIONS: i16 = 18;

/// The fault that the proxy injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyFault {
    /// Injects no fault. Serves as a baseline for the other tests.
    NoFault,
    /// Fetched batches have invalid CRCs.
    WrongCrc,
    /// The proxy removes the second batch from each Fetch response that has three or more batches.
    LostBatch,
    /// Every produced batch is appended twice.
    DuplicatedBatch,
    /// The offsets of fetched records are one too high.
    OffsetsOffByOne,
    /// The timestamps of fetched records are one millisecond too late.
    ShiftedTimestamps,
    /// Fetched records have no headers.
    DroppedHeaders,
    /// Every fetch returns the records of the first fetch.
    ReplayedRecords,
    /// The proxy acknowledges but discards every offset commit of a group except the first.
    LostCommit,
    /// The proxy drops the first Produce response for each batch and closes the connection, which forces a retry. With
    /// an idempotent producer, the retries must not cause duplicates.
    LostResponses,
    /// Produce responses are dropped, and producer IDs are stripped, so that retries are not deduplicated.
    StrippedProducerIds,
    /// When an OffsetCommit request carries an old generation ID, the proxy replaces it with the current one, so that
    /// the broker accepts the stale commit. Supports JoinGroup up to version 5 and OffsetCommit up to version 7.
    StaleGeneration,
}

/// A proxy that runs until it is dropped.
pub struct Proxy {
    /// The address that clients connect to.
    pub address: String,
    stopping: Arc<AtomicBool>,
    global_state: Arc<ProxyGlobalState>,
}

/// State that the two directions of a connection share.
struct ConnectionState {
    fault: ProxyFault,
    /// The in-flight requests, by correlation ID.
    in_flight: Mutex<BTreeMap<i32, ProxiedRequest>>,
    global_state: Arc<ProxyGlobalState>,
}

/// An in-flight request.
struct ProxiedRequest {
    key: i16,
    version: i16,
    action: ResponseAction,
}

/// How the proxy handles a request's response.
enum ResponseAction {
    /// Apply the injected fault to the response.
    InjectFault,
    /// Drop the response and close the connection.
    Disconnect,
    /// Send this response instead.
    Replace(Vec<u8>),
    /// Save this OffsetCommit response under the given group ID. The proxy does not forward the group's later commits,
    /// and answers them with the saved response instead.
    SaveForReplay(Vec<u8>),
}

/// A group ID and a request version.
type GroupVersionKey = (Vec<u8>, i16);

/// State that all connections share.
#[derive(Default)]
struct ProxyGlobalState {
    /// The generation from the latest successful JoinGroup response.
    generation: AtomicI32,
    /// The first batches that were fetched.
    first_fetched_batches: Mutex<Option<Vec<Batch>>>,
    /// The response to the first commit, by group and request version.
    first_commit_responses: Mutex<BTreeMap<GroupVersionKey, Vec<u8>>>,
    /// The CRCs of the batches whose responses were dropped.
    lost_response_batch_crcs: Mutex<BTreeSet<u32>>,
    /// The number of Fetch requests so far.
    fetch_count: AtomicU64,
}

impl Proxy {
    /// Listens on `port` of 127.0.0.1 and forwards connections to `broker`.
    pub fn start(port: u16, broker: &str, fault: ProxyFault) -> Result<Proxy, TestError> {
        let listener =
            TcpListener::bind(("127.0.0.1", port)).context("binding the proxy listener")?;
        let address = listener
            .local_addr()
            .context("getting the proxy's address")?
            .to_string();
        let stopping = Arc::new(AtomicBool::new(false));
        let (ends, broker) = (Arc::clone(&stopping), broker.to_owned());
        let of_all = Arc::new(ProxyGlobalState::default());
        let proxy = Proxy {
            address,
            stopping,
            global_state: Arc::clone(&of_all),
        };
        spawn_thread("proxy", move || {
            for client in listener.incoming().map_while(Result::ok) {
                if ends.load(Ordering::Relaxed) {
                    return;
                }
                let shared = ConnectionState {
                    fault,
                    in_flight: Mutex::default(),
                    global_state: Arc::clone(&of_all),
                };
                // If the broker is down, the client sees a closed connection, as it would without a proxy.
                drop(proxy_connection(client, &broker, shared));
            }
        })?;
        Ok(proxy)
    }

    /// Returns the number of Fetch requests that clients have sent so far.
    pub fn fetch_count(&self) -> u64 {
        self.global_state.fetch_count.load(Ordering::Relaxed)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        // This connection only serves to wake the accept thread. If connecting fails, that thread has already exited.
        drop(TcpStream::connect(&self.address));
    }
}

pub(crate) fn spawn_thread(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> Result<(), TestError> {
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(work)
        .map(|_| ())
        .context("starting a thread")
}

/// Proxies one client connection with a thread per direction. Both exit when either socket closes.
fn proxy_connection(
    client: TcpStream,
    broker: &str,
    shared: ConnectionState,
) -> Result<(), TestError> {
    let broker = TcpStream::connect(broker).context("connecting the proxy to the broker")?;
    client.set_nodelay(true)?;
    broker.set_nodelay(true)?;
    let shared = Arc::new(shared);
    let (from_client, to_client) = (client.try_clone()?, client);
    let (from_broker, to_broker) = (broker.try_clone()?, broker);
    let request_state = Arc::clone(&shared);
    spawn_thread("proxy requests", move || {
        forward_frames(from_client, to_broker, |frame| {
            request_state.rewrite_request(frame)
        })
    })?;
    spawn_thread("proxy responses", move || {
        forward_frames(from_broker, to_client, |frame| {
            shared.handle_response(frame)
        })
    })
}

/// Reads frames from `from`, passes each to `change`, and writes the resulting frames to `to`. Stops when `change`
/// returns `None`.
fn forward_frames(
    mut from: TcpStream,
    mut to: TcpStream,
    change: impl Fn(Vec<u8>) -> Option<Vec<Vec<u8>>>,
) {
    while let Some(frames) = read_frame(&mut from).and_then(&change) {
        for frame in frames {
            let size = u32::try_from(frame.len()).unwrap_or(u32::MAX).to_be_bytes();
            if to.write_all(&[&size[..], &frame].concat()).is_err() {
                break;
            }
        }
    }
    // Closing both sockets also ends the other thread's read.
    drop(from.shutdown(Shutdown::Both));
    drop(to.shutdown(Shutdown::Both));
}

fn read_frame(from: &mut TcpStream) -> Option<Vec<u8>> {
    let mut size = [0; 4];
    from.read_exact(&mut size).ok()?;
    let size = u32::from_be_bytes(size) as usize;
    let mut frame = vec![0; (size <= FRAME_BYTES_MAX).then_some(size)?];
    from.read_exact(&mut frame).ok()?;
    Some(frame)
}

fn read_i16(frame: &[u8], at: usize) -> i16 {
    frame
        .get(at..at + 2)
        .map_or(0, |bytes| i16::from_be_bytes([bytes[0], bytes[1]]))
}

fn read_i32(frame: &[u8], at: usize) -> i32 {
    frame.get(at..at + 4).map_or(0, |bytes| {
        i32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
    })
}

impl ConnectionState {
    /// Returns the frames to send to the broker for a request. The request layout is key (2), version (2), correlation
    /// ID (4), client ID, body.
    fn rewrite_request(&self, frame: Vec<u8>) -> Option<Vec<Vec<u8>>> {
        let (key, version, id) = (
            read_i16(&frame, 0),
            read_i16(&frame, 2),
            read_i32(&frame, 4),
        );
        self.global_state
            .fetch_count
            .fetch_add(u64::from(key == FETCH_API_KEY), Ordering::Relaxed);
        let mut in_flight = self
            .in_flight
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut track = |id, action| {
            drop(in_flight.insert(
                id,
                ProxiedRequest {
                    key,
                    version,
                    action,
                },
            ))
        };
        let frames = match (self.fault, key) {
            (ProxyFault::DuplicatedBatch, PRODUCE_API_KEY) => {
                track(id, ResponseAction::InjectFault);
                track(
                    id | DUPLICATE_CORRELATION_ID_BIT,
                    ResponseAction::Disconnect,
                );
                let mut second = frame.clone();
                second[4..8].copy_from_slice(&(id | DUPLICATE_CORRELATION_ID_BIT).to_be_bytes());
                vec![frame, second]
            }
            (ProxyFault::LostResponses | ProxyFault::StrippedProducerIds, PRODUCE_API_KEY) => {
                track(
                    id,
                    if self.is_new(&frame, version) {
                        ResponseAction::Disconnect
                    } else {
                        ResponseAction::InjectFault
                    },
                );
                let forgets = self.fault == ProxyFault::StrippedProducerIds;
                let nobodys = |batches: Vec<Batch>| {
                    batches.into_iter().map(Batch::without_producer).collect()
                };
                vec![if forgets {
                    map_batches(&frame, version >= 9, nobodys)
                } else {
                    frame
                }]
            }
            (ProxyFault::LostCommit, OFFSET_COMMIT) => {
                let group = offset_commit_group_id(&frame, version);
                let commits = self
                    .global_state
                    .first_commit_responses
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner);
                let first = commits.get(&(group.clone(), version)).cloned();
                let is_lost = first.is_some();
                track(
                    id,
                    first.map_or(
                        ResponseAction::SaveForReplay(group),
                        ResponseAction::Replace,
                    ),
                );
                vec![if is_lost { noop_request(id) } else { frame }]
            }
            (ProxyFault::StaleGeneration, OFFSET_COMMIT) if version <= 7 => {
                track(id, ResponseAction::InjectFault);
                vec![self.rewrite_generation(frame)]
            }
            _ => {
                track(id, ResponseAction::InjectFault);
                vec![frame]
            }
        };
        Some(frames)
    }

    /// Returns whether the request contains a batch that has not been seen before.
    fn is_new(&self, frame: &[u8], version: i16) -> bool {
        let mut lost = self
            .global_state
            .lost_response_batch_crcs
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut is_new = false;
        map_batches(frame, version >= 9, |batches| {
            batches
                .iter()
                .for_each(|batch| is_new |= lost.insert(batch.checksum()));
            batches
        });
        is_new
    }

    fn rewrite_generation(&self, mut frame: Vec<u8>) -> Vec<u8> {
        let group = 8 + 2 + usize::try_from(read_i16(&frame, 8)).unwrap_or(0);
        let at = group + 2 + usize::try_from(read_i16(&frame, group)).unwrap_or(0);
        if let Some(generation) = frame.get_mut(at..at + 4) {
            generation.copy_from_slice(
                &self
                    .global_state
                    .generation
                    .load(Ordering::Relaxed)
                    .to_be_bytes(),
            );
        }
        frame
    }

    /// Returns the frames to send to the client for a response, or `None` to close the connection. The response layout
    /// is correlation ID (4), body.
    fn handle_response(&self, frame: Vec<u8>) -> Option<Vec<Vec<u8>>> {
        let id = read_i32(&frame, 0);
        let in_flight = self
            .in_flight
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&id);
        let Some(ProxiedRequest {
            key,
            version,
            action,
        }) = in_flight
        else {
            return Some(vec![frame]);
        };
        match action {
            ResponseAction::Disconnect if id & DUPLICATE_CORRELATION_ID_BIT != 0 => {
                Some(Vec::new())
            }
            ResponseAction::Disconnect => None,
            ResponseAction::Replace(first) => Some(vec![[&frame[..4], &first[4..]].concat()]),
            ResponseAction::SaveForReplay(group) => {
                let mut commits = self
                    .global_state
                    .first_commit_responses
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner);
                commits.insert((group, version), frame.clone());
                Some(vec![frame])
            }
            ResponseAction::InjectFault => Some(vec![self.inject_fault(frame, key, version)]),
        }
    }

    fn inject_fault(&self, frame: Vec<u8>, key: i16, version: i16) -> Vec<u8> {
        match (self.fault, key) {
            (ProxyFault::ReplayedRecords, FETCH_API_KEY) => {
                map_batches(&frame, version >= 12, |batches| {
                    self.replay_first_fetch(batches)
                })
            }
            (_, FETCH_API_KEY) => map_batches(&frame, version >= 12, |batches| {
                corrupt_batches(self.fault, batches)
            }),
            (ProxyFault::StaleGeneration, JOIN_GROUP) if version <= 5 => {
                // The layout is throttle time (from version 2), error code, generation.
                let at = if version >= 2 { 8 } else { 4 };
                if read_i16(&frame, at) == 0 {
                    self.global_state
                        .generation
                        .store(read_i32(&frame, at + 2), Ordering::Relaxed);
                }
                frame
            }
            _ => frame,
        }
    }

    /// Returns the batches of the first Fetch response that the proxy saw, as a replacement for `batches`. Their
    /// offsets are shifted to start where `batches` starts.
    fn replay_first_fetch(&self, batches: Vec<Batch>) -> Vec<Batch> {
        let mut first = self
            .global_state
            .first_fetched_batches
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let base_offset = batches.first().map_or(0, Batch::base_offset);
        let foreign = first.get_or_insert(batches);
        let moved = foreign.first().map_or(0, Batch::base_offset) - base_offset;
        foreign
            .iter()
            .map(|batch| batch.clone().with_base_offset(batch.base_offset() - moved))
            .collect()
    }
}

/// Returns the group ID of an OffsetCommit, which is the first field of its body.
fn offset_commit_group_id(frame: &[u8], version: i16) -> Vec<u8> {
    let body = 8 + 2 + usize::try_from(read_i16(frame, 8)).unwrap_or(0);
    // From version 8, the header ends with tagged fields, and a string is prefixed with an unsigned varint that holds
    // its length plus one. Group IDs are short, so that varint is a single byte.
    let (at, len) = match version {
        8.. => (
            body + 2,
            frame
                .get(body + 1)
                .map_or(0, |len| usize::from(len.saturating_sub(1))),
        ),
        _ => (
            body + 2,
            usize::try_from(read_i16(frame, body)).unwrap_or(0),
        ),
    };
    frame.get(at..at + len).unwrap_or_default().to_vec()
}

/// Builds a request without side effects: ApiVersions v0 with no client ID.
fn noop_request(id: i32) -> Vec<u8> {
    [
        &API_VERSIONS.to_be_bytes()[..],
        &[0, 0],
        &id.to_be_bytes(),
        &[0xFF, 0xFF],
    ]
    .concat()
}

fn corrupt_batches(mutant: ProxyFault, mut batches: Vec<Batch>) -> Vec<Batch> {
    match mutant {
        ProxyFault::WrongCrc => batches.into_iter().map(Batch::with_wrong_crc).collect(),
        ProxyFault::OffsetsOffByOne => batches
            .into_iter()
            .map(|batch| {
                let at = batch.base_offset() + 1;
                batch.with_base_offset(at)
            })
            .collect(),
        ProxyFault::ShiftedTimestamps => batches
            .into_iter()
            .map(Batch::with_shifted_timestamps)
            .collect(),
        ProxyFault::DroppedHeaders => batches.into_iter().map(Batch::without_headers).collect(),
        ProxyFault::LostBatch if batches.len() >= 3 => {
            batches.remove(1);
            batches
        }
        ProxyFault::LostBatch
        | ProxyFault::NoFault
        | ProxyFault::DuplicatedBatch
        | ProxyFault::ReplayedRecords
        | ProxyFault::LostCommit
        | ProxyFault::LostResponses
        | ProxyFault::StrippedProducerIds
        | ProxyFault::StaleGeneration => batches,
    }
}

/// Finds each sequence of complete record batches in a frame, applies `change` to it, and updates its length prefix.
/// The prefix is an int32, or in flexible versions an unsigned varint that holds the length plus one.
fn map_batches(
    frame: &[u8],
    flexible: bool,
    mut change: impl FnMut(Vec<Batch>) -> Vec<Batch>,
) -> Vec<u8> {
    let (mut out, mut copied, mut at) = (Vec::with_capacity(frame.len()), 0, 0);
    while at < frame.len() {
        let Some((prefix, len)) = find_batches_at(frame, at, flexible) else {
            at += 1;
            continue;
        };
        let batches = change(split_batches(&frame[at..at + len]).0);
        let bytes: Vec<u8> = batches.into_iter().flat_map(|batch| batch.0).collect();
        out.extend_from_slice(&frame[copied..at - prefix]);
        let len_after = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        if flexible {
            out.extend(encode_uvarint(len_after + 1));
        } else {
            out.extend(len_after.to_be_bytes());
        }
        out.extend(bytes);
        copied = at + len;
        at = copied;
    }
    out.extend_from_slice(&frame[copied..]);
    out
}

/// Checks whether a sequence of complete record batches starts at position `at` of `frame`. If so, returns the size of
/// the length prefix before the batches and the total size of the batches.
fn find_batches_at(frame: &[u8], at: usize, flexible: bool) -> Option<(usize, usize)> {
    // The magic byte is a cheap check that rules out almost every position.
    if frame.get(at + 16) != Some(&2) {
        return None;
    }
    let is_complete = |len: usize| {
        let run = frame.get(at..at + len)?;
        let (batches, rest) = split_batches(run);
        (!batches.is_empty() && rest.is_empty()).then_some(len)
    };
    if !flexible {
        let len = usize::try_from(read_i32(frame, at.checked_sub(4)?)).ok()?;
        return is_complete(len).map(|len| (4, len));
    }
    // The start of the length varint is ambiguous, because the last bytes of the previous field can look like varint
    // bytes. Use the longest varint that gives a valid length.
    (1..=5.min(at)).rev().find_map(|prefix| {
        let len = usize::try_from(decode_uvarint(&frame[at - prefix..at])?)
            .ok()?
            .checked_sub(1)?;
        is_complete(len).map(|len| (prefix, len))
    })
}

/// Decodes a varint that spans exactly `bytes`.
fn decode_uvarint(bytes: &[u8]) -> Option<u64> {
    let (last, before) = bytes.split_last()?;
    let ends = last & 0x80 == 0 && before.iter().all(|byte| byte & 0x80 != 0);
    ends.then(|| {
        bytes
            .iter()
            .rev()
            .fold(0, |number, byte| (number << 7) | u64::from(byte & 0x7F))
    })
}

fn encode_uvarint(mut number: u32) -> Vec<u8> {
    let mut out = Vec::new();
    while number >= 0x80 {
        out.push((number & 0x7F) as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
    out
}

#[cfg(test)]
mod tests {
    use super::{
        ProxyFault, corrupt_batches, decode_uvarint, encode_uvarint, map_batches,
        offset_commit_group_id,
    };
    use crate::batches::{Batch, example_batch, split_batches};

    /// Builds a test frame with `batches` between other fields. The field just before the batches' length prefix is
    /// chosen so that it could be mistaken for the start of a varint.
    fn frame_with_batches(flexible: bool, batches: &[Batch]) -> Vec<u8> {
        let run: Vec<u8> = batches.iter().flat_map(|batch| batch.0.clone()).collect();
        let len = u32::try_from(run.len()).expect("small");
        let len = if flexible {
            encode_uvarint(len + 1)
        } else {
            len.to_be_bytes().to_vec()
        };
        [&b"before\xff\xff\xff\xff"[..], &len, &run, b"after"].concat()
    }

    fn three_batches() -> Vec<Batch> {
        vec![
            example_batch(7, b"one"),
            example_batch(8, b"the second"),
            example_batch(9, &[9; 300]),
        ]
    }

    #[test]
    fn varints_round_trip() {
        for number in [0, 1, 127, 128, 300, 1 << 20] {
            assert_eq!(
                decode_uvarint(&encode_uvarint(number)),
                Some(u64::from(number))
            );
        }
        assert_eq!(
            (decode_uvarint(&[0x80]), decode_uvarint(&[1, 1])),
            (None, None)
        );
    }

    #[test]
    fn map_batches_without_changes_returns_the_original_frame() {
        for flexible in [false, true] {
            for batches in [three_batches(), vec![example_batch(0, b"x")]] {
                let frame = frame_with_batches(flexible, &batches);
                assert_eq!(map_batches(&frame, flexible, |batches| batches), frame);
                assert_eq!(
                    map_batches(b"no batch here", flexible, |_| Vec::new()),
                    b"no batch here"
                );
            }
        }
    }

    #[test]
    fn group_id_is_parsed_from_old_and_flexible_offset_commit() {
        let header = [0, 8, 0, 7, 0, 0, 0, 1, 0, 2, b'i', b'd'];
        assert_eq!(
            offset_commit_group_id(&[&header[..], &[0, 3, b'a', b'b', b'c', 9]].concat(), 7),
            b"abc"
        );
        assert_eq!(
            offset_commit_group_id(&[&header[..], &[0, 4, b'a', b'b', b'c', 9]].concat(), 8),
            b"abc"
        );
        assert_eq!(offset_commit_group_id(&header, 8), b"");
    }

    #[test]
    fn proxy_injects_each_fault() {
        for flexible in [false, true] {
            let changed = |mutant| {
                map_batches(
                    &frame_with_batches(flexible, &three_batches()),
                    flexible,
                    |batches| corrupt_batches(mutant, batches),
                )
            };
            assert_eq!(
                changed(ProxyFault::LostBatch),
                frame_with_batches(
                    flexible,
                    &[three_batches()[0].clone(), three_batches()[2].clone()]
                )
            );
            let later: Vec<Batch> = three_batches()
                .into_iter()
                .zip(8..)
                .map(|(batch, at)| batch.with_base_offset(at))
                .collect();
            assert_eq!(
                changed(ProxyFault::OffsetsOffByOne),
                frame_with_batches(flexible, &later)
            );
            let corrupted = changed(ProxyFault::WrongCrc);
            assert_eq!(
                corrupted.len(),
                frame_with_batches(flexible, &three_batches()).len()
            );
            assert!((0..corrupted.len()).all(|at| split_batches(&corrupted[at..]).0.is_empty()));
        }
    }
}
