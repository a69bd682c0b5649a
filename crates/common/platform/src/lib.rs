//! The calls that only Linux has, and their fallbacks for other systems.
//!
//! `linux` and `portable` define the same items, and the crate's root exports those of the target. `portable` is
//! compiled on every Unix, so that one test suite checks both on Linux. A fallback does one of three things:
//!
//! - It has the same effect at a higher cost. Everything that durability depends on is of this kind.
//! - It does nothing, if the call is only a hint to the kernel.
//! - It reports that the system lacks the feature.
//!
//! To sync one file, use `File::sync_data` or `File::sync_all`. On macOS they use `F_FULLFSYNC`, whereas `fsync` leaves
//! the data in the drive's cache. `cargo xtask tidy` keeps `fsync` and Linux's own calls out of the other crates.

#[cfg(unix)]
mod descriptors;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(unix)]
pub mod portable;
mod target;
mod tls_key;
mod usage;

#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(target_os = "macos")]
pub use macos::anonymous_memory_bytes;
#[cfg(all(unix, not(target_os = "linux")))]
pub use portable::*;
pub use target::{IS_LINUX, target_name};
pub use tls_key::{TlsCipher, TlsDirection, TlsKey, TlsVersion};
pub use usage::{DiskQuota, MemoryUsage, Process, ProcessUsage};

#[cfg(test)]
mod tests;
