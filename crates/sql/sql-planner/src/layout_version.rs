//! The versions of a continuous query's state and result types.
//!
//! A persistent query is planned again whenever it starts. It stores the version that it was created with, so that a
//! later release gives it the same stores and columns. A query that replaces another one inherits its version.

/// The line of a state description that marks a grouping with a value index.
pub(crate) const VALUE_INDEX_LAYOUT: &str = "with a value index\n";
/// The line of a state description that marks a grouping with value sets.
pub(crate) const VALUE_SETS_LAYOUT: &str = "with value sets\n";
/// Marks a sum of `INT` values whose state is a `BIGINT` in a state description.
pub(crate) const WIDE_SUM_LAYOUT: &str = " as BIGINT";

/// How a continuous query stores its state. Each version includes the changes of the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LayoutVersion {
    /// `COUNT(DISTINCT)` keeps its values inside each group.
    InlineValues = 1,
    /// `COUNT(DISTINCT)` keeps its values in an index, except in hopping and session windows.
    ValueIndex = 2,
    /// Hopping and session windows keep those values in sets. Thalweg 0.1.0 creates queries with this version.
    ValueSets = 3,
    /// `SUM` and `SUM_LIST` of `INT` values are `BIGINT`.
    WideSums = 4,
}

impl LayoutVersion {
    /// The version of a new query.
    pub const LATEST: LayoutVersion = LayoutVersion::WideSums;

    /// Returns the number under which this version is stored.
    #[must_use]
    pub fn number(self) -> u32 {
        self as u32
    }

    /// Returns the version that is stored as `number`, or `None` if a later release has added it.
    #[must_use]
    pub fn from_number(number: u32) -> Option<LayoutVersion> {
        match number {
            1 => Some(LayoutVersion::InlineValues),
            2 => Some(LayoutVersion::ValueIndex),
            3 => Some(LayoutVersion::ValueSets),
            4 => Some(LayoutVersion::WideSums),
            _ => None,
        }
    }

    /// Returns the lowest version that produces `description`, the result of
    /// [`crate::PersistentQuery::describe_state_layout`].
    ///
    /// Use this only for a record without a version. Thalweg 0.1.0 writes none, and drops it when it pauses a query
    /// during a rolling upgrade.
    #[must_use]
    pub fn from_description(description: &str) -> LayoutVersion {
        if description.contains(WIDE_SUM_LAYOUT) {
            LayoutVersion::WideSums
        } else if description.contains(VALUE_SETS_LAYOUT) {
            LayoutVersion::ValueSets
        } else if description.contains(VALUE_INDEX_LAYOUT) {
            LayoutVersion::ValueIndex
        } else {
            LayoutVersion::InlineValues
        }
    }
}
