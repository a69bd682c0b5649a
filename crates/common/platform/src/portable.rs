//! The fallbacks, which use only calls that both macOS and Linux have. Each docstring says what differs from Linux.

mod file;
mod process;
mod socket;
mod unsupported;

pub use file::*;
pub use process::*;
pub use socket::*;
