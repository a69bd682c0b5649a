//! The encoding of the small batches in a frame. Each *entry* is an `int32` slot, the `int64` high watermark, start
//! offset and end offset, an `int32` length, and that many bytes of whole batches.

use super::Slot;
use std::ops::Range;
use types::Offset;

/// Consecutive batches of one partition. An entry without batches only reports the high watermark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<'f> {
    /// The partition.
    pub slot: Slot,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The offsets at which the follower's log must end before and after it appends the batches.
    pub offsets: Range<Offset>,
    /// The batches.
    pub batches: &'f [u8],
}

/// A frame ends in the middle of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedFrame;

/// Appends an entry whose batches are the concatenation of `parts`.
pub(super) fn put_entry(
    frame: &mut Vec<u8>,
    slot: Slot,
    high_watermark: Offset,
    offsets: &Range<Offset>,
    parts: &[&[u8]],
) {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    let len = u32::try_from(len).expect("an entry should be small");

    let mut header = [0; 32];
    header[..4].copy_from_slice(&slot.0.to_be_bytes());
    header[4..12].copy_from_slice(&high_watermark.0.to_be_bytes());
    header[12..20].copy_from_slice(&offsets.start.0.to_be_bytes());
    header[20..28].copy_from_slice(&offsets.end.0.to_be_bytes());
    header[28..].copy_from_slice(&len.to_be_bytes());

    frame.extend_from_slice(&header);
    for part in parts {
        frame.extend_from_slice(part);
    }
}

/// The entries of a frame. Ends after the first error.
pub struct Entries<'f>(pub &'f [u8]);

impl<'f> Entries<'f> {
    fn take_entry(&mut self) -> Option<Entry<'f>> {
        let slot = Slot(i32::from_be_bytes(self.take_array()?));
        let high_watermark = Offset(i64::from_be_bytes(self.take_array()?));
        let start = Offset(i64::from_be_bytes(self.take_array()?));
        let end = Offset(i64::from_be_bytes(self.take_array()?));
        let len = u32::from_be_bytes(self.take_array()?);

        Some(Entry {
            slot,
            high_watermark,
            offsets: start..end,
            batches: self.0.split_off(..len as usize)?,
        })
    }

    fn take_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }
}

impl<'f> Iterator for Entries<'f> {
    type Item = Result<Entry<'f>, MalformedFrame>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }

        let entry = self.take_entry();
        if entry.is_none() {
            self.0 = &[];
        }
        Some(entry.ok_or(MalformedFrame))
    }
}
