//! Kafka producer, consumer and admin clients for Tokio.
//!
//! The crate uses only the wire protocol and works with any Kafka cluster since 2.1. It negotiates a version for every
//! request, finds leaders in a metadata cache, and retries errors that Kafka marks as retriable until a deadline. It
//! does not depend on the server.
//!
//! Connect a [`Client`], then pass a clone of it to each of these types that you need:
//!
//! - [`Producer`] writes records, optionally in transactions.
//! - [`Consumer`] reads the partitions that you assign to it.
//! - [`GroupConsumer`] reads as a member of a consumer group.
//! - [`ShareConsumer`] reads as a member of a share group and acknowledges individual records.
//! - [`Admin`] manages topics, groups, configs, [ACLs](acl) and the cluster.
//!
//! Configure them with their option structs, or with Kafka's property names through [`ClientConfig`].
//!
//! # Cargo features
//!
//! - `gzip`, `lz4`, `snappy` and `zstd` (default): the compression codecs.
//! - `tls` (default): the security protocols SSL and SASL_SSL, and OAuth token endpoints.
//! - `kerberos`: SASL/GSSAPI. It loads MIT Kerberos' library at run time, and works only on Linux.
//!
//! # Examples
//!
//! ```no_run
//! use thalweg_client::{Client, ClientOptions, Producer, ProducerOptions, ProducerRecord};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect("localhost:9092", ClientOptions::default()).await?;
//! let producer = Producer::new(client, ProducerOptions::default()).await?;
//! let record = ProducerRecord { value: Some(b"hello"), ..Default::default() };
//! producer.send("greetings", &record).await?.wait().await?;
//! # Ok(())
//! # }
//! ```

mod admin;
mod bootstrap;
mod client;
mod consumer;
mod coordinator;
mod error;
mod fetch_types;
mod group_consumer;
mod metadata;
mod metrics;
mod producer;
mod properties;
#[cfg(test)]
mod send_checks;
mod share;
mod state_topic;
#[cfg(test)]
mod testing;

pub use admin::streams_reset::{INTERNAL_TOPIC_SUFFIXES, STORE_QUERIES_SUFFIX};
pub use admin::{
    Admin, AuthorizedOperations, BrokerStatus, ClusterDescription, CommittedOffset, ConfigEntry,
    ConfigResource, ConfigSource, ConfigSynonym, ControllerEndpoint, CreatedTopic, DelegationToken,
    DescribeGroupOptions, ElectionOutcome, FeatureLevel, GroupDescription, GroupLag, GroupMember,
    HangingTransaction, ListOperation, ListedGroup, ListedTransaction, LogDirDescription,
    LogDirReplica, MirrorChange, NewTopic, NextRecord, OffsetWithOrigin, PartitionFailure,
    ProducerDescription, QuorumDescription, QuorumReplica, QuotaEntity, Reassignment, ShareOffset,
    SupportedApi, TopicPartition, TransactionDescription,
};
pub use bootstrap::bootstrap_addresses;
pub use client::{Client, ClientOptions, PoolId};
pub use consumer::{
    Assignment, Assignor, Consumer, ConsumerOptions, GroupMetadata, Membership, MembershipOptions,
    OffsetResetPolicy, PartitionRecords, ReadPosition, Start, StreamsAssignment, StreamsMembership,
    StreamsMembershipOptions, StreamsTask, Subscription,
};
pub use error::{AdvertisedUnreachable, Error};
pub use fetch_types::{Discontinuity, Isolation};
pub use group_consumer::{
    ConsumerRecord, GroupConsumer, GroupConsumerEvent, GroupConsumerOptions, GroupProtocol,
};
pub use metadata::{BrokerNode, ClusterMetadata, PartitionMetadata, TopicMetadata};
pub use metrics::{ConsumerMetrics, PartitionMetrics, ProducerMetrics};
pub use producer::{
    Acks, Delivery, FailurePolicy, Partitioner, Producer, ProducerOptions, ProducerRecord,
    RecordMetadata, TransactionOptions, partition_for_key,
};
pub use properties::ClientConfig;
pub use share::{AcknowledgeType, AcquireMode, ShareConsumer, ShareConsumerOptions, ShareRecords};
pub use state_topic::{ReplayState, StateTopic, read_state, read_to_end};

// Re-export the types from other crates that appear in this crate's API, so that users need to depend only on this
// crate.
pub use auth::ScramHash;
pub use channel::{Channel, ChannelError, ChannelOptions, ClientSecurity, ResponseFrame};
pub use protocol;
pub use record::{Codec, Compression, Header, HeaderIter, RecordView};
pub use types::{ConfigError, ErrorCode, Offset, Timestamp, Uuid};

/// Access control list (ACL) types for [`Admin::create_acls`], [`Admin::acls`] and [`Admin::delete_acls`].
pub mod acl {
    pub use authorizer::{
        Acl, AclFilter, Action, AuthorizationReason, AuthorizationResult, Authorizer, Operation,
        PatternFilter, PatternType, Permission, Principal, Resource, ResourceType,
    };
}
