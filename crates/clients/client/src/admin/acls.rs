//! ACLs, client quotas, and the client's own authorized operations.

use super::{Admin, ConfigResource};
use crate::error::Error;
use authorizer::{
    Acl, AclFilter, Authorizer, Operation, Resource, ResourceType, SuperUsers, TopicOrigins,
};
use protocol::messages::alter_client_quotas_request::{self as quota, AlterClientQuotasRequest};
use protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use protocol::messages::describe_acls_request::DescribeAclsRequest;
use protocol::messages::describe_client_quotas_request::DescribeClientQuotasRequest;
use protocol::messages::describe_cluster_request::DescribeClusterRequest;
use protocol::messages::describe_user_scram_credentials_request::DescribeUserScramCredentialsRequest;
use protocol::messages::describe_user_scram_credentials_response::CredentialInfo;
use protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::ErrorCode;

/// A quota entity: pairs of entity type, such as `user`, and name. A name of `None` means the default entity.
pub type QuotaEntity = Vec<(String, Option<String>)>;

fn to_cow(text: &str) -> Cow<'_, str> {
    Cow::Borrowed(text)
}

/// The operations that a client is authorized to perform on a resource (KIP-430).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuthorizedOperations(i32);

impl AuthorizedOperations {
    /// Returns whether `operation` is authorized.
    #[must_use]
    pub fn allow(self, operation: Operation) -> bool {
        // If the client has no permissions, the broker returns `i32::MIN` instead of a bit set, so treat negative
        // values as "nothing is allowed".
        self.0 > 0 && self.0 & (1 << operation.code()) != 0
    }
}

impl Admin {
    /// Returns this client's authorized operations on each topic, in the order given. The topics need not exist.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn topic_authorized_operations(
        &self,
        names: &[&str],
    ) -> Result<Vec<AuthorizedOperations>, Error> {
        let topics = names.iter().map(|name| MetadataRequestTopic {
            name: Some(Cow::Borrowed(*name)),
            ..MetadataRequestTopic::default()
        });
        let request = MetadataRequest {
            topics: Some(topics.collect()),
            include_topic_authorized_operations: true,
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let attempt = async || {
            let channel = self.client.any_channel().await?;
            // Version 8 is the first that reports authorized operations.
            let version = channel.negotiate_version::<MetadataRequest<'_>>(8..=i16::MAX)?;
            let frame = channel.send(&request, version).await?;
            let response = frame.decode()?;
            let request_topic = |name: &&str| {
                let found = response
                    .topics
                    .iter()
                    .find(|topic| topic.name.as_deref() == Some(*name));
                AuthorizedOperations(found.map_or(0, |topic| topic.topic_authorized_operations))
            };
            Ok(names.iter().map(request_topic).collect())
        };
        self.client
            .with_retries("cannot describe authorized operations", attempt)
            .await
    }

    /// Returns this client's authorized operations on the cluster.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn cluster_authorized_operations(&self) -> Result<AuthorizedOperations, Error> {
        let request = DescribeClusterRequest {
            include_cluster_authorized_operations: true,
            ..DescribeClusterRequest::default()
        };
        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.any_channel().await?, &request)
                .await?;
            let response = frame.decode()?;
            Error::check_error_code(
                "cannot describe authorized operations",
                response.error_code,
                response.error_message.as_deref(),
            )?;
            Ok(AuthorizedOperations(response.cluster_authorized_operations))
        };
        self.client
            .with_retries("cannot describe authorized operations", attempt)
            .await
    }

    /// Lists the SCRAM users and the mechanisms that each can authenticate with (KIP-554).
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn scram_users(&self) -> Result<Vec<(String, Vec<String>)>, Error> {
        // Both null and an empty list select all users, but Kafka reports a denial only for the empty list.
        let request = DescribeUserScramCredentialsRequest {
            users: Some(Vec::new()),
            ..Default::default()
        };
        let context = "cannot list users";
        let mechanism = |info: &CredentialInfo| match info.mechanism {
            1 => "SCRAM-SHA-256".to_owned(),
            2 => "SCRAM-SHA-512".to_owned(),
            other => format!("mechanism {other}"),
        };
        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.any_channel().await?, &request)
                .await?;
            let response = frame.decode()?;
            Error::check_error_code(
                context,
                response.error_code,
                response.error_message.as_deref(),
            )?;
            let users = response.results.iter();
            Ok(users
                .map(|user| {
                    (
                        user.user.to_string(),
                        user.credential_infos.iter().map(mechanism).collect(),
                    )
                })
                .collect())
        };
        self.client.with_retries(context, attempt).await
    }

    /// Returns the ACLs that match a filter.
    ///
    /// # Errors
    /// Fails if the broker rejects the request or has no authorizer.
    pub async fn acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, Error> {
        let deletion_filter = to_delete_acls_filter(filter);
        let request = DescribeAclsRequest {
            resource_type_filter: deletion_filter.resource_type_filter,
            resource_name_filter: deletion_filter.resource_name_filter,
            pattern_type_filter: deletion_filter.pattern_type_filter,
            principal_filter: deletion_filter.principal_filter,
            host_filter: deletion_filter.host_filter,
            operation: deletion_filter.operation,
            permission_type: deletion_filter.permission_type,
            ..DescribeAclsRequest::default()
        };
        let context = "cannot describe ACLs";
        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.any_channel().await?, &request)
                .await?;
            let response = frame.decode()?;
            Error::check_error_code(
                context,
                response.error_code,
                response.error_message.as_deref(),
            )?;
            let resources = response.resources.iter();
            let acls =
                resources.flat_map(|resource| resource.acls.iter().map(move |acl| (resource, acl)));
            let acls = acls.filter_map(|(resource, acl)| {
                let codes = [
                    resource.resource_type,
                    resource.pattern_type,
                    acl.operation,
                    acl.permission_type,
                ];
                Acl::from_codes(codes, &resource.resource_name, &acl.principal, &acl.host)
            });
            Ok(acls.collect())
        };
        self.client.with_retries(context, attempt).await
    }

    /// Builds an in-process copy of the cluster's authorizer from the cluster's ACLs and the configs of one broker. The
    /// returned flag is false if that broker did not report its `super.users` config, in which case the authorizer has
    /// no super users.
    ///
    /// # Errors
    /// Fails if the broker rejects the request or has no authorizer.
    pub async fn build_authorizer(&self) -> Result<(Authorizer, bool), Error> {
        let acls: Vec<Arc<Acl>> = self
            .acls(&AclFilter::MATCH_ALL)
            .await?
            .into_iter()
            .map(Arc::new)
            .collect();
        let node = self.client.metadata().brokers.keys().next().copied();
        let configs = self.describe_configs(&ConfigResource::Broker(node)).await?;
        let value = |name: &str| {
            configs
                .iter()
                .find(|entry| entry.name == name)
                .and_then(|entry| entry.value.as_deref())
        };
        let super_users = value("super.users");
        let parsed = SuperUsers::parse(super_users.unwrap_or_default())
            .map_err(|error| Error::Invalid(error.into()))?;
        let allow_if_no_acl = value("allow.everyone.if.no.acl.found") == Some("true");
        Ok((
            Authorizer::new(Arc::new(parsed), allow_if_no_acl, &acls),
            super_users.is_some(),
        ))
    }

    /// Returns a copy of `authorizer` that also applies the config `thalweg.acl.derived.from` of `resource`. The config
    /// is left out if the resource is not an existing topic whose configs this client may describe.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn with_topic_origins(
        &self,
        authorizer: &Authorizer,
        resource: Resource<'_>,
    ) -> Result<Authorizer, Error> {
        if resource.resource_type != ResourceType::Topic {
            return Ok(authorizer.clone());
        }

        let topic = resource.name.to_owned();
        let configs = match self
            .describe_configs(&ConfigResource::Topic(topic.clone()))
            .await
        {
            Ok(configs) => configs,
            Err(error) => match error.code() {
                Some(
                    ErrorCode::UnknownTopicOrPartition
                    | ErrorCode::InvalidTopicException
                    | ErrorCode::TopicAuthorizationFailed,
                ) => Vec::new(),
                _ => return Err(error),
            },
        };

        let config = configs
            .into_iter()
            .find(|config| config.name == "thalweg.acl.derived.from");
        let list = config.and_then(|config| config.value).unwrap_or_default();
        let listed = list
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty());

        let origins = TopicOrigins::from([(topic, listed.map(str::to_owned).collect())]);
        Ok(authorizer.with_topic_origins(Arc::new(origins)))
    }

    /// Creates ACLs. Those that already exist are unchanged.
    ///
    /// # Errors
    /// Fails if the broker rejects any ACL. The others may still have been created.
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<(), Error> {
        let creation = |acl: &Acl| AclCreation {
            resource_type: acl.resource_type.code(),
            resource_name: Cow::Owned(acl.name.to_string()),
            resource_pattern_type: acl.pattern.code(),
            principal: Cow::Owned(acl.principal.to_string()),
            host: Cow::Owned(acl.host.to_string()),
            operation: acl.operation.code(),
            permission_type: acl.permission.code(),
            ..AclCreation::default()
        };
        let request = CreateAclsRequest {
            creations: acls.iter().map(creation).collect(),
            ..CreateAclsRequest::default()
        };
        let context = "cannot create the ACL";
        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.controller_channel().await?, &request)
                .await?;
            let response = frame.decode()?;
            let mut results = response.results.iter();
            results.try_for_each(|result| {
                Error::check_error_code(context, result.error_code, result.error_message.as_deref())
            })
        };
        self.client.with_retries(context, attempt).await
    }

    /// Deletes the ACLs that match a filter and returns them.
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn delete_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, Error> {
        let request = DeleteAclsRequest {
            filters: vec![to_delete_acls_filter(filter)],
            ..DeleteAclsRequest::default()
        };
        let context = "cannot delete ACLs";
        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.controller_channel().await?, &request)
                .await?;
            let response = frame.decode()?;
            let mut removed = Vec::new();
            for result in &response.filter_results {
                Error::check_error_code(
                    context,
                    result.error_code,
                    result.error_message.as_deref(),
                )?;
                for acl in &result.matching_acls {
                    let codes = [
                        acl.resource_type,
                        acl.pattern_type,
                        acl.operation,
                        acl.permission_type,
                    ];
                    removed.extend(Acl::from_codes(
                        codes,
                        &acl.resource_name,
                        &acl.principal,
                        &acl.host,
                    ));
                }
            }
            Ok(removed)
        };
        self.client.with_retries(context, attempt).await
    }

    /// Returns all client quotas: each entity with its quota names and values.
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn quotas(&self) -> Result<Vec<(QuotaEntity, BTreeMap<String, f64>)>, Error> {
        let context = "cannot describe quotas";
        let attempt = async || {
            let request = DescribeClientQuotasRequest::default();
            let frame = self
                .client
                .send(&self.client.any_channel().await?, &request)
                .await?;
            let response = frame.decode()?;
            Error::check_error_code(
                context,
                response.error_code,
                response.error_message.as_deref(),
            )?;
            let entries = response.entries.into_iter().flatten().map(|entry| {
                let name = |name: Cow<'_, str>| name.into_owned();
                let entity = entry
                    .entity
                    .into_iter()
                    .map(|part| (name(part.entity_type), part.entity_name.map(name)));
                let values = entry
                    .values
                    .into_iter()
                    .map(|value| (name(value.key), value.value));
                (entity.collect(), values.collect())
            });
            Ok(entries.collect())
        };
        self.client.with_retries(context, attempt).await
    }

    /// Sets client quotas. A value of `None` removes a quota.
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn alter_quotas(
        &self,
        entity: &QuotaEntity,
        changes: &BTreeMap<String, Option<f64>>,
    ) -> Result<(), Error> {
        let part = |(kind, name): &(String, Option<String>)| quota::EntityData {
            entity_type: Cow::Owned(kind.clone()),
            entity_name: name.clone().map(Cow::Owned),
            ..quota::EntityData::default()
        };
        let change = |(name, value): (&String, &Option<f64>)| quota::OpData {
            key: Cow::Owned(name.clone()),
            value: value.unwrap_or_default(),
            remove: value.is_none(),
            ..quota::OpData::default()
        };
        let entry = quota::EntryData {
            entity: entity.iter().map(part).collect(),
            ops: changes.iter().map(change).collect(),
            ..quota::EntryData::default()
        };
        let request = AlterClientQuotasRequest {
            entries: vec![entry],
            ..AlterClientQuotasRequest::default()
        };
        let context = "cannot alter the quota";
        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.controller_channel().await?, &request)
                .await?;
            let response = frame.decode()?;
            let mut entries = response.entries.iter();
            entries.try_for_each(|entry| {
                Error::check_error_code(context, entry.error_code, entry.error_message.as_deref())
            })
        };
        self.client.with_retries(context, attempt).await
    }
}

/// Converts an ACL filter to the filter type used in a DeleteAcls request.
fn to_delete_acls_filter(filter: &AclFilter) -> DeleteAclsFilter<'_> {
    const MATCH_ANY: i8 = 1;
    DeleteAclsFilter {
        resource_type_filter: filter
            .resource_type
            .map_or(MATCH_ANY, authorizer::ResourceType::code),
        resource_name_filter: filter.name.as_deref().map(to_cow),
        pattern_type_filter: filter.pattern.code(),
        principal_filter: filter.principal.as_deref().map(to_cow),
        host_filter: filter.host.as_deref().map(to_cow),
        operation: filter
            .operation
            .map_or(MATCH_ANY, authorizer::Operation::code),
        permission_type: filter
            .permission
            .map_or(MATCH_ANY, authorizer::Permission::code),
        ..DeleteAclsFilter::default()
    }
}
