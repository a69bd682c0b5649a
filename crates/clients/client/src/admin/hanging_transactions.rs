//! Finds and aborts hanging transactions (KIP-664). A hanging transaction is open in a partition but unknown to any
//! coordinator, and blocks `read_committed` consumers forever.
//!
//! ListTransactions silently omits the IDs that the user may not describe, and those whose coordinator is offline or
//! moving. A transaction's absence therefore proves something only if neither applies to any ID. Its age proves
//! nothing: producers choose their timestamps, and a two-phase commit (KIP-939) never times out.

use super::{Admin, ProducerDescription};
use crate::acl::{Acl, AclFilter, PatternType, ResourceType};
use crate::client::PoolId;
use crate::error::Error;
use crate::metadata::PartitionMetadata;
use protocol::messages::describe_producers_request::{DescribeProducersRequest, TopicRequest};
use protocol::messages::describe_producers_response::PartitionResponse;
use protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::ErrorCode;

/// The topic whose partitions' leaders are the transaction coordinators.
const TRANSACTION_TOPIC: &str = "__transaction_state";

/// A transaction that is open in a partition but unknown to any coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HangingTransaction {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The producer that left the transaction open.
    pub producer: ProducerDescription,
}

impl Admin {
    /// Finds the hanging transactions in `partitions` whose last write was before `before_ms` (milliseconds since the
    /// Unix epoch).
    ///
    /// # Errors
    /// Fails if a leader or coordinator does not respond. If a transaction appears to hang, also returns:
    /// - an authorization error, unless you may describe the cluster, `__transaction_state` and all transactional IDs;
    /// - COORDINATOR_NOT_AVAILABLE, if a transaction coordinator is offline or moves during the search.
    pub async fn find_hanging_transactions(
        &self,
        partitions: &[(String, i32)],
        before_ms: i64,
    ) -> Result<Vec<HangingTransaction>, Error> {
        let suspects = self
            .find_unlisted_transactions(partitions, before_ms)
            .await?;
        if suspects.is_empty() {
            return Ok(suspects);
        }

        check_may_describe_all(self).await?;
        let coordinators_before = describe_coordinators(self).await?;

        // During the first search, a suspect may have completed, or been hidden by an ACL that has since been deleted.
        let mut hanging = self
            .find_unlisted_transactions(partitions, before_ms)
            .await?;
        hanging.retain(|transaction| suspects.contains(transaction));

        let coordinators_after = describe_coordinators(self).await?;
        check_coordinators_stable(&coordinators_before, &coordinators_after)?;

        Ok(hanging)
    }

    /// Returns the inactive transactions of `partitions` that no coordinator reports to this user as open.
    async fn find_unlisted_transactions(
        &self,
        partitions: &[(String, i32)],
        before_ms: i64,
    ) -> Result<Vec<HangingTransaction>, Error> {
        let suspects = self
            .find_inactive_transactions(partitions, before_ms)
            .await?;
        if suspects.is_empty() {
            return Ok(Vec::new());
        }

        let transactions = self.list_transactions(&[]).await?;

        let mut unlisted = Vec::new();
        for suspect in suspects {
            let producer_id = suspect.producer.producer_id;
            let is_open_at_coordinator = match transactions
                .iter()
                .find(|listed| listed.producer_id == producer_id)
            {
                Some(listed) => self.is_in_open_transaction(&listed.id, &suspect).await?,
                None => false,
            };

            if !is_open_at_coordinator {
                unlisted.push(suspect);
            }
        }
        Ok(unlisted)
    }

    /// Returns the open transactions of `partitions` whose producers have written nothing since `before_ms`.
    async fn find_inactive_transactions(
        &self,
        partitions: &[(String, i32)],
        before_ms: i64,
    ) -> Result<Vec<HangingTransaction>, Error> {
        let idle = self.partitions_without_transactions(partitions).await;

        let mut inactive = Vec::new();
        for key in partitions {
            if idle.contains(key) {
                continue;
            }

            let (topic, partition) = key;
            for producer in self.describe_producers(topic, *partition).await? {
                let is_open = producer.transaction_start_offset >= 0;
                if is_open && producer.last_timestamp_ms < before_ms {
                    inactive.push(HangingTransaction {
                        topic: topic.clone(),
                        partition: *partition,
                        producer,
                    });
                }
            }
        }
        Ok(inactive)
    }

    /// Returns whether `suspect` is part of the transaction that the coordinator has open for transactional ID `id`.
    async fn is_in_open_transaction(
        &self,
        id: &str,
        suspect: &HangingTransaction,
    ) -> Result<bool, Error> {
        let transaction = match self.describe_transaction(id).await {
            Ok(transaction) => transaction,
            Err(error) if error.code() == Some(ErrorCode::TransactionalIdNotFound) => {
                return Ok(false);
            }
            Err(error) => return Err(error),
        };

        let is_same_producer = transaction.producer_id == suspect.producer.producer_id;
        let partition = (suspect.topic.clone(), suspect.partition);
        Ok(is_same_producer && transaction.partitions.contains(&partition))
    }

    /// Returns the partitions for which their leaders report no open transaction, with one request per leader.
    async fn partitions_without_transactions(
        &self,
        partitions: &[(String, i32)],
    ) -> BTreeSet<(String, i32)> {
        let metadata = self.client.metadata();
        let mut by_leader: BTreeMap<i32, BTreeMap<&str, Vec<i32>>> = BTreeMap::new();
        for (topic, partition) in partitions {
            let Some(topic_metadata) = metadata.topics.get(topic) else {
                continue;
            };
            let index = usize::try_from(*partition).unwrap_or(usize::MAX);
            let Some(partition_metadata) = topic_metadata.partitions.get(index) else {
                continue;
            };

            if let Some(leader) = partition_metadata.known_leader() {
                let topics = by_leader.entry(leader).or_default();
                topics.entry(topic).or_default().push(*partition);
            }
        }

        let mut idle = BTreeSet::new();
        for (leader, topics) in by_leader {
            // The caller describes each partition that is not returned on its own, and so retries or reports an error.
            if let Ok(partitions) = self.idle_partitions_of_leader(leader, topics).await {
                idle.extend(partitions);
            }
        }
        idle
    }

    /// Returns those of a leader's partitions that have no open transaction, with one request and no retries.
    async fn idle_partitions_of_leader(
        &self,
        leader: i32,
        topics: BTreeMap<&str, Vec<i32>>,
    ) -> Result<Vec<(String, i32)>, Error> {
        let mut request = DescribeProducersRequest::default();
        for (name, partition_indexes) in topics {
            request.topics.push(TopicRequest {
                name: Cow::Borrowed(name),
                partition_indexes,
                ..TopicRequest::default()
            });
        }

        let channel = self.client.channel(PoolId::SHARED, leader).await?;
        let frame = self.client.send(&channel, &request).await?;
        let response = frame.decode()?;

        let mut idle = Vec::new();
        for topic in &response.topics {
            for partition in &topic.partitions {
                if partition.error_code == 0 && !has_open_transaction(partition) {
                    idle.push((topic.name.to_string(), partition.partition_index));
                }
            }
        }
        Ok(idle)
    }

    /// Aborts a transaction in one partition by writing the marker directly, bypassing the coordinator.
    ///
    /// # Errors
    /// Fails if the leader rejects the marker. The error is INVALID_PRODUCER_EPOCH if the producer has written with a
    /// newer epoch.
    pub async fn abort_in_partition(&self, hanging: &HangingTransaction) -> Result<(), Error> {
        let HangingTransaction {
            topic,
            partition,
            producer,
        } = hanging;
        let context = format!(
            "cannot abort the transaction of producer {} in {topic}-{partition}",
            producer.producer_id
        );

        let marker = WritableTxnMarker {
            producer_id: producer.producer_id,
            producer_epoch: i16::try_from(producer.producer_epoch).unwrap_or(i16::MAX),
            transaction_result: false,
            topics: vec![WritableTxnMarkerTopic {
                name: Cow::Borrowed(topic),
                partition_indexes: vec![*partition],
                ..WritableTxnMarkerTopic::default()
            }],
            // The coordinator epoch is -1 if this producer has never had a transaction marker written to the partition.
            // Send 0 in that case.
            coordinator_epoch: producer.coordinator_epoch.max(0),
            ..WritableTxnMarker::default()
        };
        let request = WriteTxnMarkersRequest {
            markers: vec![marker],
            ..WriteTxnMarkersRequest::default()
        };

        let send = async |channel| {
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;

            let topics = response.markers.iter().flat_map(|marker| &marker.topics);
            let result = topics.flat_map(|topic| &topic.partitions).next();
            let result = result.ok_or_else(|| Error::empty_response(&context))?;
            Error::check_error_code(&*context, result.error_code, None)
        };

        self.client
            .send_to_leader(&context, topic, *partition, send)
            .await
    }
}

fn has_open_transaction(partition: &PartitionResponse<'_>) -> bool {
    let mut producers = partition.active_producers.iter();
    producers.any(|producer| producer.current_txn_start_offset >= 0)
}

/// Returns the partitions of `__transaction_state`, or none if the cluster has not created that topic.
async fn describe_coordinators(admin: &Admin) -> Result<Vec<PartitionMetadata>, Error> {
    let error = match admin.describe_topic(TRANSACTION_TOPIC).await {
        Ok(topic) => return Ok(topic.partitions),
        Err(error) => error,
    };

    match error.code() {
        Some(ErrorCode::UnknownTopicOrPartition) => Ok(Vec::new()),
        Some(code @ ErrorCode::TopicAuthorizationFailed) => {
            let permission = format!("DESCRIBE on the topic {TRANSACTION_TOPIC}");
            Err(missing_permission(code, &permission))
        }
        _ => Err(error),
    }
}

/// Fails unless every partition of `__transaction_state` had one leader throughout the search.
fn check_coordinators_stable(
    before: &[PartitionMetadata],
    after: &[PartitionMetadata],
) -> Result<(), Error> {
    for (index, partition) in after.iter().enumerate() {
        let has_leader = partition.leader >= 0;
        let has_same_leader = before.get(index).is_some_and(|earlier| {
            earlier.leader == partition.leader && earlier.leader_epoch == partition.leader_epoch
        });

        if !has_leader || !has_same_leader {
            return Err(Error::Broker {
                context: "cannot tell hanging transactions from healthy ones".to_owned(),
                code: ErrorCode::CoordinatorNotAvailable,
                message: Some(format!(
                    "{TRANSACTION_TOPIC}-{} has no stable leader: try again when the cluster is healthy",
                    partition.partition
                )),
            });
        }
    }
    Ok(())
}

/// Fails unless the user may describe every possible transactional ID.
///
/// The brokers decide each case, because a client does not know the principal and address that they see.
async fn check_may_describe_all(admin: &Admin) -> Result<(), Error> {
    let filter = AclFilter {
        resource_type: Some(ResourceType::TransactionalId),
        ..AclFilter::MATCH_ALL
    };
    let acls = match admin.acls(&filter).await {
        Ok(acls) => acls,
        Err(error) => match error.code() {
            Some(ErrorCode::SecurityDisabled) => return Ok(()),
            Some(code @ ErrorCode::ClusterAuthorizationFailed) => {
                let permission =
                    "DESCRIBE on the cluster, to check that no ACL hides a transactional ID";
                return Err(missing_permission(code, permission));
            }
            _ => return Err(error),
        },
    };

    for id in representative_ids(&acls) {
        check_may_describe(admin, &id).await?;
    }
    Ok(())
}

/// Fails unless the user may describe `id`, which need not exist.
async fn check_may_describe(admin: &Admin, id: &str) -> Result<(), Error> {
    let Err(error) = admin.describe_transaction(id).await else {
        return Ok(());
    };

    match error.code() {
        Some(ErrorCode::TransactionalIdNotFound) => Ok(()),
        Some(code @ ErrorCode::TransactionalIdAuthorizationFailed) => {
            let permission =
                format!("DESCRIBE on all transactional IDs, including IDs such as `{id}`");
            Err(missing_permission(code, &permission))
        }
        _ => Err(error),
    }
}

fn missing_permission(code: ErrorCode, permission: &str) -> Error {
    Error::Broker {
        context: format!("finding hanging transactions requires {permission}"),
        code,
        message: None,
    }
}

/// Returns IDs such that every possible transactional ID matches the same `acls` as one of them.
///
/// An ID either has a literal ACL, or matches the same ACLs as any other ID with the same longest prefixed ACL.
fn representative_ids(acls: &[Acl]) -> BTreeSet<String> {
    // The empty prefix stands for the IDs that match only wildcard ACLs, or none.
    let mut ids = BTreeSet::from([unnamed_id_with_prefix("", acls)]);

    for acl in acls {
        let id = match acl.pattern {
            PatternType::Literal => acl.name.to_string(),
            PatternType::Prefixed => unnamed_id_with_prefix(&acl.name, acls),
        };
        ids.insert(id);
    }
    ids
}

/// Returns an ID that starts with `prefix`, and that no ACL matches by its name or by a longer prefix.
fn unnamed_id_with_prefix(prefix: &str, acls: &[Acl]) -> String {
    let is_named = |id: &str| acls.iter().any(|acl| acl.name.starts_with(id));

    ('a'..=char::MAX)
        .map(|next| format!("{prefix}{next}"))
        .find(|id| !is_named(id))
        .expect("there are more characters than ACLs with one prefix")
}

#[cfg(test)]
mod tests {
    use super::{check_coordinators_stable, representative_ids};
    use crate::acl::{Acl, Operation, PatternType, Permission, ResourceType};
    use crate::metadata::PartitionMetadata;

    fn coordinator(leader: i32, leader_epoch: i32) -> [PartitionMetadata; 1] {
        [PartitionMetadata {
            partition: 0,
            leader,
            leader_epoch,
            replicas: vec![1, 2],
            isr: vec![1, 2],
            offline: Vec::new(),
        }]
    }

    #[test]
    fn search_counts_only_if_every_coordinator_stayed_online() {
        let online = coordinator(1, 5);
        let offline = coordinator(-1, 6);
        let moved_and_returned = coordinator(1, 7);

        assert!(check_coordinators_stable(&online, &online).is_ok());
        assert!(check_coordinators_stable(&[], &[]).is_ok());

        assert!(check_coordinators_stable(&offline, &offline).is_err());
        assert!(check_coordinators_stable(&offline, &moved_and_returned).is_err());
        assert!(check_coordinators_stable(&online, &moved_and_returned).is_err());
        assert!(check_coordinators_stable(&[], &online).is_err());
    }

    fn acl(pattern: PatternType, name: &str) -> Acl {
        Acl {
            resource_type: ResourceType::TransactionalId,
            name: name.into(),
            pattern,
            principal: "User:other".into(),
            host: "*".into(),
            operation: Operation::Write,
            permission: Permission::Allow,
        }
    }

    #[test]
    fn ids_outside_all_acls_are_represented() {
        assert_eq!(Vec::from_iter(representative_ids(&[])), ["a"]);
    }

    #[test]
    fn a_narrower_acl_does_not_mask_a_wider_one() {
        let acls = [
            acl(PatternType::Prefixed, "a"),
            acl(PatternType::Prefixed, "aa"),
            acl(PatternType::Literal, "ab"),
        ];

        let ids = Vec::from_iter(representative_ids(&acls));
        assert_eq!(ids, ["aaa", "ab", "ac", "b"]);
    }
}
