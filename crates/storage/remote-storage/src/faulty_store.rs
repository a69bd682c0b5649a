//! An in-memory object store that injects failures, delays and incomplete uploads, for the simulator and tests.
//!
//! As with S3, objects are written atomically, and a request whose response is lost may still have been executed.

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UploadPart,
};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use types::SeededRng;

/// Fault rates, each as a percentage of requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreFaults {
    /// Percentage of requests that are rejected.
    pub reject_percent: u64,
    /// Percentage of requests that are executed but return an error.
    pub lost_response_percent: u64,
    /// Percentage of requests that are delayed by up to `max_delay_ms`.
    pub slow_percent: u64,
    /// Maximum delay of a slow request, in milliseconds.
    pub max_delay_ms: u64,
    /// Percentage of writes that are acknowledged but not persisted: the object disappears after its first read. No
    /// broker can tolerate this fault. It is injected only to check that the tests detect the resulting data loss.
    pub lost_write_percent: u64,
}

/// An in-memory object store with fault injection. Clones share the same store.
#[derive(Clone, Debug)]
pub struct FaultyMemStore {
    objects: Arc<InMemory>,
    injector: Arc<Mutex<StoreFaultInjector>>,
}

#[derive(Debug)]
struct StoreFaultInjector {
    rng: SeededRng,
    faults: StoreFaults,
    faults_triggered: u64,
    /// The objects that disappear after their next read.
    unpersisted: BTreeSet<Path>,
}

impl StoreFaultInjector {
    /// Draws the delay of the next request, in milliseconds.
    fn draw_delay_ms(&mut self) -> u64 {
        let is_slow = self.rng.below(100) < self.faults.slow_percent;
        if is_slow {
            self.rng.below(self.faults.max_delay_ms.max(1))
        } else {
            0
        }
    }

    /// Draws the outcome of the next request, and counts it if it is a fault.
    fn draw_outcome(&mut self) -> InjectedOutcome {
        let percentile = self.rng.below(100);
        let outcome = if percentile < self.faults.reject_percent {
            InjectedOutcome::Rejected
        } else if percentile < self.faults.reject_percent + self.faults.lost_response_percent {
            InjectedOutcome::ResponseLost
        } else {
            InjectedOutcome::Success
        };

        if outcome != InjectedOutcome::Success {
            self.faults_triggered += 1;
        }
        outcome
    }
}

/// The injected outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InjectedOutcome {
    Success,
    Rejected,
    ResponseLost,
}

impl InjectedOutcome {
    fn error() -> Error {
        Error::Generic {
            store: "memory",
            source: "injected failure".into(),
        }
    }

    /// Returns the result `done` of an executed request, or an error if its response is supposed to be lost.
    fn into_response<T>(self, done: Result<T>) -> Result<T> {
        if self == InjectedOutcome::Success {
            done
        } else {
            Err(InjectedOutcome::error())
        }
    }
}

impl FaultyMemStore {
    /// Creates an empty store with no faults.
    #[must_use]
    pub fn new(seed: u64) -> FaultyMemStore {
        let injector = StoreFaultInjector {
            rng: SeededRng::new(seed),
            faults: StoreFaults::default(),
            faults_triggered: 0,
            unpersisted: BTreeSet::new(),
        };
        FaultyMemStore {
            objects: Arc::default(),
            injector: Arc::new(Mutex::new(injector)),
        }
    }

    /// Sets the fault rates for subsequent requests.
    pub fn set_faults(&self, faults: StoreFaults) {
        self.injector.lock().faults = faults;
    }

    /// Returns the number of injected failures so far.
    #[must_use]
    pub fn faults_triggered(&self) -> u64 {
        self.injector.lock().faults_triggered
    }

    /// Returns the keys of all objects, sorted.
    #[must_use]
    pub fn object_keys(&self) -> BTreeSet<String> {
        // The in-memory listing completes immediately.
        let listing = self.objects.list(None).collect::<Vec<_>>();
        let objects = listing.now_or_never().unwrap_or_default();

        objects
            .into_iter()
            .flatten()
            .map(|object| object.location.to_string())
            .collect()
    }

    /// Draws the faults of a request, and waits out its delay. Fails if the request is rejected.
    async fn next_outcome(&self) -> Result<InjectedOutcome> {
        let (delay_ms, outcome) = {
            let mut injector = self.injector.lock();
            let delay_ms = injector.draw_delay_ms();
            (delay_ms, injector.draw_outcome())
        };

        if delay_ms > 0 {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }

        if outcome == InjectedOutcome::Rejected {
            Err(InjectedOutcome::error())
        } else {
            Ok(outcome)
        }
    }

    fn should_drop_write(&self) -> bool {
        let mut injector = self.injector.lock();
        let lost_percent = injector.faults.lost_write_percent;
        lost_percent > 0 && injector.rng.below(100) < lost_percent
    }

    /// Deletes one object, with fault injection.
    async fn delete_object(&self, location: Path) -> Result<Path> {
        let outcome = self.next_outcome().await?;
        let mut deletions = self.objects.delete_stream(single_path_stream(&location));
        let result = deletions.next().await.unwrap_or(Ok(location));
        outcome.into_response(result)
    }
}

impl fmt::Display for FaultyMemStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("in-memory store with fault injection")
    }
}

#[async_trait]
impl ObjectStore for FaultyMemStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let outcome = self.next_outcome().await?;
        let done = self.objects.put_opts(location, payload, options).await;
        if self.should_drop_write() {
            self.injector.lock().unpersisted.insert(location.clone());
        }
        outcome.into_response(done)
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let outcome = self.next_outcome().await?;
        let upload = self.objects.put_multipart_opts(location, options).await?;
        outcome.into_response(Ok(Box::new(FaultyUpload {
            upload,
            store: self.clone(),
        })))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let outcome = self.next_outcome().await?;
        let result = self.objects.get_opts(location, options).await;

        let is_lost = self.injector.lock().unpersisted.remove(location);
        if is_lost {
            let mut deletions = self.objects.delete_stream(single_path_stream(location));
            drop(deletions.next().await);
        }

        outcome.into_response(result)
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let delete = move |location: Result<Path>| {
            let store = store.clone();
            async move { store.delete_object(location?).await }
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
        let outcome = self.next_outcome().await?;
        outcome.into_response(self.objects.copy_opts(from, to, options).await)
    }
}

fn single_path_stream(location: &Path) -> BoxStream<'static, Result<Path>> {
    futures_util::stream::iter([Ok(location.clone())]).boxed()
}

/// A multipart upload. The object does not exist until the upload is complete.
#[derive(Debug)]
struct FaultyUpload {
    upload: Box<dyn MultipartUpload>,
    store: FaultyMemStore,
}

#[async_trait]
impl MultipartUpload for FaultyUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let part = self.upload.put_part(data);
        let store = self.store.clone();

        Box::pin(async move {
            let outcome = store.next_outcome().await?;
            outcome.into_response(part.await)
        })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let outcome = self.store.next_outcome().await?;
        outcome.into_response(self.upload.complete().await)
    }

    async fn abort(&mut self) -> Result<()> {
        let outcome = self.store.next_outcome().await?;
        outcome.into_response(self.upload.abort().await)
    }
}
