//! Gives each test its own directories, ports and clocks, so that it shares no such resources with the rest of the
//! machine.
//! A test that uses these helpers behaves the same on a busy machine, alongside another run of the same test, and after
//! an earlier run was killed.

#[cfg(feature = "clocks")]
mod clock;
mod legacy_message;
#[cfg(feature = "clocks")]
mod manual_clock;
mod port;
mod temp_dir;

#[cfg(feature = "clocks")]
pub use clock::{PausedClockGuard, pause_clock};
pub use legacy_message::legacy_message;
#[cfg(feature = "clocks")]
pub use manual_clock::ManualClock;
pub use port::ReservedPort;
pub use temp_dir::TempDir;
