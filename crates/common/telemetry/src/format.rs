//! The values that a scrape has read, and their encoding in Prometheus' text format with `prometheus-client`.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::borrow::Cow;
use std::fmt::{self, Display};

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only increases. Its name ends in `_total`.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// Counts of observations in buckets.
    Histogram,
    /// A metric with no declared type. Used when the metric's name ends in a suffix, such as `_sum`, that Prometheus
    /// reserves for another metric type.
    Untyped,
}

/// The value of one series.
#[derive(Clone, Debug, PartialEq)]
pub enum Sample {
    /// A whole number, which is written without a decimal point.
    Integer(i64),
    /// Any other number.
    Float(f64),
    /// The state of a histogram.
    Histogram {
        /// The sum of all observations.
        sum: f64,
        /// The upper bound of each bucket, with the number of observations that are in no lower bucket.
        buckets: Vec<(f64, u64)>,
    },
}

macro_rules! sample_from_integers {
    ($($integer:ty),*) => {$(
        impl From<$integer> for Sample {
            fn from(value: $integer) -> Sample {
                Sample::Integer(i64::try_from(value).unwrap_or(i64::MAX))
            }
        }
    )*};
}

sample_from_integers!(u8, i32, u32, i64, u64, usize);

impl From<f64> for Sample {
    fn from(value: f64) -> Sample {
        let whole = value as i64;
        if whole as f64 == value {
            Sample::Integer(whole)
        } else {
            Sample::Float(value)
        }
    }
}

/// One combination of labels, with its value.
#[derive(Debug, PartialEq)]
pub(crate) struct Series {
    pub(crate) labels: Vec<(Cow<'static, str>, String)>,
    pub(crate) sample: Sample,
}

impl Series {
    pub(crate) fn new(
        labels: &[(&'static str, &dyn Display)],
        sample: impl Into<Sample>,
    ) -> Series {
        let labels = labels
            .iter()
            .map(|(name, value)| (Cow::Borrowed(*name), value.to_string()))
            .collect();
        Series {
            labels,
            sample: sample.into(),
        }
    }

    /// Returns the only series of a metric without labels.
    pub(crate) fn single(sample: impl Into<Sample>) -> Vec<Series> {
        vec![Series::new(&[], sample)]
    }
}

/// A metric with all of its series.
#[derive(Debug)]
pub(crate) struct MetricFamily {
    pub(crate) name: Cow<'static, str>,
    pub(crate) kind: MetricKind,
    pub(crate) help: &'static str,
    pub(crate) series: Vec<Series>,
}

impl MetricFamily {
    /// Appends the `# HELP` and `# TYPE` lines, and the lines of each series.
    pub(crate) fn write_to(self, out: &mut String) {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));

        prometheus_text::encode(out, &registry).expect("writing to a string cannot fail");
    }
}

impl Collector for MetricFamily {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let name = &*self.name;
        let (base_name, metric_type) = match self.kind {
            // The encoder appends the suffix.
            MetricKind::Counter => (name.trim_end_matches("_total"), MetricType::Counter),
            MetricKind::Gauge => (name, MetricType::Gauge),
            MetricKind::Histogram => (name, MetricType::Histogram),
            MetricKind::Untyped => (name, MetricType::Unknown),
        };

        let mut family = encoder.encode_descriptor(base_name, self.help, None, metric_type)?;
        for series in &self.series {
            encode_sample(family.encode_family(&series.labels)?, &series.sample)?;
        }
        Ok(())
    }
}

fn encode_sample(mut encoder: MetricEncoder<'_>, sample: &Sample) -> fmt::Result {
    // In the text format, the sample of a counter has the same form as that of a gauge.
    match sample {
        Sample::Integer(value) => encoder.encode_gauge(value),
        Sample::Float(value) => encoder.encode_gauge(value),
        Sample::Histogram { sum, buckets } => {
            let total = buckets.iter().map(|(_, count)| count).sum();
            encoder.encode_histogram::<NoLabelSet>(*sum, total, buckets, None)
        }
    }
}
