//! Modes, which determine the changes that a subject allows.

/// A subject's mode, which determines the changes that are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// All changes except imports.
    ReadWrite,
    /// No registrations or deletions.
    ReadOnly,
    /// Read-only, overriding the modes of individual subjects.
    ReadOnlyOverride,
    /// Schemas are registered with their existing IDs.
    Import,
    /// Writes must go to another registry.
    Forward,
}

impl Mode {
    const ALL: [Mode; 5] = [
        Mode::ReadWrite,
        Mode::ReadOnly,
        Mode::ReadOnlyOverride,
        Mode::Import,
        Mode::Forward,
    ];

    /// Returns the name used in the REST API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Mode::ReadWrite => "READWRITE",
            Mode::ReadOnly => "READONLY",
            Mode::ReadOnlyOverride => "READONLY_OVERRIDE",
            Mode::Import => "IMPORT",
            Mode::Forward => "FORWARD",
        }
    }

    /// Parses a mode name, ignoring case.
    #[must_use]
    pub fn parse(name: &str) -> Option<Mode> {
        Mode::ALL
            .into_iter()
            .find(|mode| mode.name().eq_ignore_ascii_case(name))
    }
}
