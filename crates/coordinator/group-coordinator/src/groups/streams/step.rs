//! The parts that steps of a streams group have in common.

use super::configs::Config;
use super::{State, StreamsGroup, records, topology};
use crate::journal::Owners;
use protocol::messages::streams_group_metadata_value::StreamsGroupMetadataValue;
use std::sync::Arc;

/// A step of a streams group.
pub(crate) type Step<'a> = crate::groups::step::Step<'a, Arc<Config>>;

impl Step<'_> {
    /// Begins the next epoch; `head` says what holds from now on.
    pub(super) fn bump(&mut self, group: &mut StreamsGroup, head: StreamsGroupMetadataValue<'static>) {
        let head = StreamsGroupMetadataValue { epoch: group.epoch().saturating_add(1), ..head };
        let record = records::epoch(&self.id, head);
        self.record(group, record);
        self.activity.streams_rebalances += 1;
    }

    /// Ends the journal's entry when everybody has arrived.
    pub(super) fn settle(&mut self, group: &StreamsGroup) {
        if self.journal.is_running(&self.id) && matches!(group.state(), State::Stable | State::Empty) {
            self.journal.assigned(&self.id, group.owners());
            self.journal.ended(&self.id, self.now, group.epoch(), group.members().len());
        }
    }
}

impl StreamsGroup {
    /// The member that processes each task, for the journal: a subtopology stands where a topic does.
    pub(super) fn owners(&self) -> Owners {
        let mut owners = Owners::new();
        for (id, member) in &self.members {
            let id: Arc<str> = id.as_str().into();
            owners.extend(member.assigned.active.iter().map(|task| (task.clone(), Arc::clone(&id))));
        }
        owners
    }

    /// The member that reads each partition: a task reads the partitions with its own number.
    pub(crate) fn owners_of_inputs(&self) -> Owners {
        let mut owners = Owners::new();
        let tasks = self.owners();
        for of in self.topology.iter().flat_map(|topology| &topology.subtopologies) {
            for topic in topology::inputs(of).map(Arc::<str>::from) {
                let its = tasks.iter().filter(|((subtopology, _), _)| **subtopology == *of.subtopology_id);
                owners.extend(its.map(|((_, task), member)| ((Arc::clone(&topic), *task), Arc::clone(member))));
            }
        }
        owners
    }
}
