//! Zigzag variable-length integers, as used inside records.
//!
//! As in Kafka, a 32-bit varint has at most 5 bytes. A longer encoding of the same number is rejected, because Java
//! consumers would fail to read it once it was stored.

/// The maximum length of a 32-bit varint in bytes.
pub(crate) const MAX_I32_BYTES: usize = 5;
/// The maximum length of a 64-bit varint in bytes.
pub(crate) const MAX_I64_BYTES: usize = 10;

/// Appends a zigzag varint.
pub(crate) fn put_i64(out: &mut Vec<u8>, value: i64) {
    let mut rest = ((value << 1) ^ (value >> 63)) as u64;
    while rest >= 0x80 {
        out.push((rest as u8) | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// Appends an int32 as a zigzag varint. The encoding is the same as for int64.
pub(crate) fn put_i32(out: &mut Vec<u8>, value: i32) {
    put_i64(out, i64::from(value));
}

/// Returns the number of bytes that [`put_i64`] appends, from 1 to 10.
pub(crate) fn len_i64(value: i64) -> usize {
    let zigzag = ((value << 1) ^ (value >> 63)) as u64;

    // Most fields of a record are short, and counting leading zeros is slow on some processors.
    match zigzag {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        _ => (64 - zigzag.leading_zeros() as usize).div_ceil(7),
    }
}

/// Reads a zigzag varint of at most 10 bytes. Returns the value and its length, or `None` if it is truncated or too
/// long.
#[inline]
pub(crate) fn get_i64(bytes: &[u8]) -> Option<(i64, usize)> {
    match *bytes {
        [a, ..] if a < 0x80 => Some((unzigzag(u64::from(a)), 1)),
        [a, b, ..] if b < 0x80 => Some((unzigzag(u64::from(a & 0x7f) | u64::from(b) << 7), 2)),
        _ => get_i64_slow(bytes),
    }
}

/// Like [`get_i64`], but limited to 5 bytes and 32 bits.
#[inline]
pub(crate) fn get_i32(bytes: &[u8]) -> Option<(i32, usize)> {
    let (value, len) = get_i64(bytes)?;
    if len > MAX_I32_BYTES {
        return None;
    }
    Some((i32::try_from(value).ok()?, len))
}

#[inline(never)]
fn get_i64_slow(bytes: &[u8]) -> Option<(i64, usize)> {
    let mut value = 0_u64;
    for (index, &byte) in bytes.iter().take(MAX_I64_BYTES).enumerate() {
        // The first nine bytes hold 63 bits, which leaves one bit for the tenth.
        if index == MAX_I64_BYTES - 1 && byte > 1 {
            return None;
        }

        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Some((unzigzag(value), index + 1));
        }
    }

    None
}

#[inline]
fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

#[cfg(test)]
mod tests {
    use super::{get_i32, get_i64, len_i64, put_i32, put_i64};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn varints_round_trip(value in any::<i64>(), shift in 0_u32..64) {
            let value = value >> shift;
            let mut bytes = Vec::new();
            put_i64(&mut bytes, value);
            prop_assert_eq!(bytes.len(), len_i64(value));
            prop_assert_eq!(get_i64(&bytes), Some((value, bytes.len())));
            prop_assert_eq!(get_i64(&bytes[..bytes.len() - 1]), None);
            prop_assert_eq!(get_i32(&bytes).map(|(value, _)| value), i32::try_from(value).ok());
        }

        #[test]
        fn round_trips_32(value in any::<i32>()) {
            let mut bytes = Vec::new();
            put_i32(&mut bytes, value);
            prop_assert_eq!(get_i32(&bytes), Some((value, bytes.len())));
        }
    }

    /// Covers attack S05 of `docs/internals/attacks.md`.
    #[test]
    fn overlong_varint_is_rejected() {
        assert_eq!(get_i64(&[0x80; 11]), None);
        assert_eq!(
            get_i64(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02]),
            None
        );
        assert_eq!(get_i64(&[]), None);
        assert_eq!(get_i32(&[0x82, 0x80, 0x80, 0x80, 0x80, 0x00]), None);
        assert_eq!(get_i32(&[0xff, 0xff, 0xff, 0xff, 0x1f]), None);
        assert_eq!(
            get_i32(&[0xff, 0xff, 0xff, 0xff, 0x0f]),
            Some((i32::MIN, 5))
        );
    }
}
