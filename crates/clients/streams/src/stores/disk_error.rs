//! The slot through which the stores report a disk error.

use std::sync::{Arc, OnceLock};

/// A shared slot that holds the message of the first disk error, once one has occurred.
pub(super) type DiskErrorSlot = Arc<OnceLock<String>>;
