//! Test-only switches that disable a safety check. A test uses such a switch to prove that it fails when the check is
//! missing.

/// A switch that disables one safety check. Without the `negative-controls` Cargo feature, the switch has no state and
/// is never active, so release builds contain neither the switch nor the code path that skips the check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NegativeControl {
    #[cfg(feature = "negative-controls")]
    is_active: bool,
}

impl NegativeControl {
    /// Creates a switch that disables its check if `is_active`.
    #[cfg(feature = "negative-controls")]
    #[must_use]
    pub const fn new(is_active: bool) -> NegativeControl {
        NegativeControl { is_active }
    }

    /// Returns whether the check is disabled.
    #[inline]
    #[must_use]
    pub const fn is_active(self) -> bool {
        #[cfg(feature = "negative-controls")]
        return self.is_active;
        #[cfg(not(feature = "negative-controls"))]
        false
    }
}
