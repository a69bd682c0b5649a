use super::{crc32c, crc32c_concat};
use proptest::prelude::*;

proptest! {
    #[test]
    fn matches_reference_implementation(bytes in proptest::collection::vec(any::<u8>(), 0..70_000), split in any::<prop::sample::Index>()) {
        let expected = ::crc32c::crc32c(&bytes);
        prop_assert_eq!(crc32c(&bytes), expected);
        let split = split.index(bytes.len() + 1);
        prop_assert_eq!(crc32c_concat(&bytes[..split], &bytes[split..]), expected);
    }
}
