//! Sets up and verifies the ledger, a compacted topic that is written in transactions. At the end of a run, each key
//! must hold its last committed value.

use super::World;
use crate::clients::{BOOKKEEPERS, committed, committed_fetch};
use crate::topics::LEDGER;
use protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use std::borrow::Cow;

/// The maximum number of fetches for reading a partition to its end.
const FETCHES_MAX: u64 = 5_000;

impl World {
    /// Returns whether the ledger's clients are enabled.
    pub(super) fn keeps_books(&self) -> bool {
        BOOKKEEPERS.into_iter().any(|client| self.takes_part(client))
    }

    /// Creates the ledger topic and the transaction state topic.
    pub(super) async fn open_books(&mut self) {
        let config = |name: &'static str, value: String| CreatableTopicConfig {
            name: Cow::Borrowed(name),
            value: Some(Cow::Owned(value)),
            ..CreatableTopicConfig::default()
        };
        let topic = CreatableTopic {
            name: Cow::Borrowed(LEDGER),
            num_partitions: 2,
            replication_factor: self.options.brokers().len() as i16,
            configs: vec![
                config("cleanup.policy", "compact".to_owned()),
                config("min.cleanable.dirty.ratio", "0".to_owned()),
                config("delete.retention.ms", self.network.below(3_000).to_string()),
            ],
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
        let made =
            self.ask(7, &request, |answer| answer.topics.first().map(|topic| (topic.error_code, topic.topic_id))).await;
        match made {
            Ok(Some((0, id))) => self.model.ledger.topic = Some((id, 2)),
            other => return self.model.breach(format!("topic {LEDGER} cannot be made: {other:?}")),
        }
        let coordinator_keys = vec![Cow::Borrowed("teller")];
        let request = FindCoordinatorRequest { key_type: 1, coordinator_keys, ..FindCoordinatorRequest::default() };
        for _ in 0..10 {
            let found = self.ask(4, &request, |answer| answer.coordinators.first().map(|one| one.error_code)).await;
            match found {
                Ok(Some(0)) => return,
                Ok(_) => self.turn().await,
                Err(what) => return self.model.breach(what),
            }
        }
        self.model.breach("no coordinator of transactions is found".to_owned());
    }

    /// Checks that each key holds its last committed value. All transactions must have ended.
    pub(super) async fn close_books(&mut self) {
        let Some((topic_id, partitions)) = self.model.ledger.topic else { return };
        for partition in 0..partitions {
            let (mut at, mut all) = (0, Vec::new());
            for _ in 0..FETCHES_MAX {
                let request = committed_fetch((topic_id, partition), -1, at);
                let fetched = self.ask::<FetchRequest<'_>, _>(16, &request, |answer| {
                    let data = answer.responses.first().and_then(|topic| topic.partitions.first())?;
                    let is_whole = data.last_stable_offset == data.high_watermark;
                    Some((data.error_code, is_whole, data.last_stable_offset, committed(data, at)))
                });
                match fetched.await {
                    Ok(Some((0, is_whole, end, Ok((entries, next))))) => {
                        all.extend(entries);
                        if next == at && is_whole && at >= end {
                            break;
                        }
                        if next == at {
                            // The records are not committed yet, or transaction markers are in flight.
                            self.turn().await;
                        }
                        at = next;
                    }
                    other => return self.model.breach(format!("the ledger cannot be read at {at}: {other:?}")),
                }
            }
            let found =
                self.model.ledger.read(partition, &all).and_then(|()| self.model.ledger.read_whole(partition, &all));
            self.model.check(found.map_err(|what| format!("the ledger's partition {partition}: {what}")));
        }
    }
}
