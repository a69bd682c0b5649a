//! Admin client for topics, configs, groups, features, log directories, producers, the metadata quorum, ACLs, quotas
//! and delegation tokens.

mod acls;
mod backup;
mod broker_status;
mod cluster;
mod configs;
mod groups;
mod hanging_transactions;
mod mirrors;
mod reassignment;
pub(crate) mod streams_reset;
mod tokens;
mod topics;
mod transactions;
mod users;

use crate::client::Client;
pub use acls::{AuthorizedOperations, QuotaEntity};
pub use broker_status::BrokerStatus;
pub use cluster::{
    ClusterDescription, ControllerEndpoint, FeatureLevel, LogDirDescription, LogDirReplica,
    ProducerDescription, QuorumDescription, QuorumReplica, SupportedApi,
};
pub use configs::{ConfigEntry, ConfigResource, ConfigSource, ConfigSynonym, ListOperation};
pub use groups::{
    CommittedOffset, DescribeGroupOptions, GroupDescription, GroupLag, GroupMember, ListedGroup,
    NextRecord, OffsetWithOrigin, ShareOffset, TopicPartition,
};
pub(crate) use groups::{OffsetToCommit, group_by_topic};
pub use hanging_transactions::HangingTransaction;
pub use mirrors::MirrorChange;
pub use reassignment::{ElectionOutcome, PartitionFailure, Reassignment};
pub use tokens::DelegationToken;
pub use topics::{CreatedTopic, NewTopic};
pub use transactions::{ListedTransaction, TransactionDescription};

/// Sends admin requests through a client.
///
/// # Examples
///
/// Create a topic unless it exists:
///
/// ```no_run
/// use thalweg_client::{Admin, ErrorCode, NewTopic};
///
/// # async fn example(client: thalweg_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let admin = Admin::new(client);
/// let topic = NewTopic { name: "orders".into(), partitions: Some(3), ..Default::default() };
/// match admin.create_topic(&topic, false).await {
///     Ok(created) => println!("created {} partitions", created.partitions),
///     Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => println!("the topic exists"),
///     Err(error) => return Err(error.into()),
/// }
/// # Ok(())
/// # }
/// ```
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
