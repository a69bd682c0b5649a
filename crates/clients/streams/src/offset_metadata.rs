//! Saves a task's timestamps (`Task::clocks`), such as the stream time, in the metadata of its committed offsets. The
//! format is that of Kafka Streams' `TopicPartitionMetadata`.
//!
//! The metadata is Base64 and contains a version, the stream time and a list of name-value entries. Kafka Streams and
//! Thalweg store different per-operator values in these entries. Each ignores the entries that it does not know, so
//! either one can resume from a stream time that the other committed.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::collections::BTreeMap;

const METADATA_FORMAT_VERSION: u8 = 2;
/// The prefix of the metadata entry names for a task's tracked timestamps. The timestamp's index is appended, as in
/// `t1`.
const CLOCK_ENTRY_PREFIX: &str = "t";
/// The name of the metadata entry that stores how many operator timestamps the task has. If the stored count is not the
/// expected one, the metadata was written by a different topology.
const CLOCK_COUNT_ENTRY_NAME: &str = "clocks";
/// The prefix of the entry whose name holds a receipt. Its value is the offset with which the receipt was committed.
const RECEIPT_ENTRY_PREFIX: &str = "receipt";
/// The position of the number of entries, after the version and the stream time.
const ENTRY_COUNT_POSITION: usize = 9;

/// The value of a timestamp that is not known.
pub(crate) const NO_CLOCK: i64 = -1;

/// Encodes a task's operator timestamps as offset commit metadata. The first element of `clocks` is the stream time.
pub(crate) fn encode_clocks(clocks: &[i64]) -> String {
    let stream_time = clocks.first().copied().unwrap_or(NO_CLOCK);

    let mut entries = Vec::new();
    for (index, &clock) in clocks.iter().enumerate().skip(1) {
        if clock >= 0 {
            entries.push((format!("{CLOCK_ENTRY_PREFIX}{index}"), clock));
        }
    }
    if !entries.is_empty() {
        entries.push((CLOCK_COUNT_ENTRY_NAME.to_owned(), clocks.len() as i64));
    }

    let mut bytes = vec![METADATA_FORMAT_VERSION];
    bytes.extend_from_slice(&stream_time.to_be_bytes());
    bytes.extend_from_slice(&(entries.len() as i32).to_be_bytes());
    for (name, value) in entries {
        put_named_value(&mut bytes, &name, value);
    }

    STANDARD.encode(bytes)
}

/// Decodes `count` tracked timestamps from offset commit metadata. A missing timestamp is returned as -1, and is set
/// again as the task processes new records.
pub(crate) fn decode_clocks(text: &str, count: usize) -> Vec<i64> {
    let mut clocks = vec![NO_CLOCK; count];
    let Ok(bytes) = STANDARD.decode(text) else {
        return clocks;
    };
    let Some((1..=METADATA_FORMAT_VERSION, rest)) = bytes.split_first() else {
        return clocks;
    };
    let Some((stream_time, rest)) = rest.split_first_chunk::<8>() else {
        return clocks;
    };

    if let Some(first) = clocks.first_mut() {
        *first = i64::from_be_bytes(*stream_time);
    }

    // The other clocks are identified by index, so they are meaningless in a different topology.
    let entries = decode_named_values(rest);
    let is_same_topology = entries.get(CLOCK_COUNT_ENTRY_NAME) == Some(&(count as i64));
    if is_same_topology {
        for (index, clock) in clocks.iter_mut().enumerate().skip(1) {
            let name = format!("{CLOCK_ENTRY_PREFIX}{index}");
            *clock = entries.get(name.as_str()).copied().unwrap_or(NO_CLOCK);
        }
    }

    clocks
}

/// Adds a receipt of the output check to the result of [`encode_clocks`], which is committed with `offset`.
pub(crate) fn with_receipt(metadata: &str, offset: i64, receipt: &str) -> String {
    let mut bytes = STANDARD
        .decode(metadata)
        .expect("encoded clocks should be Base64");

    let count = bytes[ENTRY_COUNT_POSITION..]
        .first_chunk_mut()
        .expect("encoded clocks should have a number of entries");
    *count = (i32::from_be_bytes(*count) + 1).to_be_bytes();

    let name = format!("{RECEIPT_ENTRY_PREFIX}{receipt}");
    put_named_value(&mut bytes, &name, offset);
    STANDARD.encode(bytes)
}

/// Returns the offset and the receipt that [`with_receipt`] has added, if any.
pub(crate) fn decode_receipt(metadata: &str) -> Option<(i64, String)> {
    let bytes = STANDARD.decode(metadata).ok()?;
    let mut entries = decode_named_values(bytes.get(ENTRY_COUNT_POSITION..)?).into_iter();

    entries.find_map(|(name, offset)| {
        let receipt = name.strip_prefix(RECEIPT_ENTRY_PREFIX)?;
        Some((offset, receipt.to_owned()))
    })
}

fn put_named_value(bytes: &mut Vec<u8>, name: &str, value: i64) {
    bytes.extend_from_slice(&(name.len() as i32).to_be_bytes());
    bytes.extend_from_slice(name.as_bytes());
    bytes.extend_from_slice(&value.to_be_bytes());
}

/// Decodes the list of name-value entries, stopping at the first corrupt one.
fn decode_named_values(bytes: &[u8]) -> BTreeMap<&str, i64> {
    let mut entries = BTreeMap::new();
    let Some((_entry_count, mut rest)) = bytes.split_first_chunk::<4>() else {
        return entries;
    };

    while let Some((name, value)) = take_named_value(&mut rest) {
        entries.insert(name, value);
    }
    entries
}

/// Decodes the first entry and advances `bytes` past it. Returns `None` if it is missing or corrupt.
fn take_named_value<'a>(bytes: &mut &'a [u8]) -> Option<(&'a str, i64)> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let length = usize::try_from(i32::from_be_bytes(*length)).ok()?;
    let (name, rest) = rest.split_at_checked(length)?;
    let (value, rest) = rest.split_first_chunk::<8>()?;

    *bytes = rest;
    Some((std::str::from_utf8(name).ok()?, i64::from_be_bytes(*value)))
}

#[cfg(test)]
mod tests {
    use super::{decode_clocks, encode_clocks};

    #[test]
    fn operator_timestamps_are_discarded_when_topology_changes() {
        let clocks = [1_700_000_000_000, -1, 42, 7];
        assert_eq!(decode_clocks(&encode_clocks(&clocks), 4), clocks);
        assert_eq!(
            decode_clocks(&encode_clocks(&clocks), 3),
            [1_700_000_000_000, -1, -1]
        );
    }

    #[test]
    fn reads_stream_time_written_by_kafka_streams() {
        // Both inputs hold a stream time of 1000. The first uses format version 2 with an empty entry list. The second
        // uses version 1, which has no entry list.
        assert_eq!(decode_clocks("AgAAAAAAAAPoAAAAAA==", 2), [1000, -1]);
        assert_eq!(decode_clocks("AQAAAAAAAAPo", 2), [1000, -1]);
        assert_eq!(encode_clocks(&[1000, -1]), "AgAAAAAAAAPoAAAAAA==");
    }

    #[test]
    fn unknown_metadata_is_ignored() {
        for text in ["", "AQ==", "CQAAAAAAAAPo", "hello", "AgAAAAAAAAPof////w=="] {
            assert_eq!(decode_clocks(text, 2)[1], -1, "{text}");
        }
        assert_eq!(decode_clocks("CQAAAAAAAAPo", 2), [-1, -1]);
    }
}
