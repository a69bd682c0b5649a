//! The error of a call that has no fallback.

use std::io;

/// Returns an error of the kind `Unsupported` that names `feature`.
pub(super) fn needs_linux(feature: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::Unsupported,
        format!("{feature} is available only on Linux"),
    )
}
