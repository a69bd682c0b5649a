//! A few hand-encoded Kafka protocol frames. The test harness must not share a codec with the code under test.

use crate::error::{ErrorContext, TestError, ensure, fail};
use crate::process::CLIENT_DEADLINE;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

/// The maximum response size in bytes. No request here gets a larger one.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// An entry of an ApiVersions response: API key, minimum version and maximum version.
pub type ApiVersionRange = (i16, i16, i16);

/// Opens a connection with read and write timeouts.
pub fn connect(address: &str) -> Result<TcpStream, TestError> {
    let to = address
        .parse()
        .map_err(|error| TestError::Failed(format!("{address} is not a valid address: {error}")))?;
    let stream = TcpStream::connect_timeout(&to, CLIENT_DEADLINE)
        .context(format!("connecting to {address}"))?;
    stream
        .set_read_timeout(Some(CLIENT_DEADLINE))
        .context("read timeout")?;
    stream
        .set_write_timeout(Some(CLIENT_DEADLINE))
        .context("write timeout")?;
    Ok(stream)
}

/// Encodes a request frame: size, header v1 with client ID `rig`, and `body`.
pub fn request_frame(api_key: i16, version: i16, correlation_id: i32, body: &[u8]) -> Vec<u8> {
    let mut inner = Vec::new();
    inner.extend_from_slice(&api_key.to_be_bytes());
    inner.extend_from_slice(&version.to_be_bytes());
    inner.extend_from_slice(&correlation_id.to_be_bytes());
    inner.extend_from_slice(&[0, 3]);
    inner.extend_from_slice(b"rig");
    inner.extend_from_slice(body);
    let mut out = i32::try_from(inner.len())
        .unwrap_or(i32::MAX)
        .to_be_bytes()
        .to_vec();
    out.extend_from_slice(&inner);
    out
}

/// Reads one response and returns its correlation ID and body, without the size prefix.
pub fn read_frame(stream: &mut TcpStream) -> Result<Vec<u8>, TestError> {
    let mut size = [0; 4];
    stream
        .read_exact(&mut size)
        .context("reading the response size")?;
    let size = u32::from_be_bytes(size) as usize;
    ensure((4..=FRAME_BYTES_MAX).contains(&size), || {
        format!("invalid response size: {size} bytes")
    })?;
    let mut frame = vec![0; size];
    stream
        .read_exact(&mut frame)
        .context("reading a response")?;
    Ok(frame)
}

/// Sends ApiVersions v0 and returns the key and version range of every API.
pub fn api_versions(stream: &mut TcpStream) -> Result<Vec<ApiVersionRange>, TestError> {
    stream
        .write_all(&request_frame(18, 0, 7, &[]))
        .context("sending ApiVersions")?;
    let (error, rows) = parse_api_versions(&read_frame(stream)?, 7)?;
    ensure(error == 0, || format!("ApiVersions returned error {error}"))?;
    Ok(rows)
}

/// Returns whether the node serves a partition as its leader, by sending ListOffsets v1 for the latest offset.
pub fn is_leader(stream: &mut TcpStream, topic: &str, partition: i32) -> Result<bool, TestError> {
    let mut body = (-1_i32).to_be_bytes().to_vec();
    body.extend(1_i32.to_be_bytes());
    body.extend(i16::try_from(topic.len()).unwrap_or(i16::MAX).to_be_bytes());
    body.extend(topic.as_bytes());
    body.extend(1_i32.to_be_bytes());
    body.extend(partition.to_be_bytes());
    body.extend((-1_i64).to_be_bytes());
    stream
        .write_all(&request_frame(2, 1, 9, &body))
        .context("sending ListOffsets")?;
    let response = read_frame(stream)?;
    // The error code follows the correlation ID, one topic name and one partition index.
    let at = 4 + 4 + 2 + topic.len() + 4 + 4;
    let code = response
        .get(at..at + 2)
        .ok_or_else(|| TestError::Failed("the ListOffsets response is too short".to_owned()))?;
    Ok(code == [0, 0])
}

/// Parses an ApiVersions v0 response into its error code and entries.
pub fn parse_api_versions(
    frame: &[u8],
    correlation_id: i32,
) -> Result<(i16, Vec<ApiVersionRange>), TestError> {
    let got = frame
        .get(..4)
        .map(|bytes| i32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]));
    ensure(got == Some(correlation_id), || {
        format!("correlation ID {got:?}, expected {correlation_id}")
    })?;

    let (pairs, _) = frame[4..].as_chunks();
    let short: Vec<i16> = pairs.iter().copied().map(i16::from_be_bytes).collect();
    let (Some(&error), Some(&count)) = (short.first(), short.get(2)) else {
        return fail(format!(
            "the ApiVersions response has only {} bytes",
            frame.len()
        ));
    };

    let (triples, _) = short[3..].as_chunks();
    let rows: Vec<_> = triples
        .iter()
        .map(|&[key, min, max]| (key, min, max))
        .collect();
    ensure(
        rows.len() == usize::try_from(count).unwrap_or(usize::MAX),
        || {
            format!(
                "got {} entries, but the response declares {count}",
                rows.len()
            )
        },
    )?;
    Ok((error, rows))
}

/// Succeeds if the peer closes the connection without sending another byte.
pub fn expect_close(stream: &mut TcpStream) -> Result<(), TestError> {
    let mut byte = [0; 1];
    match stream.read(&mut byte) {
        Ok(0) => Ok(()),
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
            ) =>
        {
            Ok(())
        }
        Ok(_) => fail("the broker responded instead of closing the connection"),
        Err(error) => fail(format!("the broker did not close the connection: {error}")),
    }
}
