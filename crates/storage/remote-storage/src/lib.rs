//! Where tiered storage keeps its objects: a folder, S3, Azure, Google, or what speaks as they do. It copies segments
//! there, reads them through a bounded cache, and deletes them.
//!
//! Every call belongs to a tokio runtime of its own, away from the loops that serve clients. It does not know which
//! segments are to be copied, nor which copies there are: `tiers` decides that.

mod backends;
mod buffers;
mod cache;
mod cipher;
mod faulty;
mod folder;
mod http;
mod reader;
mod settings;
mod store;

pub use faulty::{FaultyMemStore, StoreFaults};
pub use object_store::ObjectStore;
pub use reader::{Copied, FoundTime, Reader, Records};
pub use settings::{Backend, EncryptionSettings, GoogleCredentials, KeyFiles, Secret, StoreSettings};
pub use store::{Fault, Source, Store};
