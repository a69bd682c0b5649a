//! A test's own folder, port and clock, in place of those that it would share with the rest of the machine.
//!
//! A test that uses these passes or fails the same on a busy machine, beside another run of itself, and after one that
//! was killed.

mod clock;
mod manual_clock;
mod port;
mod scratch;

pub use clock::{StoppedClock, stop_clock};
pub use manual_clock::ManualClock;
pub use port::ReservedPort;
pub use scratch::Scratch;
