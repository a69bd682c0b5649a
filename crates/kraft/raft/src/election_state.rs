//! The `quorum-state` file: the highest epoch that a node has seen, that epoch's leader, and the node's vote. It is one
//! line of JSON in Kafka's format.

use serde_json::{Map, Value, json};
use types::{LeaderEpoch, NodeId, Uuid};

/// The file format version: 0 for a static quorum, 1 for a dynamic one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumStateVersion {
    /// The voters are those of `controller.quorum.voters` (kraft.version 0).
    Static,
    /// The voters are in the metadata log (kraft.version 1, KIP-853).
    Dynamic,
}

/// The election state that must survive a crash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionState {
    /// The newest epoch that this node has seen.
    pub epoch: LeaderEpoch,
    /// The leader of that epoch, if known.
    pub leader: Option<NodeId>,
    /// The candidate that this node voted for in that epoch, with its metadata directory.
    pub voted: Option<(NodeId, Uuid)>,
    /// The voters of a static quorum, listed in version 0 of the file. Empty for a dynamic quorum.
    pub static_voters: Vec<NodeId>,
}

/// A `quorum-state` parse error, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("quorum-state is malformed: {0}")]
pub struct QuorumStateError(String);

impl ElectionState {
    /// Returns the state of a node before its first election.
    #[must_use]
    pub fn unattached(static_voters: Vec<NodeId>) -> Self {
        Self {
            epoch: LeaderEpoch(0),
            leader: None,
            voted: None,
            static_voters,
        }
    }

    /// Serializes the state to the file's JSON format.
    #[must_use]
    pub fn to_json(&self, version: QuorumStateVersion) -> String {
        let leader = self.leader.unwrap_or(NodeId::NONE).0;
        let (voted, directory) = self.voted.unwrap_or((NodeId::NONE, Uuid::ZERO));

        let value = match version {
            QuorumStateVersion::Static => {
                let voters: Vec<Value> = self
                    .static_voters
                    .iter()
                    .map(|voter| json!({ "voterId": voter.0 }))
                    .collect();
                // `clusterId` and `appliedOffset` are unused, but are part of Kafka's format.
                json!({
                    "clusterId": "",
                    "leaderId": leader,
                    "leaderEpoch": self.epoch.0,
                    "votedId": voted.0,
                    "appliedOffset": 0,
                    "currentVoters": voters,
                    "data_version": 0,
                })
            }
            QuorumStateVersion::Dynamic => json!({
                "leaderId": leader,
                "leaderEpoch": self.epoch.0,
                "votedId": voted.0,
                "votedDirectoryId": directory.to_string(),
                "data_version": 1,
            }),
        };

        value.to_string()
    }

    /// Parses the file contents in either format version.
    ///
    /// # Errors
    /// Returns an error if the text is not JSON, or a field is missing or out of range.
    pub fn from_json(text: &str) -> Result<ElectionState, QuorumStateError> {
        let fields: Map<String, Value> =
            serde_json::from_str(text).map_err(|error| QuorumStateError(error.to_string()))?;

        let version = i32_field(&fields, "data_version")?;
        if !(0..=1).contains(&version) {
            return Err(QuorumStateError("data_version must be 0 or 1".to_owned()));
        }

        let voted_directory_id = voted_directory_id(&fields)?;
        let epoch = LeaderEpoch(i32_field(&fields, "leaderEpoch")?);
        let leader = node_field(&fields, "leaderId")?;
        let voted_id = node_field(&fields, "votedId")?;

        Ok(ElectionState {
            epoch,
            leader,
            voted: voted_id.map(|node| (node, voted_directory_id)),
            static_voters: static_voters(&fields),
        })
    }
}

fn i32_field(fields: &Map<String, Value>, key: &str) -> Result<i32, QuorumStateError> {
    fields
        .get(key)
        .and_then(as_i32)
        .ok_or_else(|| QuorumStateError(format!("{key} is missing or not a number")))
}

/// Reads a node ID, where a negative value means no node.
fn node_field(fields: &Map<String, Value>, key: &str) -> Result<Option<NodeId>, QuorumStateError> {
    let id = i32_field(fields, key)?;
    Ok((id >= 0).then_some(NodeId(id)))
}

/// Reads `votedDirectoryId`, which version 0 of the file does not have.
fn voted_directory_id(fields: &Map<String, Value>) -> Result<Uuid, QuorumStateError> {
    let Some(text) = fields.get("votedDirectoryId").and_then(Value::as_str) else {
        return Ok(Uuid::ZERO);
    };
    text.parse()
        .map_err(|_| QuorumStateError("votedDirectoryId is not a valid ID".to_owned()))
}

/// Reads the IDs in `currentVoters`, which version 1 of the file does not have. Skips invalid entries.
fn static_voters(fields: &Map<String, Value>) -> Vec<NodeId> {
    let Some(voters) = fields.get("currentVoters").and_then(Value::as_array) else {
        return Vec::new();
    };
    voters
        .iter()
        .filter_map(|voter| voter.get("voterId").and_then(as_i32))
        .map(NodeId)
        .collect()
}

fn as_i32(value: &Value) -> Option<i32> {
    i32::try_from(value.as_i64()?).ok()
}

#[cfg(test)]
mod tests {
    use super::{ElectionState, QuorumStateVersion};
    use types::{LeaderEpoch, NodeId, Uuid};

    #[test]
    fn quorum_state_round_trips_in_static_and_dynamic_formats() {
        let dynamic = ElectionState {
            epoch: LeaderEpoch(7),
            leader: Some(NodeId(1)),
            voted: Some((NodeId(1), Uuid(1 << 100))),
            static_voters: vec![],
        };
        assert_eq!(
            ElectionState::from_json(&dynamic.to_json(QuorumStateVersion::Dynamic)).unwrap(),
            dynamic
        );
        let fixed = ElectionState {
            voted: None,
            static_voters: vec![NodeId(1)],
            ..dynamic
        };
        assert_eq!(
            ElectionState::from_json(&fixed.to_json(QuorumStateVersion::Static)).unwrap(),
            fixed
        );
    }

    #[test]
    fn quorum_state_file_from_kafka_is_parsed_and_malformed_file_is_rejected() {
        let kafka = r#"{"clusterId":"","leaderId":1,"leaderEpoch":2,"votedId":-1,"appliedOffset":0,"currentVoters":[{"voterId":1}],"data_version":0}"#;
        let state = ElectionState::from_json(kafka).unwrap();
        assert_eq!(
            (state.epoch, state.leader, state.voted),
            (LeaderEpoch(2), Some(NodeId(1)), None)
        );
        for bad in [
            "",
            "{}",
            "[]",
            r#"{"data_version":2,"leaderEpoch":1,"leaderId":1,"votedId":1}"#,
            r#"{"data_version":1}"#,
        ] {
            assert!(ElectionState::from_json(bad).is_err(), "{bad}");
        }
    }
}
