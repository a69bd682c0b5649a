//! Builds valid and invalid record batches by hand, because the test harness must share no code with the broker under
//! test. [`crate::batches`] is the matching parser.

use crate::batches::crc32c;

/// A record batch whose header fields can each be set to an invalid value.
#[derive(Clone, Debug)]
pub struct HandcraftedBatch {
    /// Offset of the first record.
    pub base_offset: i64,
    /// The format version. Only 2 is supported.
    pub magic: u8,
    /// The attribute bits: the compression codec in the lowest three bits, followed by the timestamp type,
    /// transactional, control and delete horizon flags.
    pub attributes: i16,
    /// The offset of the last record minus that of the first.
    pub last_offset_delta: i32,
    /// The timestamp of the first record, in milliseconds.
    pub base_timestamp: i64,
    /// The largest timestamp, in milliseconds.
    pub max_timestamp: i64,
    /// The producer ID, producer epoch and base sequence. Each is -1 if absent.
    pub producer: (i64, i16, i32),
    /// The record count.
    pub count: i32,
    /// The records, compressed with the codec in `attributes`.
    pub payload: Vec<u8>,
}

impl HandcraftedBatch {
    /// Builds a valid batch of `records` with timestamp `time`.
    pub fn new(time: i64, records: &[Vec<u8>]) -> HandcraftedBatch {
        let count = i32::try_from(records.len()).unwrap_or(i32::MAX);
        HandcraftedBatch {
            base_offset: 0,
            magic: 2,
            attributes: 0,
            last_offset_delta: count - 1,
            base_timestamp: time,
            max_timestamp: time,
            producer: (-1, -1, -1),
            count,
            payload: records.concat(),
        }
    }

    /// Encodes the batch with a correct length and CRC.
    pub fn encode(&self) -> Vec<u8> {
        let mut checked = self.attributes.to_be_bytes().to_vec();
        checked.extend(self.last_offset_delta.to_be_bytes());
        checked.extend(self.base_timestamp.to_be_bytes());
        checked.extend(self.max_timestamp.to_be_bytes());
        checked.extend(self.producer.0.to_be_bytes());
        checked.extend(self.producer.1.to_be_bytes());
        checked.extend(self.producer.2.to_be_bytes());
        checked.extend(self.count.to_be_bytes());
        checked.extend(&self.payload);
        let mut bytes = self.base_offset.to_be_bytes().to_vec();
        bytes.extend(
            i32::try_from(checked.len() + 9)
                .unwrap_or(i32::MAX)
                .to_be_bytes(),
        );
        bytes.extend([0, 0, 0, 0, self.magic]);
        bytes.extend(crc32c(&checked).to_be_bytes());
        bytes.extend(checked);
        bytes
    }
}

/// Encodes a length-prefixed record.
pub fn encode_record(offset_delta: i64, key: Option<&[u8]>, value: Option<&[u8]>) -> Vec<u8> {
    let mut body = vec![0];
    write_varint(&mut body, 0);
    write_varint(&mut body, offset_delta);
    write_nullable_bytes(&mut body, key);
    write_nullable_bytes(&mut body, value);
    write_varint(&mut body, 0);
    length_prefixed(&body)
}

/// Prefixes `body` with its length as a varint.
pub fn length_prefixed(body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    write_varint(&mut out, i64::try_from(body.len()).unwrap_or(i64::MAX));
    out.extend(body);
    out
}

fn write_nullable_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    write_varint(
        out,
        bytes.map_or(-1, |bytes| i64::try_from(bytes.len()).unwrap_or(i64::MAX)),
    );
    out.extend(bytes.unwrap_or_default());
}

/// Appends a signed zigzag varint, as used in records.
pub fn write_varint(out: &mut Vec<u8>, value: i64) {
    let mut left = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while left >= 0x80 {
        out.push((left & 0x7f) as u8 | 0x80);
        left >>= 7;
    }
    out.push(left as u8);
}

#[cfg(test)]
mod tests {
    use super::write_varint;

    #[test]
    fn varints_are_zigzag() {
        for (value, bytes) in [
            (0, &[0][..]),
            (-1, &[1]),
            (1, &[2]),
            (64, &[0x80, 1]),
            (i64::MIN, &[0xff; 9]),
        ] {
            let mut out = Vec::new();
            write_varint(&mut out, value);
            assert!(out.starts_with(bytes), "{value}: {out:?}");
        }
    }
}
