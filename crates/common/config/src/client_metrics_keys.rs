//! The keys with which client metrics configs are read, sorted by name. To read another config, add its key here.
//!
//! A key does not compile unless it matches its row in the table of client metrics configs.

use crate::key::{Text, keys};
use crate::resource_key::ClientMetricsKey;

keys! {
    INTERVAL_MS: ClientMetricsKey<i32> = "interval.ms";
    MATCH: ClientMetricsKey<Text> = "match";
    METRICS: ClientMetricsKey<Text> = "metrics";
}
