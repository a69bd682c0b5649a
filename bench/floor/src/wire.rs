//! The frames between clients and nodes. All integers are big-endian.
//!
//! ```text
//! frame   u32 length, then batches
//! batch   u32 partition, then a Kafka record batch, of which a node reads only the length and the checksum
//! ```
//!
//! A connection starts with one byte for its [`Role`]. A producer sends frames, and gets one byte for each. A follower
//! or consumer sends the number of requests that it has, as a `u64`. It gets a frame with the batches of the next
//! ones, preceded by its new number.

use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

// The positions of a batch's fields, counted from its partition.
const LENGTH_AT: usize = 12;
const CRC_AT: usize = 21;
const FIELD_BYTES: usize = 4;

const RECEIVE_BUFFER_BYTES: usize = 256 << 10;

pub(crate) type Connection = BufReader<TcpStream>;

/// What the peer of a connection does.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    Producer,
    Consumer,
    /// A follower, with its node ID.
    Follower(u8),
}

pub(crate) async fn connect_follower(address: SocketAddr, id: u8) -> io::Result<Connection> {
    let mut connection = buffered(TcpStream::connect(address).await?)?;
    connection.write_u8(id).await?;

    Ok(connection)
}

pub(crate) async fn accept(stream: TcpStream) -> io::Result<(Connection, Role)> {
    let mut connection = buffered(stream)?;

    let role = match connection.read_u8().await? {
        u8::MAX => Role::Producer,
        code if code == u8::MAX - 1 => Role::Consumer,
        id => Role::Follower(id),
    };

    Ok((connection, role))
}

fn buffered(stream: TcpStream) -> io::Result<Connection> {
    stream.set_nodelay(true)?;
    Ok(BufReader::with_capacity(RECEIVE_BUFFER_BYTES, stream))
}

/// Returns the batches of the next frame.
pub(crate) async fn read_frame(reader: &mut (impl AsyncReadExt + Unpin)) -> io::Result<Vec<u8>> {
    let mut batches = vec![0; reader.read_u32().await? as usize];
    reader.read_exact(&mut batches).await?;

    Ok(batches)
}

/// Fetches the batches after the first `position` requests, and advances `position`.
pub(crate) async fn fetch(connection: &mut Connection, position: &mut u64) -> io::Result<Vec<u8>> {
    connection.write_u64(*position).await?;

    *position = connection.read_u64().await?;
    read_frame(connection).await
}

/// Appends a frame that consists of `parts`.
pub(crate) fn put_frame<'a>(out: &mut Vec<u8>, parts: impl Iterator<Item = &'a [u8]> + Clone) {
    put_length(out, parts.clone().map(<[u8]>::len).sum());
    parts.for_each(|part| out.extend_from_slice(part));
}

fn put_length(out: &mut Vec<u8>, value: usize) {
    let value = u32::try_from(value).expect("frames are smaller than 4 GiB");
    out.extend(value.to_be_bytes());
}

/// One batch, including its header.
pub(crate) struct Batch<'a>(pub(crate) &'a [u8]);

impl Batch<'_> {
    pub(crate) fn partition(&self) -> usize {
        header_field(self.0, 0) as usize
    }

    fn is_intact(&self) -> bool {
        crc32c::crc32c(&self.0[CRC_AT + FIELD_BYTES..]) == header_field(self.0, CRC_AT)
    }
}

fn header_field(batch: &[u8], position: usize) -> u32 {
    let field = batch[position..].first_chunk();
    u32::from_be_bytes(*field.expect("a batch has a header"))
}

pub(crate) fn batches(mut bytes: &[u8]) -> impl Iterator<Item = Batch<'_>> {
    std::iter::from_fn(move || {
        if bytes.is_empty() {
            return None;
        }

        let size = LENGTH_AT + FIELD_BYTES + header_field(bytes, LENGTH_AT) as usize;
        bytes.split_off(..size).map(Batch)
    })
}

pub(crate) fn verify(bytes: &[u8]) -> io::Result<()> {
    if batches(bytes).all(|batch| batch.is_intact()) {
        Ok(())
    } else {
        Err(io::Error::other("a batch has the wrong checksum"))
    }
}
