//! The properties of a topology that determine how event time passes through it.

use super::Topology;
use std::collections::BTreeSet;

impl Topology {
    /// Returns whether [`StreamsBuilder::track_event_time`](crate::StreamsBuilder::track_event_time) was called.
    #[must_use]
    pub fn tracks_event_time(&self) -> bool {
        self.event_time_clocks.is_some()
    }

    /// Returns whether the topic at this index is a source topic whose event time counts for the watermark.
    #[must_use]
    pub fn drives_event_time(&self, topic: usize) -> bool {
        !self.is_internal(topic)
            && !self
                .lookup_topics
                .iter()
                .any(|name| **name == *self.topics[topic])
    }

    /// Returns the IDs of the subtopologies that have windows, each after those upstream of it. Each ID is paired with
    /// the time in milliseconds by which its watermark must trail that of the source topics, because windows upstream
    /// of it hold records back.
    #[must_use]
    pub fn windowed_subtopologies(&self) -> Vec<(usize, i64)> {
        let upstream = self.upstream_subtopologies();
        let mut ids: Vec<usize> = (0..upstream.len())
            .filter(|&id| self.watermark_delay_ms(id).is_some())
            .collect();
        ids.sort_by_key(|&id| upstream[id].len());

        let delay = |id: usize| {
            let others = upstream[id].iter().filter(|&&other| other != id);
            others
                .filter_map(|&other| self.watermark_delay_ms(other))
                .fold(0, i64::saturating_add)
        };
        ids.into_iter().map(|id| (id, delay(id))).collect()
    }

    /// Returns how far the timestamps of a subtopology's results can trail its watermark, or `None` if it has no
    /// windows.
    pub(crate) fn watermark_delay_ms(&self, subtopology: usize) -> Option<i64> {
        self.nodes_of(subtopology)
            .filter_map(|node| self.nodes[node].watermark_delay_ms)
            .reduce(i64::saturating_add)
    }

    /// Returns for each subtopology the subtopologies whose output reaches it through internal topics. A subtopology in
    /// a cycle, such as one of a foreign-key join, is upstream of itself.
    pub(crate) fn upstream_subtopologies(&self) -> Vec<BTreeSet<usize>> {
        let writers = self.direct_writers();
        writers
            .iter()
            .map(|direct_writers| transitive_writers(&writers, direct_writers))
            .collect()
    }

    /// Returns for each subtopology the subtopologies that write the internal topics that it reads.
    pub(crate) fn direct_writers(&self) -> Vec<Vec<usize>> {
        let subtopologies = self.subtopologies();

        let mut writers_by_reader = vec![Vec::new(); subtopologies.len()];
        for (reader_id, reader) in subtopologies.iter().enumerate() {
            let is_internal_source =
                |topic: &usize| self.is_internal(*topic) && reader.sources.contains(topic);
            for (writer_id, writer) in subtopologies.iter().enumerate() {
                if writer.sinks.iter().any(is_internal_source) {
                    writers_by_reader[reader_id].push(writer_id);
                }
            }
        }

        writers_by_reader
    }
}

/// Returns `direct_writers`, their writers, and so on. `writers` holds the direct writers of each subtopology.
fn transitive_writers(writers: &[Vec<usize>], direct_writers: &[usize]) -> BTreeSet<usize> {
    let mut upstream = BTreeSet::new();
    let mut pending = direct_writers.to_vec();

    while let Some(id) = pending.pop() {
        let is_first_visit = upstream.insert(id);
        if is_first_visit {
            pending.extend(&writers[id]);
        }
    }

    upstream
}
