//! Divides a service's resources among its users, so that one user cannot exhaust them.
//!
//! | resource | mechanism | when a user exceeds it |
//! |---|---|---|
//! | bytes, or a number of objects | [`Budget`] | the reservation fails |
//! | a queue that all users share | [`Turns`] | the user waits outside the queue |
//! | CPU time, and calls that block | [`run`] and [`UserThreads`] | the user's threads get a lower priority |
//!
//! Each mechanism is keyed by [`Account`], so a user gains nothing from more connections, addresses or tokens.

mod account;
mod budget;
mod tasks;
mod threads;
mod turns;

pub use account::Account;
pub use budget::{Budget, Exhausted, Limits, Reservation};
pub use tasks::{run, spawn};
pub use threads::{ThreadLease, ThreadOptions, UserThreads};
pub use turns::{Turn, Turns};
