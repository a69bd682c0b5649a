//! Per-test directories, ports and clocks, in place of resources shared with the rest of the machine.
//!
//! A test that uses them behaves the same on a busy machine, concurrently with another run of itself, and after a run
//! that was killed.

mod clock;
mod manual_clock;
mod port;
mod temp_dir;

pub use clock::{PausedClockGuard, pause_clock};
pub use manual_clock::ManualClock;
pub use port::ReservedPort;
pub use temp_dir::TempDir;
