//! Reads the big-endian integer fields of fixed-size entries. The caller must have checked the size of the entry.

pub(crate) fn i16_at(entry: &[u8], position: usize) -> i16 {
    i16::from_be_bytes(bytes_at(entry, position))
}

pub(crate) fn i32_at(entry: &[u8], position: usize) -> i32 {
    i32::from_be_bytes(bytes_at(entry, position))
}

pub(crate) fn u32_at(entry: &[u8], position: usize) -> u32 {
    u32::from_be_bytes(bytes_at(entry, position))
}

pub(crate) fn i64_at(entry: &[u8], position: usize) -> i64 {
    i64::from_be_bytes(bytes_at(entry, position))
}

pub(crate) fn u64_at(entry: &[u8], position: usize) -> u64 {
    u64::from_be_bytes(bytes_at(entry, position))
}

fn bytes_at<const N: usize>(entry: &[u8], position: usize) -> [u8; N] {
    entry[position..position + N]
        .try_into()
        .expect("the slice should have the size of the field")
}
