//! Compatibility levels: which versions a new schema is checked against, and in which direction.

use super::RegistryError;
use crate::incompatibility::ReaderWriterLabels;

/// A subject's compatibility level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompatibilityLevel {
    /// No compatibility check.
    None,
    /// The new version can read data written with the latest version.
    Backward,
    /// The new version can read data written with all versions.
    BackwardTransitive,
    /// The latest version can read data written with the new version.
    Forward,
    /// All versions can read data written with the new version.
    ForwardTransitive,
    /// Backward and forward compatible with the latest version.
    Full,
    /// Backward and forward compatible with all versions.
    FullTransitive,
}

impl CompatibilityLevel {
    const ALL: [CompatibilityLevel; 7] = [
        CompatibilityLevel::None,
        CompatibilityLevel::Backward,
        CompatibilityLevel::BackwardTransitive,
        CompatibilityLevel::Forward,
        CompatibilityLevel::ForwardTransitive,
        CompatibilityLevel::Full,
        CompatibilityLevel::FullTransitive,
    ];

    /// Returns the name used in the REST API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            CompatibilityLevel::None => "NONE",
            CompatibilityLevel::Backward => "BACKWARD",
            CompatibilityLevel::BackwardTransitive => "BACKWARD_TRANSITIVE",
            CompatibilityLevel::Forward => "FORWARD",
            CompatibilityLevel::ForwardTransitive => "FORWARD_TRANSITIVE",
            CompatibilityLevel::Full => "FULL",
            CompatibilityLevel::FullTransitive => "FULL_TRANSITIVE",
        }
    }

    /// Parses a level name, ignoring case.
    #[must_use]
    pub fn parse(name: &str) -> Option<CompatibilityLevel> {
        CompatibilityLevel::ALL
            .into_iter()
            .find(|level| level.name().eq_ignore_ascii_case(name))
    }

    pub(super) fn unknown_level_error() -> RegistryError {
        let names = "none, backward, forward, full, backward_transitive, forward_transitive, and full_transitive";
        RegistryError::new(
            42203,
            format!("Invalid compatibility level. Valid values are {names}"),
        )
    }

    pub(super) fn is_transitive(self) -> bool {
        matches!(
            self,
            CompatibilityLevel::BackwardTransitive
                | CompatibilityLevel::ForwardTransitive
                | CompatibilityLevel::FullTransitive
        )
    }

    pub(super) fn directions_to_check(self) -> &'static [ReaderWriterLabels] {
        match self {
            CompatibilityLevel::None => &[],
            CompatibilityLevel::Backward | CompatibilityLevel::BackwardTransitive => {
                &[ReaderWriterLabels::BACKWARD]
            }
            CompatibilityLevel::Forward | CompatibilityLevel::ForwardTransitive => {
                &[ReaderWriterLabels::FORWARD]
            }
            CompatibilityLevel::Full | CompatibilityLevel::FullTransitive => {
                &[ReaderWriterLabels::BACKWARD, ReaderWriterLabels::FORWARD]
            }
        }
    }
}
