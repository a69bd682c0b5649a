//! The names of the metadata topic, of its directory, and of the marker file for automatic joins.

/// The topic of the metadata log.
pub const METADATA_TOPIC: &str = "__cluster_metadata";

/// The directory name of the metadata log.
pub const METADATA_DIR: &str = "__cluster_metadata-0";

/// Name of an empty marker file in the metadata log directory. It records that the node has already been a voter with
/// this disk, so that `controller.quorum.auto.join.enable` does not add the node as a voter again.
pub(crate) const AUTO_JOINED_MARKER_FILE: &str = "auto-joined";
