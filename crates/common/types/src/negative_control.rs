//! Switches with which tests disable a safety check, to show that they would notice if it were missing.

/// Disables one safety check. Without the feature `negative-controls` it has no state and is never active, so shipped
/// builds contain neither the switch nor the code that it selects.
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
