//! Object storage for tiered storage: a local directory, S3, Azure Blob Storage, Google Cloud Storage or a compatible
//! service. Uploads segments, reads them through a bounded cache, and deletes them. [`ExportStore`] writes the
//! results of SQL queries to the same kinds of stores.
//!
//! All calls must run on a dedicated Tokio runtime, separate from the event loops that serve clients. This crate does
//! not track remote segments or decide which to upload; the `remote-log` crate does.

mod backends;
mod buffers;
mod cache;
mod cipher;
mod direct_io;
mod endpoint;
mod export;
mod faulty_store;
mod http;
mod reader;
mod settings;
mod store;

pub use export::{ExportError, ExportStore, ExportUpload};
pub use faulty_store::{FaultyMemStore, StoreFaults};
pub use object_store::ObjectStore;
pub use reader::{RemoteRecords, RemoteSegmentReader, RemoteSegmentRef, TimestampLookupResult};
pub use settings::{
    Backend, EncryptionSettings, GoogleCredentials, KeyFiles, Secret, StoreSettings, Truststore,
};
pub use store::{
    CHECK_DIR_PREFIX, CheckStep, DataKey, Document, MAX_DOCUMENT_BYTES, RemoteSegmentStore,
    RemoteStorageError, STORE_STATUS_CONFIG, StoreCheckError, UploadSource,
};
