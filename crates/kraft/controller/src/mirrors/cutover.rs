//! Starts and advances the promotion or failover of a mirror, or of some of its topics.

use super::invalid;
use crate::{Controller, VersionedRecord};
use config::topic_keys;
use metadata::Mirror;
use protocol::messages::alter_mirror_request::AlterMirrorRequest;
use protocol::mirror::{CutoverKind, MirrorOperation, MirrorState, SCHEMAS_TOPIC};
use std::collections::BTreeSet;
use types::ApiError;

/// The most topics in one selection. Their records must fit in one metadata batch.
const MAX_SELECTED_TOPICS: usize = 1_000;

impl Controller {
    /// Starts a cutover, which replaces one that is still waiting.
    pub(super) fn start_cutover(
        &self,
        request: &AlterMirrorRequest<'_>,
        operation: MirrorOperation,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let mut mirror = self.mirror_before_cutover(&request.name)?;

        let selection = match operation {
            MirrorOperation::PromoteTopics | MirrorOperation::FailoverTopics => {
                self.check_selection(&mirror, request)?
            }
            _ => BTreeSet::new(),
        };
        // The topics outside a selection return to this state after the cutover. If a cutover of selected topics is
        // being replaced, it has already saved the state.
        if mirror.selection.is_empty() {
            mirror.unselected_state = match mirror.state {
                MirrorState::Paused => MirrorState::Paused,
                _ => MirrorState::Mirroring,
            };
        }
        mirror.selection = selection;

        match operation {
            MirrorOperation::Failover | MirrorOperation::FailoverTopics => {
                mirror.state = MirrorState::FailingOver;
                mirror.cutover = failover_kind(&request.transactions)?;
            }
            _ => {
                mirror.state = MirrorState::Promoting;
                mirror.cutover = CutoverKind::Promotion;
            }
        }

        if mirror.cutover == CutoverKind::DiscardAll {
            self.check_can_discard_all(&mirror)?;
        }

        Ok(self.mirror_records(mirror))
    }

    /// Returns the requested topics, if the mirror is still copying all of them.
    fn check_selection(
        &self,
        mirror: &Mirror,
        request: &AlterMirrorRequest<'_>,
    ) -> Result<BTreeSet<String>, ApiError> {
        if !(1..=MAX_SELECTED_TOPICS).contains(&request.topics.len()) {
            return Err(invalid(format!(
                "select from 1 to {MAX_SELECTED_TOPICS} topics, or cut over the whole mirror"
            )));
        }

        let mut selection = BTreeSet::new();
        for topic in &request.topics {
            if mirror.departed.contains_key(&**topic) {
                return Err(invalid(format!("topic {topic} has already been cut over")));
            }
            if self.image.mirror_of_topic(topic).as_ref() != Some(&mirror.name) {
                return Err(invalid(format!(
                    "mirror {} does not copy a topic named {topic}",
                    mirror.name
                )));
            }

            selection.insert(topic.to_string());
        }

        Ok(selection)
    }

    fn check_can_discard_all(&self, mirror: &Mirror) -> Result<(), ApiError> {
        for (topic, _) in self.image.mirrored_topics(&mirror.name) {
            let name = topic.name();
            let is_failing_over = mirror.state_of(name) == MirrorState::FailingOver;

            if is_failing_over && self.is_tiered_topic(name) {
                return Err(invalid(format!(
                    "discard-all cannot truncate topic {name}, which uses tiered storage"
                )));
            }
        }

        Ok(())
    }

    fn is_tiered_topic(&self, topic: &str) -> bool {
        self.image
            .topic_configs(topic)
            .is_true(topic_keys::REMOTE_STORAGE_ENABLE)
    }

    /// Moves a cutover to its next state, at the request of the mirror coordinator.
    pub(super) fn advance_cutover(
        &mut self,
        mut mirror: Mirror,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let is_writable = self.image.mirrored_topics(&mirror.name).next().is_none();

        mirror.state = match mirror.state {
            MirrorState::Promoting | MirrorState::FailingOver if mirror.selection.is_empty() => {
                MirrorState::Stopping
            }
            // The selected topics stop by themselves, so an offline partition of theirs does not hold up the others.
            MirrorState::Promoting | MirrorState::FailingOver => {
                self.depart_selected_topics(&mut mirror);
                mirror.unselected_state
            }
            MirrorState::Stopping if is_writable => match mirror.cutover {
                CutoverKind::Promotion => MirrorState::Promoted,
                _ => MirrorState::FailedOver,
            },
            state => {
                return Err(invalid(format!(
                    "the cutover cannot advance from state {}",
                    state.name()
                )));
            }
        };

        let mut records = self.mirror_records(mirror);
        // An earlier version of Thalweg may have created the mirror without changing the producer IDs.
        records.extend(self.private_producer_ids_record());
        Ok(records)
    }

    /// Moves the selected topics of a waiting cutover to the mirror's departed topics, and resets the cutover.
    fn depart_selected_topics(&self, mirror: &mut Mirror) {
        for topic in std::mem::take(&mut mirror.selection) {
            let was_deleted = self.image.mirror_of_topic(&topic).is_none();
            if !was_deleted {
                mirror.departed.insert(topic, mirror.cutover);
            }
        }

        // The applications that move need a writable registry. The mirror merges the source's schemas from now on, so
        // the topic need not be complete.
        if self.image.mirror_of_topic(SCHEMAS_TOPIC).as_ref() == Some(&mirror.name) {
            let departure = mirror.departed.entry(SCHEMAS_TOPIC.to_owned());
            departure.or_insert(CutoverKind::KeepAll);
        }

        mirror.cutover = CutoverKind::Promotion;
    }
}

fn failover_kind(name: &str) -> Result<CutoverKind, ApiError> {
    match CutoverKind::from_name(name) {
        Some(CutoverKind::Promotion) | None => Err(invalid(
            "transactions must be recent-recovery-point, recovery-point, keep-all or discard-all",
        )),
        Some(kind) => Ok(kind),
    }
}
