//! The little of ASN.1's distinguished encoding that names in certificates and key stores need.
//!
//! A library for all of X.509 costs more to build than everything else in here; rustls checks the certificates.

/// Tags.
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const OCTETS: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
/// `[0]`, with other values in it.
pub(crate) const CONTEXT_0: u8 = 0xa0;

/// Values one after another.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Der<'a>(&'a [u8]);

/// One value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Value<'a> {
    pub(crate) tag: u8,
    pub(crate) content: &'a [u8],
    /// With tag and length.
    pub(crate) whole: &'a [u8],
}

impl<'a> Der<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// The next value, if its tag is this one. Anything else stays where it is.
    pub(crate) fn read(&mut self, tag: u8) -> Option<&'a [u8]> {
        let mut ahead = *self;
        let value = ahead.next().filter(|value| value.tag == tag)?;
        *self = ahead;
        Some(value.content)
    }

    /// As [`Der::read`], of a value that holds others.
    pub(crate) fn open(&mut self, tag: u8) -> Option<Der<'a>> {
        self.read(tag).map(Der)
    }

    /// A number that fits; salts and rounds are small.
    pub(crate) fn number(&mut self) -> Option<u32> {
        let bytes = self.read(INTEGER)?;
        let bytes = bytes.strip_prefix(&[0]).unwrap_or(bytes);
        (bytes.len() <= 4).then(|| bytes.iter().fold(0, |number, byte| number << 8 | u32::from(*byte)))
    }
}

/// Ends at the first byte that is no value.
impl<'a> Iterator for Der<'a> {
    type Item = Value<'a>;

    fn next(&mut self) -> Option<Value<'a>> {
        let (&[tag, first], mut rest) = self.0.split_first_chunk::<2>()?;
        let mut length = usize::from(first);
        if first >= 0x80 {
            let (digits, after) = rest.split_at_checked(usize::from(first & 0x7f)).filter(|(digits, _)| {
                // No digits would mean a length that is not known yet, which only the basic encoding has.
                (1..=4).contains(&digits.len())
            })?;
            length = digits.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
            rest = after;
        }
        let (content, after) = rest.split_at_checked(length)?;
        let whole = &self.0[..self.0.len() - after.len()];
        self.0 = after;
        Some(Value { tag, content, whole })
    }
}

#[cfg(test)]
mod tests {
    use super::{Der, INTEGER, OCTETS, SEQUENCE};
    use proptest::prelude::*;

    #[test]
    fn values_are_read_in_order() {
        let mut der = Der::new(&[0x30, 3, 2, 1, 7, 4, 0x81, 1, 9]);
        assert_eq!(der.read(OCTETS), None);
        let mut inner = der.open(SEQUENCE).expect("a sequence comes first");
        assert_eq!((inner.number(), inner.read(INTEGER)), (Some(7), None));
        assert_eq!((der.read(OCTETS), der.next()), (Some(&[9][..]), None));
    }

    #[test]
    fn a_length_beyond_the_end_is_no_value() {
        for wrong in
            [&[4, 5, 1][..], &[4], &[4, 0x80, 0, 0], &[4, 0x85, 0, 0, 0, 0, 1, 1], &[4, 0x84, 255, 255, 255, 255]]
        {
            assert_eq!(Der::new(wrong).next(), None, "{wrong:?}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_end(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(Der::new(&bytes).count() <= bytes.len());
        }
    }
}
