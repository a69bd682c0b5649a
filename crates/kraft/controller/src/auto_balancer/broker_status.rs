//! Whether a broker is online, offline or dead, as the balancer sees it.

use metadata::BrokerRegistration;
use types::{BrokerEpoch, MonotonicTime};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BrokerStatus {
    Online {
        epoch: BrokerEpoch,
        is_cordoned: bool,
    },
    Offline {
        since: MonotonicTime,
    },
    Dead,
}

impl BrokerStatus {
    /// Returns the status of `broker` at time `now`, given its status in the previous step.
    pub(super) fn next(
        previous: Option<Self>,
        broker: &BrokerRegistration,
        now: MonotonicTime,
        dead_broker_timeout_ms: i64,
    ) -> Self {
        if !broker.is_fenced() && !broker.is_shutting_down() {
            return Self::Online {
                epoch: broker.epoch(),
                is_cordoned: broker.is_cordoned(),
            };
        }

        match previous {
            Some(Self::Online { .. }) | None => Self::Offline { since: now },
            Some(Self::Offline { since }) if now < since.plus_millis(dead_broker_timeout_ms) => {
                Self::Offline { since }
            }
            Some(Self::Offline { .. } | Self::Dead) => Self::Dead,
        }
    }
}
