//! Frees ("retires") a region of the write-ahead file by syncing the segments that have data in it.
//!
//! Syncing hundreds of segments at once occupies the device, and commits would wait behind them. A retirement
//! therefore proceeds in steps while commits go to the other region. It is spread over [`RETIREMENT_DURATION`], but
//! ends earlier if the other region fills quickly.

use super::{
    CoveredSegment, Retirement, SegmentId, WRITE_BACK_CHUNK_BYTES, WalFileRegion, WriteAheadLog,
    write_back,
};
use crate::bulk_sync::{BulkSync, sync_dir_if_exists};
use crate::disk::{DiskFile, OpenMode};
use crate::error::DiskError;
use crate::wal_block::CONTROL_SLOT_POSITIONS;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use types::{MonotonicTime, Offset};

/// The time over which the segment syncs of one retirement are spread.
const RETIREMENT_DURATION: Duration = Duration::from_secs(2);
/// The pause between two steps of [`WriteAheadLog::release_segments`].
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// The number of steps in which [`WriteAheadLog::release_segments`] retires a region with many segments.
const MAX_STEPS: usize = (RETIREMENT_DURATION.as_millis() / STEP_INTERVAL.as_millis()) as usize;
/// The number of segments that one of those steps syncs at least.
const MIN_SEGMENTS_PER_STEP: usize = 8;
/// The number of segments whose syncs one retirement interval pays for. See
/// [`WriteAheadLog::on_retirement_interval`].
const SEGMENTS_PER_RETIREMENT_INTERVAL: usize = 50;
/// The maximum number of retirement intervals for which a region stays active.
const MAX_RETIREMENT_INTERVALS: usize = 12;

impl WalFileRegion {
    /// Returns whether the region has been active for long enough to be retired. Retiring costs one sync per segment,
    /// so a region with many segments stays active for several intervals.
    fn is_old(&self) -> bool {
        let needed_intervals = self
            .segments
            .len()
            .div_ceil(SEGMENTS_PER_RETIREMENT_INTERVAL);

        self.intervals >= needed_intervals.clamp(1, MAX_RETIREMENT_INTERVALS)
    }
}

impl WriteAheadLog {
    /// Returns whether the active region has filled so far that [`WriteAheadLog::advance_retirement`] must be called
    /// now. This is early enough that commits do not run out of space.
    #[must_use]
    pub fn is_retirement_urgent(&self) -> bool {
        let inner = self.lock();

        match inner.retiring_region {
            Some(_) => inner.active.end >= self.retirement_deadline_bytes(),
            None => inner.active.end >= self.retirement_threshold_bytes(),
        }
    }

    /// Returns whether a retirement is in progress. Never waits for the disk.
    #[must_use]
    pub fn is_retiring(&self) -> bool {
        self.is_retiring.load(Ordering::Relaxed)
    }

    /// Returns the fill of the active region at which its retirement starts.
    pub(super) fn retirement_threshold_bytes(&self) -> u64 {
        self.region_bytes / 2
    }

    /// Returns the fill of the active region at which the retirement of the other region should be complete.
    fn retirement_deadline_bytes(&self) -> u64 {
        self.region_bytes / 4
    }

    /// Counts one retirement interval, and returns whether the active region is now old enough to be retired.
    #[must_use]
    pub fn on_retirement_interval(&self) -> bool {
        let mut inner = self.lock();
        self.count_erasure_interval(&mut inner);

        if inner.active.block_count == 0 {
            return false;
        }

        inner.active.intervals += 1;
        inner.active.is_old()
    }

    fn is_active_region_due(&self) -> bool {
        let inner = self.lock();

        inner.active.is_old() || inner.active.end >= self.retirement_threshold_bytes()
    }

    fn start_retirement_if_due(
        &self,
        in_progress: &mut Option<Retirement>,
    ) -> Result<(), DiskError> {
        if in_progress.is_none() && self.is_active_region_due() {
            *in_progress = self.switch_regions()?;
        }
        Ok(())
    }

    /// Performs one step of a retirement. Starts one if none is in progress and the active region is old or half full.
    /// Then syncs the segments that are due at `now`, and frees the region after the last one. Call this several times
    /// per second while [`WriteAheadLog::is_retiring`] is true.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, which must not be retried.
    pub fn advance_retirement(&self, now: MonotonicTime) -> Result<(), DiskError> {
        let mut in_progress = self.lock_retirement();
        self.start_retirement_if_due(&mut in_progress)?;

        let Some(retirement) = in_progress.as_mut() else {
            return Ok(());
        };

        let started_at = *retirement.started_at.get_or_insert(now);
        let elapsed = now.since(started_at);
        let due_count = self.due_segment_count(retirement.segments.len(), elapsed);

        if due_count < retirement.segments.len() {
            return self.sync_segments(retirement, due_count, self.bulk_sync());
        }

        self.finish_retirement(&mut in_progress, self.bulk_sync())?;

        // The active region may have filled meanwhile, and commits can use the file again only after a switch.
        self.start_retirement_if_due(&mut in_progress)
    }

    /// Returns how many of `segment_count` segments should be synced when a retirement has lasted for `elapsed`.
    fn due_segment_count(&self, segment_count: usize, elapsed: Duration) -> usize {
        let share_of = |part: u128, whole: u128| {
            let count = segment_count as u128 * part.min(whole) / whole;
            usize::try_from(count).expect("a share should not exceed the whole")
        };

        let active_bytes = self.lock().active.end;
        let due_by_space = share_of(active_bytes.into(), self.retirement_deadline_bytes().into());
        let due_by_time = share_of(elapsed.as_millis(), RETIREMENT_DURATION.as_millis());

        // The first step syncs one segment, so that a region with only one is freed at once.
        due_by_space.max(due_by_time).max(1)
    }

    /// Makes sure that the file holds no data of the segments below `end` in the partition directory `dir_name`.
    /// Compaction needs this, because replay would write the old records into the compacted segments.
    ///
    /// Retires only the regions that have such data. Calls `pause` between the steps, and returns false as soon as that
    /// does.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, which must not be retried.
    pub(crate) fn release_segments(
        &self,
        dir_name: &Arc<str>,
        end: Offset,
        pause: &dyn Fn(Duration) -> bool,
    ) -> Result<bool, DiskError> {
        // A ticket can have overtaken entries of these segments, which must not be written after this check.
        self.run_unless_failed(|this, _| {
            this.journal.end_series();
            Ok(())
        })?;

        let Some(generation) = self.newest_generation_with(dir_name, end) else {
            return Ok(true);
        };

        loop {
            let is_retired = self.advance_retirement_of(generation)?;
            if is_retired {
                return Ok(true);
            }

            let should_continue = pause(STEP_INTERVAL);
            if !should_continue {
                return Ok(false);
            }
        }
    }

    /// Returns the newest generation that has data of a segment below `end` in the partition directory `dir_name`.
    fn newest_generation_with(&self, dir_name: &Arc<str>, end: Offset) -> Option<u64> {
        let segments = (Arc::clone(dir_name), Offset::ZERO)..(Arc::clone(dir_name), end);
        let inner = self.lock();

        std::iter::once(&inner.active)
            .chain(&inner.retiring_region)
            .find(|region| region.segments.range(segments.clone()).next().is_some())
            .map(|region| region.generation)
    }

    /// Performs one step toward the retirement of `generation`. Returns whether that is complete.
    fn advance_retirement_of(&self, generation: u64) -> Result<bool, DiskError> {
        let mut in_progress = self.lock_retirement();

        // An active generation can be retired only after a switch, which must wait for the retirement in progress.
        let is_active = self.lock().active.generation == generation;
        if is_active && in_progress.is_none() {
            *in_progress = self.switch_regions()?;
        }

        let retirement = match in_progress.as_mut() {
            Some(retirement) if retirement.generation <= generation => retirement,
            // Another thread has completed it.
            _ => return Ok(true),
        };

        let segment_count = retirement.segments.len();
        let step = segment_count.div_ceil(MAX_STEPS).max(MIN_SEGMENTS_PER_STEP);
        let due_count = retirement.synced_count + step;
        if due_count < segment_count {
            self.sync_segments(retirement, due_count, self.bulk_sync())?;
            return Ok(false);
        }

        // This may be the retirement of the previous generation, which has to finish first.
        let is_wanted = retirement.generation == generation;
        self.finish_retirement(&mut in_progress, self.bulk_sync())?;
        Ok(is_wanted)
    }

    /// Syncs all segments that have data in the write-ahead file, without pacing, and frees their space. Meanwhile,
    /// new blocks are written to the other region. Returns false if there was nothing to free.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, which must not be retried.
    pub fn sync_and_retire_region(&self) -> Result<bool, DiskError> {
        self.retire_all(self.bulk_sync())
    }

    pub(super) fn retire_all(&self, method: BulkSync<'_>) -> Result<bool, DiskError> {
        let mut retirement = self.lock_retirement();

        let was_retiring = retirement.is_some();
        self.finish_retirement(&mut retirement, method)?;

        *retirement = self.switch_regions()?;
        let had_active_blocks = retirement.is_some();
        self.finish_retirement(&mut retirement, method)?;

        Ok(was_retiring || had_active_blocks)
    }

    /// Locks the retirement in progress. Mutex poisoning is ignored, because progress is recorded only after its I/O.
    pub(super) fn lock_retirement(&self) -> MutexGuard<'_, Option<Retirement>> {
        self.retirement
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the free region active, and returns the retirement of the other one. Returns `None` and changes nothing
    /// if the active region is empty.
    fn switch_regions(&self) -> Result<Option<Retirement>, DiskError> {
        self.run_unless_failed(|this, inner| {
            assert!(
                inner.retiring_region.is_none(),
                "a region would be reused before it is retired"
            );

            if inner.active.block_count == 0 {
                return Ok(None);
            }

            let next = inner.active.next();
            let full = std::mem::replace(&mut inner.active, next);
            let retirement = Retirement {
                generation: full.generation,
                segments: Vec::from_iter(full.segments.clone()),
                synced_count: 0,
                started_at: None,
            };

            inner.buffer = Vec::new();
            this.journal.release_spare_buffers();
            inner.retiring_region = Some(full);
            this.is_retiring.store(true, Ordering::Relaxed);

            Ok(Some(retirement))
        })
    }

    /// Syncs the remaining segments of the retirement in progress, if there is one, and frees its region.
    fn finish_retirement(
        &self,
        in_progress: &mut Option<Retirement>,
        method: BulkSync<'_>,
    ) -> Result<(), DiskError> {
        let Some(retirement) = in_progress.as_mut() else {
            return Ok(());
        };

        self.sync_segments(retirement, retirement.segments.len(), method)?;
        self.await_commit_and_check_failure()?;

        self.write_control(retirement.generation + 1)
            .inspect_err(|error| self.mark_failed(error))?;

        self.lock().retiring_region = None;
        self.is_retiring.store(false, Ordering::Relaxed);
        *in_progress = None;

        Ok(())
    }

    /// Syncs more segments of `retirement`, until `due_count` of them are synced.
    fn sync_segments(
        &self,
        retirement: &mut Retirement,
        due_count: usize,
        method: BulkSync<'_>,
    ) -> Result<(), DiskError> {
        self.check_not_failed()?;

        if due_count <= retirement.synced_count {
            return Ok(());
        }

        let due = &retirement.segments[retirement.synced_count..due_count];
        // A sync covers only what is in the file, and a tail can hold batches that are not written yet.
        for (_, segment) in due {
            for file in segment.files.iter().filter_map(Weak::upgrade) {
                file.write_tail()?;
            }
        }

        // Record a failure at once, because other threads must not trust their syncs while these ones continue.
        let record_failure = |error: &DiskError| self.mark_failed(error);
        let sync = |(id, segment): &(SegmentId, CoveredSegment)| {
            self.sync_segment(id, segment.from)
                .inspect_err(record_failure)
        };
        method
            .run(self.disk.as_ref(), due, sync)
            .inspect_err(record_failure)?;

        retirement.synced_count = due_count;
        Ok(())
    }

    /// Syncs one segment, whose unsynced data starts at or after position `from`.
    fn sync_segment(&self, (dir_name, base): &SegmentId, from: u64) -> Result<(), DiskError> {
        let disk = self.disk.as_ref();
        let dir = self.root.join(&**dir_name);
        let path = crate::file_names::segment_file_path(&dir, *base, "log");

        match disk.open(&path, OpenMode::Read) {
            Ok(file) => self
                .sync_in_slices(file.as_ref(), from)
                .map_err(DiskError::context("sync", &path)),
            // The segment was deleted in the meantime. Make the deletion durable instead. Otherwise a power loss could
            // bring the segment back without its end, and recovery would drop all later segments.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let dir_exists = sync_dir_if_exists(disk, &dir)?;
                if !dir_exists {
                    disk.sync_dir(&self.root)
                        .map_err(DiskError::context("sync", &self.root))?;
                }
                Ok(())
            }
            Err(error) => Err(DiskError::context("open", &path)(error)),
        }
    }

    /// Syncs a file. If it has much data after position `from`, that is first written to the device in slices, so that
    /// concurrent syncs of other data are not blocked behind one large write.
    fn sync_in_slices(&self, file: &dyn DiskFile, from: u64) -> std::io::Result<()> {
        let len = file.len()?;

        if len.saturating_sub(from) > WRITE_BACK_CHUNK_BYTES {
            write_back(file, from.max(len.saturating_sub(self.region_bytes)), len)?;
        }
        file.sync_data()
    }

    /// Makes a control record durable that frees all generations before `first_live_generation`. Commits continue
    /// meanwhile.
    fn write_control(&self, first_live_generation: u64) -> Result<(), DiskError> {
        let (file, record) = self.run_unless_failed(|this, inner| {
            let file = Arc::clone(&this.get_or_open_file(inner)?.control);

            inner.control.sequence += 1;
            inner.control.first_live_generation = first_live_generation;

            Ok((file, inner.control.encode()))
        })?;

        // Write the two copies of the control record one at a time, so that a power loss can damage only one. Once
        // both are written, the second copy protects against a bit flip.
        let path = self.path();
        for position in CONTROL_SLOT_POSITIONS {
            file.write_all_at(&[&record], position)
                .map_err(DiskError::context("write", &path))?;
            file.sync_data()
                .map_err(DiskError::context("sync", &path))?;
        }
        Ok(())
    }
}
