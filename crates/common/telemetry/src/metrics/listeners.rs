//! The open connections of each Kafka listener.

use crate::metrics::instruments::Gauge;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The number of open connections, by the name of the listener.
#[derive(Debug, Default)]
pub struct ListenerConnections(Mutex<BTreeMap<String, Arc<Gauge>>>);

impl ListenerConnections {
    /// Returns the gauge in which `listener` counts its connections.
    pub fn register(&self, listener: &str) -> Arc<Gauge> {
        let mut gauges = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(gauges.entry(listener.to_owned()).or_default())
    }

    /// Returns the name of each listener with its number of open connections, sorted by name.
    #[must_use]
    pub fn counts(&self) -> Vec<(String, i64)> {
        let gauges = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        gauges
            .iter()
            .map(|(listener, gauge)| (listener.clone(), gauge.get()))
            .collect()
    }
}
