//! Writes files that users name, such as query results, to an object store.

use crate::backends;
use crate::settings::StoreSettings;
use crate::store::RemoteStorageError;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::ConfigError;

/// Timeout for one request, including retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_NAME_BYTES: usize = 512;

/// The reason why an export failed.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The name could leave the store's prefix, or is not portable between stores.
    #[error(
        "invalid name; use a relative path of letters, digits and _-=. in which no part starts with a dot"
    )]
    InvalidName,
    /// An object with this name exists, and the caller did not ask to overwrite it.
    #[error("the object already exists; use another name or the option OVERWRITE")]
    AlreadyExists,
    /// The store is unreachable or rejected a request.
    #[error(transparent)]
    Store(RemoteStorageError),
}

impl From<object_store::Error> for ExportError {
    fn from(error: object_store::Error) -> ExportError {
        match error {
            object_store::Error::AlreadyExists { .. } => ExportError::AlreadyExists,
            other => ExportError::Store(other.into()),
        }
    }
}

/// An object store that receives exported files.
pub struct ExportStore {
    objects: Arc<dyn ObjectStore>,
    prefix: String,
    part_bytes: usize,
}

impl ExportStore {
    /// Opens a store without sending any request. `configs` has the names that [`StoreSettings::from_config`] accepts,
    /// but only `key.prefix` and those that start with `storage.` apply to exports.
    ///
    /// # Errors
    ///
    /// Fails if a config is missing, invalid or does not apply, or if the directory cannot be created.
    pub fn open(configs: &BTreeMap<String, String>) -> Result<ExportStore, ConfigError> {
        for name in configs.keys() {
            let applies_to_exports = name.starts_with("storage.") || name == "key.prefix";
            if !applies_to_exports {
                return Err(format!(
                    "{name} does not apply to exports; use only key.prefix and storage.*"
                )
                .into());
            }
        }

        let settings = StoreSettings::from_config(configs)?;
        for warning in &settings.warnings {
            tracing::warn!("export store config {warning}");
        }

        let objects = backends::open(&settings, REQUEST_TIMEOUT)?.objects;
        let part_bytes = usize::try_from(settings.upload_part_bytes).unwrap_or(usize::MAX);
        Ok(ExportStore {
            objects,
            prefix: settings.prefix,
            part_bytes,
        })
    }

    /// Starts an upload. The object becomes visible only when [`ExportUpload::finish`] succeeds.
    ///
    /// # Errors
    ///
    /// Fails if the name is invalid, the store is unavailable, or the object exists and `overwrites` is false.
    pub async fn create(&self, name: &str, overwrites: bool) -> Result<ExportUpload, ExportError> {
        if name.len() > MAX_NAME_BYTES || !name.split('/').all(is_valid_name_part) {
            return Err(ExportError::InvalidName);
        }
        let path =
            Path::parse(format!("{}{name}", self.prefix)).map_err(|_| ExportError::InvalidName)?;

        let mut upload = ExportUpload {
            objects: Arc::clone(&self.objects),
            path,
            overwrites,
            part_bytes: self.part_bytes,
            buffer: Vec::new(),
            multipart: None,
        };
        upload.check_overwrite().await?;
        Ok(upload)
    }
}

/// Returns whether `part` may appear between the slashes of a name.
fn is_valid_name_part(part: &str) -> bool {
    let has_only_allowed_bytes = part
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"_-=.".contains(&byte));
    has_only_allowed_bytes && !part.is_empty() && !part.starts_with('.')
}

/// An upload in progress, which buffers at most one part. Dropping it aborts the upload.
pub struct ExportUpload {
    objects: Arc<dyn ObjectStore>,
    path: Path,
    overwrites: bool,
    part_bytes: usize,
    buffer: Vec<u8>,
    /// `None` until the file is larger than one part.
    multipart: Option<Box<dyn MultipartUpload>>,
}

impl ExportUpload {
    /// Takes `&mut self` so that its future is `Send`: a multipart upload is not `Sync`.
    async fn check_overwrite(&mut self) -> Result<(), ExportError> {
        if self.overwrites {
            return Ok(());
        }
        match self.objects.head(&self.path).await {
            Ok(_) => Err(ExportError::AlreadyExists),
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Appends bytes to the file.
    ///
    /// # Errors
    ///
    /// Fails if a part cannot be uploaded.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), ExportError> {
        // Some stores require that all parts except the last have the same size.
        while self.buffer.len() + bytes.len() > self.part_bytes {
            let (head, rest) = bytes.split_at(self.part_bytes - self.buffer.len());
            self.buffer.extend_from_slice(head);
            bytes = rest;

            if self.multipart.is_none() {
                self.multipart = Some(self.objects.put_multipart(&self.path).await?);
            }
            self.upload_part().await?;
        }

        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    async fn upload_part(&mut self) -> Result<(), ExportError> {
        if let Some(multipart) = &mut self.multipart {
            multipart
                .put_part(PutPayload::from(std::mem::take(&mut self.buffer)))
                .await?;
        }
        Ok(())
    }

    /// Completes the upload.
    ///
    /// # Errors
    ///
    /// Fails if the store rejects the upload, or if another writer created the object in the meantime. A multipart
    /// upload checks this just before it completes, because stores cannot complete one conditionally.
    pub async fn finish(mut self) -> Result<(), ExportError> {
        if self.multipart.is_none() {
            let mode = if self.overwrites {
                PutMode::Overwrite
            } else {
                PutMode::Create
            };
            let payload = PutPayload::from(std::mem::take(&mut self.buffer));
            self.objects
                .put_opts(&self.path, payload, PutOptions::from(mode))
                .await?;
            return Ok(());
        }

        self.upload_part().await?;
        self.check_overwrite().await?;
        if let Some(multipart) = &mut self.multipart {
            multipart.complete().await?;
        }

        // Dropping a multipart upload would abort it.
        self.multipart = None;
        Ok(())
    }
}

impl Drop for ExportUpload {
    fn drop(&mut self) {
        let Some(mut multipart) = self.multipart.take() else {
            return;
        };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };

        runtime.spawn(async move {
            if let Err(error) = multipart.abort().await.map_err(RemoteStorageError::from) {
                tracing::warn!(%error, "failed to abort an export; its parts remain in the store");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::{ExportError, ExportStore};
    use object_store::ObjectStoreExt;
    use object_store::memory::InMemory;
    use std::sync::Arc;

    async fn export(
        store: &ExportStore,
        name: &str,
        bytes: &[u8],
        overwrites: bool,
    ) -> Result<(), ExportError> {
        let mut upload = store.create(name, overwrites).await?;
        upload.write(bytes).await?;
        upload.finish().await
    }

    #[tokio::test]
    async fn exports_stay_under_the_prefix_and_do_not_overwrite_by_default() {
        let store = ExportStore {
            objects: Arc::new(InMemory::new()),
            prefix: "out/".to_owned(),
            part_bytes: 4,
        };
        for name in [
            "",
            "/etc/passwd",
            "../a",
            "a/../../b",
            "a//b",
            "a\\b",
            "%2e%2e/a",
        ] {
            assert!(
                matches!(
                    export(&store, name, b"x", true).await,
                    Err(ExportError::InvalidName)
                ),
                "{name}"
            );
        }
        export(&store, "day=1/a.csv", b"old", false).await.unwrap();
        assert!(matches!(
            export(&store, "day=1/a.csv", b"new", false).await,
            Err(ExportError::AlreadyExists)
        ));
        export(&store, "day=1/a.csv", b"three parts", true)
            .await
            .unwrap();
        let object = store.objects.get(&"out/day=1/a.csv".into()).await.unwrap();
        assert_eq!(&object.bytes().await.unwrap()[..], b"three parts");

        let mut slow = store.create("b", false).await.unwrap();
        slow.write(b"several parts").await.unwrap();
        export(&store, "b", b"x", false).await.unwrap();
        assert!(matches!(
            slow.finish().await,
            Err(ExportError::AlreadyExists)
        ));
    }
}
