//! Kafka producer, consumer and admin clients, used by the CLI, streams, SQL and the console.
//!
//! The crate uses only the wire protocol and works with any Kafka cluster since 2.1. It negotiates a version for every
//! request, finds leaders in a metadata cache, and retries errors that Kafka marks as retriable until a deadline. It
//! does not depend on the server.

mod admin;
mod client;
mod consumer;
mod coordinator;
mod error;
mod fetch_types;
mod group_consumer;
mod metadata;
mod producer;
mod share;
mod state_topic;
#[cfg(test)]
mod testing;

pub use admin::plan;
pub use admin::streams_reset::STORE_QUERIES_SUFFIX;
pub use admin::{
    Admin, AuthorizedOperations, ClusterDescription, ClusterHealth, CommittedOffset, ConfigEntry, ConfigResource,
    ConfigSource, ConfigSynonym, ControllerEndpoint, CreatedTopic, DelegationToken, DescribeGroupOptions, FeatureLevel,
    GroupDescription, GroupLag, GroupMember, HangingTransaction, HealthProblem, ListedGroup, ListedTransaction,
    LogDirDescription, LogDirReplica, NewTopic, NextRecord, PartitionFailure, ProducerDescription, QuorumDescription,
    QuorumReplica, QuotaEntity, Reassignment, ReplicaComparison, ShareOffset, SupportedApi, TopicPartition,
    TransactionDescription,
};
pub use client::{Client, ClientOptions, PoolId};
pub use consumer::{
    Assignment, Assignor, Consumer, ConsumerOptions, GroupMetadata, Membership, MembershipOptions, OffsetResetPolicy,
    PartitionRecords, Start, StreamsAssignment, StreamsMembership, StreamsMembershipOptions, StreamsTask, Subscription,
};
pub use error::{AdvertisedUnreachable, Error};
pub use fetch_types::Isolation;
pub use group_consumer::{GroupConsumer, GroupConsumerEvent, GroupConsumerOptions};
pub use metadata::{BrokerNode, ClusterMetadata, PartitionMetadata, TopicMetadata};
pub use producer::{
    Acks, Delivery, Producer, ProducerOptions, ProducerRecord, RecordMetadata, TransactionOptions, partition_for_key,
};
pub use share::{AcknowledgeType, ShareConsumer, ShareConsumerOptions, ShareRecords};
pub use state_topic::{ReplayState, StateTopic, read_state, read_to_end};
