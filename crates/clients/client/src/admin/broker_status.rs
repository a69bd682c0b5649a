//! A broker's version and recent history, which Thalweg brokers report in tagged fields of DescribeCluster.

use super::Admin;
use crate::client::PoolId;
use crate::error::Error;
use protocol::broker_history::BrokerHistory;
use protocol::custom_tagged_fields::{BROKER_HISTORY_TAG, NODE_VERSION_TAG};
use protocol::messages::describe_cluster_request::DescribeClusterRequest;
use protocol::wire::UnknownTags;

/// The status that a Thalweg broker reports. It is empty for an Apache Kafka broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerStatus {
    /// The Thalweg version, such as `0.1.0`.
    pub version: Option<String>,
    /// The broker's samples. `None` also if the user may not describe the cluster.
    pub history: Option<BrokerHistory>,
}

impl Admin {
    /// Returns a broker's version, and its samples of the last `period_ms` milliseconds (at most one day).
    ///
    /// # Errors
    /// Fails if the broker does not respond.
    pub async fn broker_status(&self, node: i32, period_ms: i64) -> Result<BrokerStatus, Error> {
        let channel = self.client.channel(PoolId::SHARED, node).await?;
        // Brokers before Kafka 2.8 do not support DescribeCluster.
        let Ok(version) = channel.negotiate_version::<DescribeClusterRequest>(0..=i16::MAX) else {
            return Ok(BrokerStatus::default());
        };

        let mut unknown_tags = UnknownTags::single(NODE_VERSION_TAG, Vec::new());
        unknown_tags.push(BROKER_HISTORY_TAG, period_ms.to_be_bytes().to_vec());
        let request = DescribeClusterRequest {
            unknown_tags,
            ..DescribeClusterRequest::default()
        };

        let frame = channel.send(&request, version).await?;
        let response = frame.decode()?;
        Error::check_error_code(
            "cannot describe the cluster",
            response.error_code,
            response.error_message.as_deref(),
        )?;

        let tags = &response.unknown_tags;
        Ok(BrokerStatus {
            version: tags
                .get(NODE_VERSION_TAG)
                .map(|text| String::from_utf8_lossy(text).into_owned()),
            history: tags.get(BROKER_HISTORY_TAG).and_then(BrokerHistory::decode),
        })
    }
}
