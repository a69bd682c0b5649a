//! A broker's recent traffic, latency, lag and disk usage, which is the value of
//! [`BROKER_HISTORY_TAG`](crate::custom_tagged_fields::BROKER_HISTORY_TAG).
//!
//! The encoding uses Kafka's primitive types: the version as an INT8, the step as an INT64, the latency bucket bounds
//! as INT64, and then the samples, oldest first. A sample is the fields of [`BrokerSample`] in declaration order.

use crate::wire::Reader;

/// The version of the encoding. Version 0 had one bucket fewer, and started with the step, whose first byte is 0.
const VERSION: i8 = 1;

/// The number of buckets in a latency histogram. The last bucket has no upper bound.
pub const LATENCY_BUCKETS: usize = 16;

/// The number of requests in each latency bucket since the broker started, modulo 2^32.
pub type LatencyCounts = [u32; LATENCY_BUCKETS];

/// A broker's counters and gauges at one time. Counters start at 0 when the broker starts, as does its history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokerSample {
    /// When the sample was taken, in ms since the Unix epoch.
    pub at_ms: i64,
    /// Bytes of record batches appended for producers.
    pub bytes_in: u64,
    /// Bytes of record batches sent to consumers.
    pub bytes_out: u64,
    /// Records appended for producers.
    pub records_in: u64,
    /// Records sent to consumers. This is an estimate, because the broker does not parse the batches that it sends.
    pub records_out: u64,
    /// The total lag, in records, of the groups that the broker coordinates.
    pub lag_records: u64,
    /// The used fraction of the broker's fullest disk, in parts per million.
    pub disk_used_ppm: u64,
    /// The lowest number of unfenced brokers that this broker has seen since the previous sample.
    pub brokers_online: u64,
    /// Produce requests, by the time from arrival to response.
    pub produce_latency: LatencyCounts,
    /// Consumer fetches, by the time to prepare the response, without the wait for new records.
    pub fetch_latency: LatencyCounts,
}

/// A broker's samples for a period.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerHistory {
    /// The interval between samples, in ms. A sample is taken soon after each multiple of the step.
    pub step_ms: i64,
    /// The upper bounds of the latency buckets, in microseconds.
    pub latency_bounds_us: [u64; LATENCY_BUCKETS - 1],
    /// The samples, oldest first.
    pub samples: Vec<BrokerSample>,
}

impl BrokerHistory {
    /// Encodes the history as the value of a tagged field.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = VERSION.to_be_bytes().to_vec();
        bytes.extend(self.step_ms.to_be_bytes());
        for bound in self.latency_bounds_us {
            bytes.extend(bound.to_be_bytes());
        }

        for sample in &self.samples {
            sample.encode_to(&mut bytes);
        }

        bytes
    }

    /// Decodes a history. Returns `None` if it is malformed or has another version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<BrokerHistory> {
        let reader = &mut Reader::new(bytes);
        if reader.i8().ok()? != VERSION {
            return None;
        }

        let step_ms = reader.i64().ok().filter(|step_ms| *step_ms > 0)?;
        let latency_bounds_us = read_array(reader, u64::from_be_bytes)?;

        let mut samples = Vec::new();
        while reader.remaining() > 0 {
            samples.push(BrokerSample::decode(reader)?);
        }

        Some(BrokerHistory {
            step_ms,
            latency_bounds_us,
            samples,
        })
    }
}

impl BrokerSample {
    fn encode_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.at_ms.to_be_bytes());

        let counters = [
            self.bytes_in,
            self.bytes_out,
            self.records_in,
            self.records_out,
        ];
        let gauges = [self.lag_records, self.disk_used_ppm, self.brokers_online];
        for value in counters.into_iter().chain(gauges) {
            bytes.extend(value.to_be_bytes());
        }

        for count in self.produce_latency.into_iter().chain(self.fetch_latency) {
            bytes.extend(count.to_be_bytes());
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Option<BrokerSample> {
        let at_ms = reader.i64().ok().filter(|at_ms| *at_ms >= 0)?;
        let [bytes_in, bytes_out, records_in, records_out] =
            read_array(reader, u64::from_be_bytes)?;
        let [lag_records, disk_used_ppm, brokers_online] = read_array(reader, u64::from_be_bytes)?;

        Some(BrokerSample {
            at_ms,
            bytes_in,
            bytes_out,
            records_in,
            records_out,
            lag_records,
            disk_used_ppm,
            brokers_online,
            produce_latency: read_array(reader, u32::from_be_bytes)?,
            fetch_latency: read_array(reader, u32::from_be_bytes)?,
        })
    }
}

fn read_array<T, const WIDTH: usize, const LEN: usize>(
    reader: &mut Reader<'_>,
    from_bytes: fn([u8; WIDTH]) -> T,
) -> Option<[T; LEN]> {
    let (numbers, _) = reader.take(WIDTH * LEN).ok()?.as_chunks::<WIDTH>();
    Some(std::array::from_fn(|index| from_bytes(numbers[index])))
}
