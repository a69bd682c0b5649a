//! A store in memory that fails, is slow and leaves uploads half done, for the simulator and for tests.
//!
//! As with S3, an object is there whole or not at all, and a request whose answer is lost may have been carried out.

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UploadPart,
};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use types::SeededRng;

/// Faults, as how many of a hundred requests meet each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreFaults {
    /// Requests that are refused.
    pub refused: u64,
    /// Requests that are carried out, though their answer is an error.
    pub unanswered: u64,
    /// Requests that take up to `slow_ms_max`.
    pub slow: u64,
    /// How long a slow request takes at most.
    pub slow_ms_max: u64,
    /// Objects that are confirmed and not kept: a store that no node can live with, for negative controls.
    pub forgotten: u64,
}

/// A store in memory. Clones are the same store.
#[derive(Clone, Debug)]
pub struct FaultyMemStore {
    objects: Arc<InMemory>,
    chance: Arc<Mutex<Chance>>,
}

#[derive(Debug)]
struct Chance {
    rng: SeededRng,
    faults: StoreFaults,
    struck: u64,
}

/// The fate of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Answered,
    Refused,
    Unanswered,
}

impl Fate {
    fn error() -> Error {
        Error::Generic { store: "memory", source: "injected failure".into() }
    }

    /// The answer to a request that was carried out.
    fn answer<T>(self, done: Result<T>) -> Result<T> {
        if self == Fate::Answered { done } else { Err(Fate::error()) }
    }
}

impl FaultyMemStore {
    /// An empty store in which nothing goes wrong yet.
    #[must_use]
    pub fn new(seed: u64) -> FaultyMemStore {
        let chance = Chance { rng: SeededRng::new(seed), faults: StoreFaults::default(), struck: 0 };
        FaultyMemStore { objects: Arc::default(), chance: Arc::new(Mutex::new(chance)) }
    }

    /// Says what goes wrong from now on.
    pub fn set_faults(&self, faults: StoreFaults) {
        self.chance.lock().faults = faults;
    }

    /// Requests that failed so far.
    #[must_use]
    pub fn faults_struck(&self) -> u64 {
        self.chance.lock().struck
    }

    /// The names of all objects, in order.
    #[must_use]
    pub fn names(&self) -> BTreeSet<String> {
        // Nothing is waited for in memory.
        let all = self.objects.list(None).collect::<Vec<_>>().now_or_never().unwrap_or_default();
        all.into_iter().flatten().map(|object| object.location.to_string()).collect()
    }

    async fn fate(&self) -> Result<Fate> {
        let (fate, pause_ms) = {
            let mut chance = self.chance.lock();
            let StoreFaults { refused, unanswered, slow, slow_ms_max, .. } = chance.faults;
            let pause_ms = if chance.rng.below(100) < slow { chance.rng.below(slow_ms_max.max(1)) } else { 0 };
            let drawn = chance.rng.below(100);
            let fate = match drawn {
                _ if drawn < refused => Fate::Refused,
                _ if drawn < refused + unanswered => Fate::Unanswered,
                _ => Fate::Answered,
            };
            chance.struck += u64::from(fate != Fate::Answered);
            (fate, pause_ms)
        };
        if pause_ms > 0 {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
        if fate == Fate::Refused { Err(Fate::error()) } else { Ok(fate) }
    }

    fn forgets(&self) -> bool {
        let mut chance = self.chance.lock();
        let forgotten = chance.faults.forgotten;
        forgotten > 0 && chance.rng.below(100) < forgotten
    }
}

impl fmt::Display for FaultyMemStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("in-memory store with fault injection")
    }
}

#[async_trait]
impl ObjectStore for FaultyMemStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let fate = self.fate().await?;
        let done = self.objects.put_opts(location, payload, options).await;
        if self.forgets() {
            drop(self.objects.delete_stream(one(location)).next().await);
        }
        fate.answer(done)
    }

    async fn put_multipart_opts(&self, at: &Path, options: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        let fate = self.fate().await?;
        let upload = self.objects.put_multipart_opts(at, options).await?;
        fate.answer(Ok(Box::new(Upload { upload, store: self.clone() })))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let fate = self.fate().await?;
        fate.answer(self.objects.get_opts(location, options).await)
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let delete = move |location: Result<Path>| {
            let store = store.clone();
            async move {
                let location = location?;
                let fate = store.fate().await?;
                let done = store.objects.delete_stream(one(&location)).next().await;
                fate.answer(done.unwrap_or(Ok(location)))
            }
        };
        locations.then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.objects.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let fate = self.fate().await?;
        fate.answer(self.objects.copy_opts(from, to, options).await)
    }
}

fn one(location: &Path) -> BoxStream<'static, Result<Path>> {
    futures_util::stream::iter([Ok(location.clone())]).boxed()
}

/// An upload in parts. Until it is complete, there is no object.
#[derive(Debug)]
struct Upload {
    upload: Box<dyn MultipartUpload>,
    store: FaultyMemStore,
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let (part, store) = (self.upload.put_part(data), self.store.clone());
        async move { store.fate().await?.answer(part.await) }.boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let fate = self.store.fate().await?;
        fate.answer(self.upload.complete().await)
    }

    async fn abort(&mut self) -> Result<()> {
        let fate = self.store.fate().await?;
        fate.answer(self.upload.abort().await)
    }
}
