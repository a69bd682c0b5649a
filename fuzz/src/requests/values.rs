//! Chooses field values: mostly plausible ones, so that requests pass validation, and sometimes extreme ones.

use super::schema::Field;
use metadata::MetadataImage;
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::collections::BTreeMap;
use types::{ErrorCode, ProducerEpoch, ProducerId, SeededRng, Timestamp};

const TOPICS: [&str; 2] = ["a", "b"];
const SPECIAL_TOPICS: [&str; 5] = [
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__cluster_metadata",
    "_schemas",
];
const EDGE_CASE_STRINGS: [&str; 12] = [
    "",
    " ",
    ".",
    "*",
    "-1",
    "0",
    "NaN",
    "1e400",
    "é\n\"\\",
    "2147483647",
    "9223372036854775807",
    "-9223372036854775808",
];

/// The resource types of config requests.
mod resource {
    pub(super) const RESOURCE_TYPE_TOPIC: i64 = 2;
    pub(super) const RESOURCE_TYPE_BROKER: i64 = 4;
    pub(super) const CLIENT_METRICS: i64 = 16;
    pub(super) const RESOURCE_TYPE_GROUP: i64 = 32;
}

/// A value from a response.
#[derive(Clone, PartialEq)]
pub(super) enum Value {
    Number(i64),
    Bytes(Vec<u8>),
}

/// The values that the client has learned from responses.
#[derive(Default)]
pub(super) struct LearnedValues {
    /// The latest value of each response field, ignoring -1 and empty values.
    values: BTreeMap<&'static str, Value>,
    /// The next sequence number of each producer ID, epoch and partition.
    sequences: BTreeMap<(i64, i64, String, i64), i32>,
    /// The epoch of the next request in the share session.
    share_session_epoch: i64,
    /// A counter used when generating the requests that set up the node's state. It makes them cycle through the
    /// possible field values in order instead of picking at random.
    setup_cycle_counter: usize,
}

impl LearnedValues {
    /// Saves the values in a response for use in later requests.
    pub(super) fn record_response(&mut self, api: &str, response: Vec<(&'static str, Value)>) {
        let error = response
            .iter()
            .find(|(name, _)| *name == "ErrorCode")
            .map(|(_, code)| code);
        let is = |code: ErrorCode| error == Some(&Value::Number(i64::from(code.code())));
        if api == "ShareFetch" || api == "ShareAcknowledge" {
            self.share_session_epoch = if is(ErrorCode::None) {
                self.share_session_epoch + 1
            } else {
                0
            };
        }
        if is(ErrorCode::UnknownMemberId) && api == "JoinGroup" {
            self.values.remove("MemberId");
        }
        let is_valid = error.is_none() || is(ErrorCode::None) || is(ErrorCode::MemberIdRequired);
        if !is_valid || api.contains("Describe") || api.contains("List") {
            return;
        }
        let is_set =
            |value: &Value| *value != Value::Number(-1) && *value != Value::Bytes(Vec::new());
        for (name, value) in response.into_iter().filter(|(_, value)| is_set(value)) {
            self.values.insert(
                if name == "GenerationId" {
                    "MemberEpoch"
                } else {
                    name
                },
                value,
            );
        }
    }

    fn number(&self, name: &str) -> Option<i64> {
        if let Value::Number(number) = self.values.get(name)? {
            Some(*number)
        } else {
            None
        }
    }

    fn bytes(&self, name: &str) -> Option<Vec<u8>> {
        if let Value::Bytes(bytes) = self.values.get(name)? {
            Some(bytes.clone())
        } else {
            None
        }
    }
}

/// The source of the values of one request.
pub(super) struct FieldValueGenerator<'a> {
    pub(super) rng: SeededRng,
    /// On average, one in this many fields gets an extreme value. `None` for setup requests, which use only ordinary
    /// values.
    pub(super) fields_per_extreme_value: Option<u64>,
    pub(super) api: &'static str,
    pub(super) learned_values: &'a mut LearnedValues,
    pub(super) image: &'a MetadataImage,
    pub(super) quorum_epoch: i64,
    pub(super) now: Timestamp,
    /// The values already chosen for this request. Later fields must be consistent with them.
    pub(super) choices: RequestChoices,
}

#[derive(Default)]
pub(super) struct RequestChoices {
    topic: String,
    partition: i64,
    resource_type: i64,
    config_default: Option<&'static str>,
    features: usize,
    is_transactional: bool,
    uses_known_producer: bool,
    is_joining: bool,
}

impl FieldValueGenerator<'_> {
    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.below(all.len() as u64) as usize]
    }

    fn should_use_extreme_value(&mut self) -> bool {
        self.fields_per_extreme_value
            .is_some_and(|rarity| self.one_in(rarity))
    }

    /// Picks a random element of `all`. For setup requests, cycles through the elements in order instead.
    fn pick_or_cycle<T: Copy>(&mut self, all: &[T]) -> T {
        if self.fields_per_extreme_value.is_some() {
            return self.pick(all);
        }
        self.learned_values.setup_cycle_counter += 1;
        all[self.learned_values.setup_cycle_counter % all.len()]
    }

    fn is_quorum_api(&self) -> bool {
        self.api == "Vote" || self.api == "FetchSnapshot" || self.api.contains("Quorum")
    }

    pub(super) fn is_null(&mut self, field: &Field) -> bool {
        let is_plausible = match field.name {
            "Records" | "ProtocolType" | "ProtocolName" | "Value" | "Name" | "TopicName" => false,
            "Topology" | "ProcessId" => !self.choices.is_joining,
            "ActiveTasks" | "StandbyTasks" | "WarmupTasks" => false,
            "SubscribedTopicNames" | "TopicPartitions" => {
                !self.choices.is_joining && self.one_in(2)
            }
            "TransactionalId" => self.fields_per_extreme_value.is_some() && self.one_in(8),
            "GroupId" | "MemberId" => false,
            _ if field.default == Some("null") => {
                self.fields_per_extreme_value.is_none() || !self.one_in(16)
            }
            _ => self.one_in(3),
        };
        is_plausible != self.should_use_extreme_value()
    }

    pub(super) fn choose_array_len(&mut self, field: &Field) -> usize {
        match field.name {
            _ if self.should_use_extreme_value() => {
                self.pick(&[0, 0, 2, 3, if field.fields.is_empty() { 300 } else { 5 }])
            }
            "TopicPartitions" | "ActiveTasks" | "StandbyTasks" | "WarmupTasks"
                if self.choices.is_joining =>
            {
                0
            }
            "Assignments" if self.api.starts_with("Create") => {
                usize::from(self.fields_per_extreme_value.is_some() && self.one_in(8))
            }
            "Configs" if self.api == "CreateTopics" => {
                usize::from(self.fields_per_extreme_value.is_some())
            }
            "SourceTopicRegex"
            | "CopartitionGroups"
            | "RepartitionSinkTopics"
            | "RepartitionSourceTopics"
            | "TopicConfigs"
            | "OfflineLogDirs"
            | "ForgottenTopicsData" => 0,
            "Features" => metadata::SUPPORTED_FEATURES.len(),
            "Deletions" => usize::from(self.one_in(4)),
            "AcknowledgementBatches" => usize::from(!self.choices.is_joining && self.one_in(2)),
            "StandbyTasks" | "WarmupTasks" => 0,
            _ => 1,
        }
    }

    /// Occasionally returns the tag and random contents of a Thalweg-specific tagged field to add to the request.
    pub(super) fn maybe_thalweg_tagged_field(&mut self) -> Option<(u32, Vec<u8>)> {
        let length = self.pick(&[0, 0, 0, 1, 17, 40]);
        let tag = protocol::custom_tagged_fields::REBALANCE_HISTORY_TAG + self.rng.below(3) as u32;
        (self.fields_per_extreme_value.is_some() && self.one_in(8)).then(|| {
            (
                tag,
                (0..length)
                    .map(|_| self.pick(&[0, 1, 0x7f, 0xff]))
                    .collect(),
            )
        })
    }

    /// Returns an integer of `width` bytes, or the bits of a float.
    pub(super) fn generate_number(&mut self, field: &Field, parent: &str, width: usize) -> i64 {
        let is_extreme = self.should_use_extreme_value();
        let number = match field.type_name {
            "float64" if is_extreme => self
                .pick(&[0.0, -1.0, 1e-300, f64::MAX, f64::INFINITY, f64::NAN])
                .to_bits() as i64,
            "float64" => 1000_f64.to_bits() as i64,
            "bool"
                if [
                    "Enable2Pc",
                    "KeepPreparedTxn",
                    "IsMigratingZkBroker",
                    "IsRenewAck",
                ]
                .contains(&field.name) =>
            {
                i64::from(is_extreme)
            }
            "bool" => i64::from(
                is_extreme || (!field.name.eq_ignore_ascii_case("ValidateOnly") && self.one_in(3)),
            ),
            _ if is_extreme => {
                let max = i64::MAX >> (64 - 8 * width);
                let near = self
                    .plausible_number(field, parent)
                    .wrapping_add(self.pick(&[-1, 1]));
                self.pick(&[
                    max,
                    max,
                    max - 1,
                    max / 2 + 1,
                    -max - 1,
                    -max,
                    -2,
                    -1,
                    0,
                    near,
                ])
            }
            _ => self.plausible_number(field, parent),
        };
        match field.name {
            "Index" => self.choices.partition = number,
            "ResourceType" => self.choices.resource_type = number,
            "MemberEpoch" | "ShareSessionEpoch" => self.choices.is_joining = number == 0,
            _ => {}
        }
        number
    }

    fn plausible_number(&mut self, field: &Field, parent: &str) -> i64 {
        let name = field.name.trim_start_matches("V3AndBelow");
        let small = self.pick(&[0, 0, 0, 1, 1, 2, 3]);
        let or_small = |known: Option<i64>| known.unwrap_or(small);
        let own_epoch = self
            .image
            .broker(types::NodeId(1))
            .map(|broker| broker.epoch().0);
        match name {
            "ProducerId" | "ProducerEpoch"
                if self.api == "InitProducerId" && !self.choices.uses_known_producer =>
            {
                -1
            }
            "ProducerId" | "ProducerEpoch" | "SubscriptionId" | "SessionId" => {
                or_small(self.learned_values.number(name))
            }
            "MemberEpoch" if self.one_in(3) => self.pick(&[0, 0, 0, -1]),
            "GenerationIdOrMemberEpoch" if self.learned_values.number("MemberEpoch").is_none() => {
                -1
            }
            "MemberEpoch" | "GenerationId" | "GenerationIdOrMemberEpoch" => {
                or_small(self.learned_values.number("MemberEpoch"))
            }
            "BrokerEpoch" if self.one_in(2) => or_small(self.learned_values.number(name)),
            "BrokerEpoch" => or_small(own_epoch),
            "CurrentMetadataOffset" => self.image.provenance().offset.0,
            "LeaderEpoch" | "ReplicaEpoch" | "CurrentLeaderEpoch" if self.is_quorum_api() => {
                self.quorum_epoch + small
            }
            "ReplicaId" if !self.is_quorum_api() && !self.one_in(4) => -1,
            _ if field.entity == "brokerId" || name.ends_with("erId") => self.pick(&[1, 1, 2]),
            "ShareSessionEpoch" => self.learned_values.share_session_epoch,
            "KeyType" => self.pick_or_cycle(&[0, 1, 2]),
            "FirstOffset" | "LastOffset" => small + i64::from(name == "LastOffset"),
            "Acks" => self.pick(&[-1, -1, 1, 0]),
            "NumPartitions" => 2,
            "Count" => 3 + small,
            "ReplicationFactor" => i64::from(parent == "Topics"),
            "Partition" | "PartitionIndex" | "Index" | "Partitions" | "PartitionIndexes" => {
                small / 2
            }
            "ResourceType" if self.api.contains("Config") => self.pick(&[
                resource::RESOURCE_TYPE_TOPIC,
                resource::RESOURCE_TYPE_TOPIC,
                resource::RESOURCE_TYPE_BROKER,
                resource::CLIENT_METRICS,
                resource::RESOURCE_TYPE_GROUP,
            ]),
            "ResourceType" | "ResourceTypeFilter" | "Operation" => 2 + small,
            "ResourcePatternType" | "PatternTypeFilter" | "PermissionType" => 3,
            "Mechanism" | "AcknowledgeTypes" | "UpgradeType" => 1 + small,
            "MinSupportedVersion" | "CompressionType" | "Epoch" | "TopologyEpoch" => 0,
            "ShareAcquireMode" => small / 2,
            "Iterations" => 4096,
            "MaxVersionLevel" if self.one_in(3) => self.rng.below(35) as i64,
            "MaxSupportedVersion" => 99,
            "SessionTimeoutMs" | "RebalanceTimeoutMs" | "TransactionTimeoutMs" => 20_000,
            "MaxRecords" | "BatchSize" | "Port" | "ResponsePartitionLimit" => 100,
            _ if name.ends_with("MaxBytes") => 1 << 20,
            _ if name.ends_with("Ms") => 1000,
            _ => field
                .default
                .and_then(|default| default.parse().ok())
                .filter(|_| !self.one_in(4))
                .unwrap_or(small),
        }
    }

    pub(super) fn generate_uuid(&mut self, field: &Field) -> [u8; 16] {
        let id = match field.name {
            _ if self.should_use_extreme_value() => self.pick(&[0, 1, 2, u128::MAX]),
            "TopicId" if self.is_quorum_api() => 1,
            "TopicId" => {
                self.choices.topic = self.generate_topic_name();
                self.image
                    .topics()
                    .by_name(&self.choices.topic)
                    .map_or(0, |topic| topic.id().0)
            }
            "ClientInstanceId" => 77,
            _ => self.pick(&[super::DIRECTORY_ID, super::DIRECTORY_ID, 777]),
        };
        id.to_be_bytes()
    }

    fn generate_topic_name(&mut self) -> String {
        match self.is_quorum_api() {
            true => "__cluster_metadata",
            false if self.fields_per_extreme_value.is_some() && self.one_in(12) => {
                self.pick(&SPECIAL_TOPICS)
            }
            false => self.pick_or_cycle(&TOPICS),
        }
        .to_owned()
    }

    pub(super) fn generate_string(&mut self, field: &Field, parent: &str) -> String {
        let text = match self.should_use_extreme_value() {
            true if self.one_in(2) => "x".repeat(self.pick(&[249, 250, 4097, 32_700, 32_767])),
            true => self.pick(&EDGE_CASE_STRINGS).to_owned(),
            false => self.plausible_string(field, parent),
        };
        if field.name == "TransactionalId" {
            self.choices.is_transactional = true;
            self.choices.uses_known_producer =
                self.fields_per_extreme_value.is_some() && self.one_in(4);
        }
        if field.entity == "topicName" {
            self.choices.topic.clone_from(&text);
        }
        text
    }

    fn plausible_string(&mut self, field: &Field, parent: &str) -> String {
        let resource_type = self.choices.resource_type;
        let choices: &[&str] = match (field.name, parent) {
            ("Name", "Configs") | ("ConfigurationKeys", _) | ("Key", "TopicConfigs") => {
                return self.config_name();
            }
            ("Value", "Configs" | "TopicConfigs") => return self.config_value(),
            ("Feature", _) => return self.pick(metadata::SUPPORTED_FEATURES).name.to_owned(),
            ("Name", "Features") => {
                self.choices.features += 1;
                return metadata::SUPPORTED_FEATURES
                    [self.choices.features % metadata::SUPPORTED_FEATURES.len()]
                .name
                .to_owned();
            }
            ("MemberId", _)
                if self.api == "JoinGroup"
                    && (self.learned_values.bytes("MemberId").is_none() || self.one_in(10)) =>
            {
                &[""]
            }
            ("MemberId", _) => {
                let known = self
                    .learned_values
                    .bytes("MemberId")
                    .filter(|_| !self.one_in(8));
                return known
                    .and_then(|id| String::from_utf8(id).ok())
                    .unwrap_or("AAAAAAAAAAAAAAAAAAAAAg".to_owned());
            }
            ("ResourceName", _) if resource_type == resource::RESOURCE_TYPE_BROKER => &["", "1"],
            ("ResourceName", _) if resource_type != resource::RESOURCE_TYPE_TOPIC => &["g"],
            ("ResourceName" | "Topic" | "TopicName" | "TopicNames", _) => {
                return self.generate_topic_name();
            }
            (_, "StateChangelogTopics") => &["g-changelog"],
            _ if field.entity == "topicName" => return self.generate_topic_name(),
            ("Key" | "CoordinatorKeys", _) if self.api == "FindCoordinator" => {
                &["g:AAAAAAAAAAAAAAAAAAAAAg:0"]
            }
            ("Key", "Ops") => &[
                "producer_byte_rate",
                "consumer_byte_rate",
                "request_percentage",
                "controller_mutation_rate",
            ],
            ("Name", "Listeners") => &["PLAINTEXT", "CONTROLLER"],
            ("ClusterId", _) => &[super::CLUSTER_ID],
            ("EntityType", _) => &["user", "client-id", "ip"],
            ("PrincipalType" | "OwnerPrincipalType", _) => &["User"],
            ("Principal" | "PrincipalFilter", _) => &["User:admin", "User:*"],
            ("Host" | "HostFilter", _) => &["127.0.0.1", "*"],
            ("ProtocolType", _) => &["consumer"],
            ("ServerAssignor", _) => &["uniform", "range"],
            ("SubscribedTopicRegex" | "TransactionalIdPattern", _) => &[".*", "a|b"],
            ("Mechanism", _) => &["PLAIN"],
            ("Path", _) => &[super::LOG_DIR, super::SECOND_LOG_DIR],
            _ if field.entity == "groupId" && self.one_in(8) => &["h"],
            _ => &["g"],
        };
        self.pick(choices).to_owned()
    }

    fn config_name(&mut self) -> String {
        let rows = match self.choices.resource_type {
            resource::RESOURCE_TYPE_BROKER => config::node_rows(),
            resource::CLIENT_METRICS => config::client_metrics_rows(),
            resource::RESOURCE_TYPE_GROUP => config::group_rows(),
            _ => config::topic_rows(),
        };
        let is_broker = self.choices.resource_type == resource::RESOURCE_TYPE_BROKER;
        let rows: Vec<_> = rows
            .iter()
            .filter(|row| !is_broker || row.update != config::DynamicUpdateMode::ReadOnly)
            .collect();
        let row = self.pick(&rows);
        self.choices.config_default = row.default;
        row.name.to_owned()
    }

    fn config_value(&mut self) -> String {
        let common = self.pick(&["1", "2", "true", "false", "compact", "earliest", "1048576"]);
        let (odd, default) = (
            self.pick(&EDGE_CASE_STRINGS),
            self.choices.config_default.unwrap_or("1"),
        );
        self.pick(&[common, odd, odd, default]).to_owned()
    }

    pub(super) fn generate_bytes(&mut self, field: &Field) -> Vec<u8> {
        match field.name {
            _ if self.should_use_extreme_value() => {
                vec![self.pick(&[0, 0x7f, 0xff]); self.pick(&[0, 1, 9, 70_000, 1_100_000])]
            }
            "Hmac" => self.learned_values.bytes("Hmac").unwrap_or_default(),
            "ClientHostAddress" => vec![127, 0, 0, 1],
            // A subscription to topic `a`, and an assignment of its partition 0, in the consumer protocol.
            "Metadata" => b"\0\0\0\0\0\x01\0\x01a\xff\xff\xff\xff".to_vec(),
            "Assignment" => b"\0\0\0\0\0\x01\0\x01a\0\0\0\x01\0\0\0\0\xff\xff\xff\xff".to_vec(),
            "Metrics" => Vec::new(),
            _ => vec![7; 32],
        }
    }

    pub(super) fn generate_records(&mut self) -> Vec<u8> {
        let (count, mut options) = (self.pick(&[1, 1, 4]), BatchOptions::default());
        let producer = self
            .learned_values
            .number("ProducerId")
            .zip(self.learned_values.number("ProducerEpoch"));
        if let Some((id, epoch)) =
            producer.filter(|_| self.choices.is_transactional || self.one_in(2))
        {
            let key = (
                id,
                epoch,
                self.choices.topic.clone(),
                self.choices.partition,
            );
            let next = self.learned_values.sequences.entry(key).or_default();
            options.base_sequence = std::mem::replace(next, *next + count);
            (options.producer_id, options.producer_epoch) =
                (ProducerId(id), ProducerEpoch(epoch as i16));
            options.transactional = self.choices.is_transactional && self.one_in(2);
        }
        if self.should_use_extreme_value() {
            options.producer_id = ProducerId(self.pick(&[0, i64::MAX]));
            options.producer_epoch = ProducerEpoch(self.pick(&[0, i16::MAX]));
            options.base_sequence = self.pick(&[0, i32::MAX]);
        }
        let timestamp = if self.should_use_extreme_value() {
            Timestamp(self.pick(&[-1, 0, i64::MAX, i64::MIN]))
        } else {
            self.now
        };
        let mut batch = BatchBuilder::new(options);
        (0..count).for_each(|_| {
            _ = batch.append(&NewRecord {
                timestamp,
                key: Some(b"k"),
                value: Some(b"v"),
                headers: &[],
            })
        });
        batch.build()
    }
}
