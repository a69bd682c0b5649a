//! Tagged fields that this version of the schemas does not know.

/// A tag and its value's bytes.
type TaggedField = (u32, Vec<u8>);

/// The unknown tagged fields of one structure. They are kept so that re-encoding a decoded message reproduces it
/// unchanged. When there are none, this type occupies only one machine word.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(
    clippy::box_collection,
    reason = "boxing takes one word per structure instead of three, and unknown tags are rare"
)]
pub struct UnknownTags(Option<Box<Vec<TaggedField>>>);

impl UnknownTags {
    /// Creates a set that contains a single tagged field. Use it to extend the protocol: a receiver that knows the tag
    /// reads the field, and any other receiver skips it (KIP-482).
    #[must_use]
    pub fn single(tag: u32, value: Vec<u8>) -> Self {
        let mut tags = Self::default();
        tags.push(tag, value);
        tags
    }

    /// Returns the value of a tag.
    #[must_use]
    pub fn get(&self, tag: u32) -> Option<&[u8]> {
        self.iter()
            .find(|(known, _)| *known == tag)
            .map(|(_, value)| value)
    }

    /// Adds a field. Tags must be added in ascending order.
    pub fn push(&mut self, tag: u32, value: Vec<u8>) {
        self.0.get_or_insert_default().push((tag, value));
    }

    /// Iterates over the fields in ascending tag order.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &[u8])> {
        self.0
            .iter()
            .flat_map(|fields| fields.iter().map(|(tag, value)| (*tag, value.as_slice())))
    }

    /// Returns the number of fields.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |fields| fields.len())
    }

    /// Returns whether there are no fields.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
