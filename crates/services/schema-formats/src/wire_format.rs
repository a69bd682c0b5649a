//! The wire format that identifies a record's schema: an ID prefix, or a GUID in a header.

use crate::registry::Guid;

/// The header with the GUID of a value's schema.
pub const VALUE_HEADER: &str = "__value_schema_id";
/// The header with the GUID of a key's schema.
pub const KEY_HEADER: &str = "__key_schema_id";

/// Splits framed data into its schema ID and payload. The frame is a zero byte followed by a four-byte ID.
#[must_use]
pub fn split_schema_id(bytes: &[u8]) -> Option<(i32, &[u8])> {
    let (head, data) = bytes.split_first_chunk::<5>()?;
    let [0, id @ ..] = *head else { return None };
    Some((i32::from_be_bytes(id), data))
}

/// Prefixes data with a schema ID.
#[must_use]
pub fn prefix_with_schema_id(id: i32, data: &[u8]) -> Vec<u8> {
    [&[0], id.to_be_bytes().as_slice(), data].concat()
}

/// Splits a header value into its GUID and the Protobuf message indexes that follow.
#[must_use]
pub fn split_header_guid(bytes: &[u8]) -> Option<(Guid, &[u8])> {
    let (head, rest) = bytes.split_first_chunk::<17>()?;
    let [1, guid @ ..] = *head else { return None };
    Some((Guid(u128::from_be_bytes(guid)), rest))
}

/// Reads Protobuf message indexes: a count followed by the indexes, all as zigzag varints. A single zero means the
/// first message.
#[must_use]
pub fn read_message_indexes(bytes: &[u8]) -> Option<(Vec<usize>, &[u8])> {
    let (count, mut rest) = read_varint(bytes)?;
    if count == 0 {
        return Some((vec![0], rest));
    }

    let mut indexes = Vec::new();
    // `count` is untrusted, but the loop is bounded: each index takes at least one byte, so an excessive count fails at
    // the end of the input.
    for _ in 0..count {
        let (index, after) = read_varint(rest)?;
        indexes.push(index);
        rest = after;
    }
    Some((indexes, rest))
}

/// Encodes Protobuf message indexes.
#[must_use]
pub fn encode_message_indexes(indexes: &[usize]) -> Vec<u8> {
    if indexes == [0] {
        return vec![0];
    }

    let mut out = Vec::new();
    for number in std::iter::once(&indexes.len()).chain(indexes) {
        let mut rest = *number << 1;
        while rest > 0x7f {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }

    out
}

fn read_varint(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let mut value = 0_u64;
    for (index, byte) in bytes.iter().enumerate().take(5) {
        value |= u64::from(byte & 0x7f) << (7 * index);
        let has_more = byte & 0x80 != 0;
        if has_more {
            continue;
        }

        // In zigzag encoding the lowest bit is the sign. Reject negative values, because an index is never negative.
        if value & 1 != 0 {
            return None;
        }
        let value = usize::try_from(value >> 1).ok()?;
        return Some((value, &bytes[index + 1..]));
    }

    None
}

#[cfg(test)]
mod tests {
    use super::{
        encode_message_indexes, prefix_with_schema_id, read_message_indexes, split_schema_id,
    };

    #[test]
    fn message_indexes_match_confluent_clients() {
        for (path, bytes) in [
            (&[0][..], &[0][..]),
            (&[1], &[2, 2]),
            (&[1, 0], &[4, 2, 0]),
            (&[1, 1], &[4, 2, 2]),
            (&[100], &[2, 200, 1]),
        ] {
            assert_eq!(encode_message_indexes(path), bytes);
            assert_eq!(
                read_message_indexes(&[bytes, b"x"].concat()),
                Some((path.to_vec(), &b"x"[..]))
            );
        }
        for invalid in [
            &[][..],
            &[2],
            &[1],
            &[3, 0],
            &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
            &[0xfe, 0xff, 0xff, 0xff, 0x0f],
        ] {
            assert_eq!(read_message_indexes(invalid), None, "{invalid:?}");
        }
    }

    #[test]
    fn schema_id_prefix_round_trips() {
        assert_eq!(prefix_with_schema_id(5, &[10]), [0, 0, 0, 0, 5, 10]);
        assert_eq!(split_schema_id(&[0, 0, 0, 0, 5, 10]), Some((5, &[10][..])));
        assert_eq!(split_schema_id(&[0, 0, 0, 5]), None);
        assert_eq!(split_schema_id(b"{\"a\":1}"), None);
    }
}
