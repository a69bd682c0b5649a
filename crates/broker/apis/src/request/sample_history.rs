//! The samples of this broker's traffic, latency, lag and disk usage that the console's overview draws.
//!
//! The samples are kept in memory only, at three resolutions, and take at most about 130 kB. Sampling reads counters
//! that requests update anyway.

use parking_lot::Mutex;
use protocol::broker_history::{BrokerHistory, BrokerSample};
use std::collections::VecDeque;

/// How often a sample is kept, and for how long.
#[derive(Clone, Copy)]
struct Resolution {
    step_ms: i64,
    retention_ms: i64,
}

/// The resolutions, finest first. Each step is a multiple of the first.
const RESOLUTIONS: [Resolution; 3] = [
    Resolution {
        step_ms: 5_000,
        retention_ms: 900_000,
    },
    Resolution {
        step_ms: 20_000,
        retention_ms: 3_600_000,
    },
    Resolution {
        step_ms: 300_000,
        retention_ms: 86_400_000,
    },
];

/// A broker's recent samples.
#[derive(Default)]
pub struct SampleHistory(Mutex<[SampleRing; RESOLUTIONS.len()]>);

#[derive(Default)]
struct SampleRing {
    samples: VecDeque<BrokerSample>,
    /// The lowest number of online brokers since the last sample, so that a coarse ring shows short outages.
    min_brokers_online: Option<u64>,
}

impl SampleRing {
    fn is_due(&self, now_ms: i64, step_ms: i64) -> bool {
        self.samples
            .back()
            .is_none_or(|last| last.at_ms / step_ms != now_ms / step_ms)
    }

    /// Adds a sample and drops the expired ones, unless the ring already has a sample for this step. The added sample
    /// has the lowest count of online brokers since the previous one, so that a short outage is not missed.
    fn record(&mut self, sample: BrokerSample, resolution: Resolution) {
        let Resolution {
            step_ms,
            retention_ms,
        } = resolution;

        let brokers_online = match self.min_brokers_online.take() {
            Some(min_online) => min_online.min(sample.brokers_online),
            None => sample.brokers_online,
        };
        if !self.is_due(sample.at_ms, step_ms) {
            self.min_brokers_online = Some(brokers_online);
            return;
        }

        // This also drops samples from the future, which exist if the clock has moved backward.
        let current_step = sample.at_ms / step_ms;
        let retained_steps = (current_step - retention_ms / step_ms)..current_step;
        self.samples
            .retain(|old| retained_steps.contains(&(old.at_ms / step_ms)));

        self.samples.push_back(BrokerSample {
            brokers_online,
            ..sample
        });
    }
}

impl SampleHistory {
    /// Returns whether a sample should be taken at `now_ms`, in ms since the Unix epoch.
    pub fn is_due(&self, now_ms: i64) -> bool {
        self.0.lock()[0].is_due(now_ms, RESOLUTIONS[0].step_ms)
    }

    /// Adds a sample to each resolution that has none for the sample's step yet.
    pub fn record(&self, sample: BrokerSample) {
        let mut rings = self.0.lock();

        for (ring, resolution) in rings.iter_mut().zip(RESOLUTIONS) {
            ring.record(sample, resolution);
        }
    }

    /// Returns the samples of the last `period_ms`, at the finest resolution that is retained for so long.
    pub(crate) fn last(&self, period_ms: i64) -> BrokerHistory {
        let coarsest = RESOLUTIONS.len() - 1;
        let index = RESOLUTIONS
            .iter()
            .position(|resolution| resolution.retention_ms >= period_ms)
            .unwrap_or(coarsest);
        let step_ms = RESOLUTIONS[index].step_ms;

        // A rate needs the sample before the period too.
        let count = usize::try_from(period_ms / step_ms + 1).unwrap_or(0);

        let rings = self.0.lock();
        let samples = &rings[index].samples;
        let first = samples.len().saturating_sub(count);

        BrokerHistory {
            step_ms,
            latency_bounds_us: telemetry::BUCKET_BOUNDS_US,
            samples: samples.iter().skip(first).copied().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BrokerHistory, BrokerSample, SampleHistory};

    const DAY_MS: i64 = 86_400_000;

    #[test]
    fn history_round_trips_and_truncation_is_detected() {
        let sample = BrokerSample {
            at_ms: 1,
            bytes_in: 2,
            bytes_out: 3,
            records_in: 4,
            records_out: 5,
            lag_records: 6,
            disk_used_ppm: 7,
            brokers_online: 8,
            produce_latency: [9; _],
            fetch_latency: [10; _],
        };
        let history = BrokerHistory {
            step_ms: 5_000,
            latency_bounds_us: [11; _],
            samples: vec![sample; 2],
        };
        let bytes = history.encode();
        assert_eq!(BrokerHistory::decode(&bytes), Some(history));
        assert_eq!(BrokerHistory::decode(&bytes[..bytes.len() - 1]), None);

        let other_version = [&[2], &bytes[1..]].concat();
        assert_eq!(BrokerHistory::decode(&other_version), None);
    }

    #[test]
    fn history_is_bounded_and_coarse_samples_show_a_short_outage() {
        let history = SampleHistory::default();
        for at_ms in (0..2 * DAY_MS).step_by(5_000) {
            let brokers_online = if at_ms == 2 * DAY_MS - 595_000 { 2 } else { 3 };
            history.record(BrokerSample {
                at_ms,
                brokers_online,
                ..BrokerSample::default()
            });
        }
        let sizes = [900_000, 3_600_000, DAY_MS / 4, i64::MAX, -DAY_MS]
            .map(|period| history.last(period).samples.len());
        assert_eq!(sizes, [181, 181, 73, 289, 0]);
        assert_eq!(
            history
                .last(DAY_MS)
                .samples
                .iter()
                .filter(|sample| sample.brokers_online == 2)
                .count(),
            1
        );
        assert!(!history.is_due(2 * DAY_MS - 1) && history.is_due(2 * DAY_MS));
        history.record(BrokerSample::default());
        assert_eq!(
            history.last(DAY_MS).samples.len(),
            1,
            "samples from the future should be dropped"
        );
    }
}
