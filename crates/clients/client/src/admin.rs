//! Admin client for topics, configs, groups, features, log directories, producers, the metadata quorum, ACLs, quotas
//! and delegation tokens.

mod cluster;
mod configs;
mod groups;
mod health;
mod moves;
pub mod plan;
mod replicas;
mod rights;
pub(crate) mod streams_reset;
mod tokens;
mod topics;
mod transactions;

use crate::client::Client;
pub use cluster::{
    ClusterDescription, ControllerEndpoint, FeatureLevel, LogDirDescription, LogDirReplica, ProducerDescription,
    QuorumDescription, QuorumReplica, SupportedApi,
};
pub use configs::{ConfigEntry, ConfigResource, ConfigSource, ConfigSynonym};
pub(crate) use groups::by_topic;
pub use groups::{
    CommittedOffset, GroupDescription, GroupExtras, GroupLag, GroupMember, ListedGroup, NextRecord, Place, ShareOffset,
};
pub use health::{Fault, Health};
pub use moves::{Reassignment, Refused};
pub use replicas::Comparison;
pub use rights::{QuotaEntity, Rights};
pub use tokens::DelegationToken;
pub use topics::{CreatedTopic, NewTopic};
pub use transactions::{HangingTransaction, ListedTransaction, TransactionDescription};

/// Sends admin requests through a client.
#[derive(Clone)]
pub struct Admin {
    client: Client,
}

impl Admin {
    /// Creates an admin client that uses `client`.
    #[must_use]
    pub fn new(client: Client) -> Admin {
        Admin { client }
    }

    /// Returns the underlying client.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the `timeout_ms` value for admin requests.
    fn timeout_ms(&self) -> i32 {
        i32::try_from(self.client.options().channel.request_timeout.as_millis()).unwrap_or(i32::MAX)
    }
}
