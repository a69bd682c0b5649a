//! Detects memory and file descriptor leaks in a node that runs for the whole soak test.

use conformance::error::{ErrorContext, TestError, ensure};
use conformance::process::anon_rss_kib;

/// Usage counts as flat if it grows by at most this percentage plus the resource's allowance.
const MAX_GROWTH_PERCENT: u64 = 25;
/// The growth that a change of leaderships can explain.
const MEMORY_ALLOWANCE_KIB: u64 = 8 << 10;
const DESCRIPTOR_ALLOWANCE: u64 = 24;
/// The check for growth needs a sample in each quarter of the run.
pub(super) const MIN_SAMPLE_COUNT: usize = 4;

/// A node's resource usage, sampled after each recovery from a fault.
#[derive(Debug, Default)]
pub(super) struct ResourceSamples {
    memory_kib: Vec<u64>,
    descriptors: Vec<u64>,
}

impl ResourceSamples {
    /// Records the current usage of a process.
    pub fn sample(&mut self, pid: u32) -> Result<(), TestError> {
        let dir = format!("/proc/{pid}/fd");
        self.descriptors
            .push(std::fs::read_dir(&dir).context(&dir)?.count() as u64);
        self.memory_kib.push(anon_rss_kib(pid)?);
        Ok(())
    }

    /// Returns a description of the usage, or fails if it has grown.
    pub fn check(&self) -> Result<String, TestError> {
        let memory = check_flat(&self.memory_kib, MEMORY_ALLOWANCE_KIB).context("memory in KiB")?;
        let descriptors =
            check_flat(&self.descriptors, DESCRIPTOR_ALLOWANCE).context("file descriptors")?;
        Ok(format!(
            "memory {memory} KiB, file descriptors {descriptors}"
        ))
    }
}

/// Compares the medians of the second and the last quarter of the samples. In the first quarter, caches fill.
fn check_flat(samples: &[u64], allowance: u64) -> Result<String, TestError> {
    let quarter = samples.len() / 4;
    ensure(quarter > 0, || {
        format!(
            "{} samples are too few; run the test for longer",
            samples.len()
        )
    })?;
    let median_from = |start: usize| {
        let mut sorted = samples[start..start + quarter].to_vec();
        sorted.sort_unstable();
        sorted[quarter / 2]
    };
    let (early, late) = (median_from(quarter), median_from(samples.len() - quarter));
    ensure(
        late <= early + early * MAX_GROWTH_PERCENT / 100 + allowance,
        || format!("grew from {early} to {late}: {samples:?}"),
    )?;
    Ok(format!("{early} -> {late}"))
}

#[cfg(test)]
mod tests {
    use super::check_flat;

    #[test]
    fn steady_growth_is_a_leak_but_warmup_and_spikes_are_not() {
        assert!(check_flat(&(0..40).map(|step| 100 + 5 * step).collect::<Vec<_>>(), 10).is_err());
        let flat = [1, 50, 90, 100, 100, 100, 100, 400, 100, 101, 900, 102];
        assert_eq!(
            check_flat(&flat, 0).expect("the usage is flat"),
            "100 -> 102"
        );
        assert!(check_flat(&[1, 2, 3], 0).is_err());
    }
}
