//! Records that own their data, for applications that take one at a time.

use crate::consumer::PartitionRecords;
use crate::error::Error;
use crate::fetch_types::Discontinuity;
use record::RecordView;
use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use types::TopicPartition;

/// A record that has been read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerRecord {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The record's offset.
    pub offset: i64,
    /// The record's timestamp, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The key, if any.
    pub key: Option<Vec<u8>>,
    /// The value, or `None` for a tombstone.
    pub value: Option<Vec<u8>>,
    /// The key and value of each header, in order.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// Why this record does not follow the partition's previous one, if the consumer has had to move its position.
    pub discontinuity: Option<Discontinuity>,
}

/// The records of a poll that the application has not taken yet. One partition is decoded at a time.
#[derive(Default)]
pub(super) struct RecordBuffer {
    decoded: VecDeque<ConsumerRecord>,
    fetched: VecDeque<PartitionRecords>,
    /// The discontinuities that wait for a record of their partition.
    discontinuities: BTreeMap<TopicPartition, Discontinuity>,
}

impl RecordBuffer {
    pub(super) fn extend(&mut self, polled: Vec<PartitionRecords>) {
        for records in &polled {
            if let Some(discontinuity) = records.discontinuity {
                let key = TopicPartition::new(Arc::clone(&records.topic), records.partition);
                self.discontinuities.entry(key).or_insert(discontinuity);
            }
        }

        self.fetched.extend(polled);
    }

    /// Takes the next record. A corrupt batch fails after the records before it, and stays in the buffer.
    pub(super) fn pop(&mut self) -> Result<Option<ConsumerRecord>, Error> {
        while self.decoded.is_empty() {
            let Some(records) = self.fetched.front_mut() else {
                return Ok(None);
            };

            match decode(records, &mut self.decoded) {
                Ok(()) => {
                    self.fetched.pop_front();
                }
                Err(error) => match self.decoded.back() {
                    // Return the intact records first. A later call resumes at the corrupt batch, and then fails.
                    Some(last_intact) => records.skip_to(last_intact.offset + 1),
                    None => return Err(error),
                },
            }
        }

        let mut record = self.decoded.pop_front();
        if let Some(record) = &mut record
            && !self.discontinuities.is_empty()
        {
            let key = TopicPartition::new(Arc::clone(&record.topic), record.partition);
            record.discontinuity = self.discontinuities.remove(&key);
        }
        Ok(record)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.decoded.is_empty() && self.fetched.is_empty()
    }

    /// Returns the topic, partition and offset of each partition's first record. If a partition occurs twice, the
    /// second entry has the lower offset.
    pub(super) fn first_offsets(&self) -> impl Iterator<Item = (&str, i32, i64)> {
        let decoded = self
            .decoded
            .front()
            .map(|first| (&*first.topic, first.partition, first.offset));
        let fetched = self
            .fetched
            .iter()
            .map(|records| (&*records.topic, records.partition, records.start_offset()));

        fetched.chain(decoded)
    }

    pub(super) fn clear(&mut self) {
        self.decoded.clear();
        self.fetched.clear();
    }
}

fn decode(records: &PartitionRecords, decoded: &mut VecDeque<ConsumerRecord>) -> Result<(), Error> {
    records.for_each(&mut |record: &RecordView<'_>| {
        let headers = record
            .headers()
            .map(|(key, value)| (key.into_owned(), value.map(<[u8]>::to_vec)));

        decoded.push_back(ConsumerRecord {
            topic: Arc::clone(&records.topic),
            partition: records.partition,
            offset: record.offset.0,
            timestamp_ms: record.timestamp.0,
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: headers.collect(),
            discontinuity: None,
        });
        ControlFlow::Continue(())
    })
}
