//! The error of starting or stopping a node.

use partition_log::LogError;
use types::ApiError;

/// The reason a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A log directory or its contents could not be used.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The controller rejected this broker.
    #[error("the controller rejected this broker: {0}")]
    Rejected(#[from] ApiError),
    /// A listener could not be bound.
    #[error("failed to bind listener {listener} to {address}: {source}")]
    Bind {
        /// The listener's name.
        listener: String,
        /// The address to bind.
        address: String,
        /// The operating system error.
        source: std::io::Error,
    },
    /// A thread or an event loop could not be created.
    #[error("failed to start the node's threads: {0}")]
    Threads(std::io::Error),
    /// The log directories are inconsistent with each other or with the configuration.
    #[error("{0}")]
    Configuration(String),
    /// The node has halted after a fatal error, so its logs are not marked as cleanly shut down.
    #[error("{0}")]
    Halted(String),
}

impl From<partition_log::DiskError> for StartError {
    fn from(error: partition_log::DiskError) -> Self {
        StartError::Log(error.into())
    }
}
