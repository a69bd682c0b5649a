//! The group ID type.

use std::sync::Arc;

/// A group ID. Reference-counted because every timer and event history refers to it.
pub type GroupId = Arc<str>;
