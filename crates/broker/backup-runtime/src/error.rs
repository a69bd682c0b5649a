//! The error type of this crate.

use remote_log::layout::ObjectDecodeError;
use remote_storage::RemoteStorageError;
use types::ErrorCode;

/// The reason why a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A request to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] client::Error),
    /// A request to the object store failed, or an object is corrupt.
    #[error(transparent)]
    Store(#[from] RemoteStorageError),
    /// The object with this key is not encrypted, although the store is configured to encrypt.
    #[error(
        "{0} is not encrypted although encryption is enabled, so anyone who can write to the bucket may have created \
         it; to restore a backup from before you enabled encryption, use --allow-unencrypted"
    )]
    Unencrypted(String),
    /// The selected topics cannot be restored.
    #[error(transparent)]
    Selection(#[from] backup::SelectionError),
    /// The state of the cluster or the store does not allow the operation.
    #[error("{0}")]
    Rejected(String),
}

impl BackupError {
    /// Returns whether an object is encrypted with a key pair that is not configured.
    pub(crate) fn lacks_key_pair(&self) -> bool {
        matches!(
            self,
            BackupError::Store(RemoteStorageError::Corrupt {
                source: ObjectDecodeError::Encrypted(_),
                ..
            })
        )
    }

    /// Returns whether a backup cannot be read with this configuration, however often that is tried.
    pub(crate) fn is_unreadable_backup(&self) -> bool {
        let is_refused = matches!(self, BackupError::Unencrypted(_) | BackupError::Rejected(_));
        let is_too_new = matches!(
            self,
            BackupError::Store(RemoteStorageError::Corrupt {
                source: ObjectDecodeError::NewerFormat(_),
                ..
            })
        );

        is_refused || is_too_new || self.is_damage() || self.lacks_key_pair()
    }

    /// Returns whether an object is missing or corrupt. An unreachable store or a missing key pair is not damage, and
    /// must never make a restore settle for less data.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(
            self,
            BackupError::Store(
                RemoteStorageError::NotFound(_)
                    | RemoteStorageError::Corrupt {
                        source: ObjectDecodeError::Document(_) | ObjectDecodeError::Chunk(_),
                        ..
                    }
            )
        )
    }
}

impl From<types::ConfigError> for BackupError {
    fn from(error: types::ConfigError) -> Self {
        BackupError::Rejected(error.to_string())
    }
}

impl From<client::ChannelError> for BackupError {
    fn from(error: client::ChannelError) -> Self {
        BackupError::Cluster(error.into())
    }
}

/// Converts the error code of a response.
pub(crate) fn check_response(
    context: &str,
    code: i16,
    message: Option<&str>,
) -> Result<(), client::Error> {
    match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(client::Error::Broker {
            context: context.to_owned(),
            code,
            message: message.map(str::to_owned),
        }),
    }
}
