//! ACLs, client quotas, and the client's own authorized operations.

use super::{Admin, ConfigEntry, ConfigResource};
use crate::error::Error;
use authorizer::{
    Acl, AclFilter, Authorizer, Operation, Resource, ResourceType, SuperUsers, TopicOrigins,
};
use protocol::messages::alter_client_quotas_request::{self as quota, AlterClientQuotasRequest};
use protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use protocol::messages::delete_acls_response::DeleteAclsMatchingAcl;
use protocol::messages::describe_acls_request::DescribeAclsRequest;
use protocol::messages::describe_acls_response::DescribeAclsResource;
use protocol::messages::describe_client_quotas_request::DescribeClientQuotasRequest;
use protocol::messages::describe_client_quotas_response::EntryData;
use protocol::messages::describe_cluster_request::DescribeClusterRequest;
use protocol::messages::describe_groups_request::DescribeGroupsRequest;
use protocol::messages::describe_user_scram_credentials_request::DescribeUserScramCredentialsRequest;
use protocol::messages::describe_user_scram_credentials_response::CredentialInfo;
use protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use protocol::messages::metadata_response::MetadataResponse;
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

            Ok(names
                .iter()
                .map(|name| operations_on_topic(&response, name))
                .collect())
        };

        self.client
            .with_retries("cannot describe authorized operations", attempt)
            .await
    }

    /// Returns this client's authorized operations on a group of any type. The group need not exist.
    ///
    /// # Errors
    /// Fails if the client may not describe the group, or if its coordinator does not respond.
    pub async fn group_authorized_operations(
        &self,
        group: &str,
    ) -> Result<AuthorizedOperations, Error> {
        let context = format!("cannot describe authorized operations on group {group}");
        let request = DescribeGroupsRequest {
            groups: vec![Cow::Borrowed(group)],
            include_authorized_operations: true,
            ..DescribeGroupsRequest::default()
        };

        let attempt = async || {
            let (channel, _) = self.connect_to_coordinator(group).await?;
            // Version 3 is the first that reports authorized operations. From version 6 on, the response has an error
            // instead of them, unless the group is a classic one.
            let version = channel.negotiate_version::<DescribeGroupsRequest<'_>>(3..=5)?;
            let frame = channel.send(&request, version).await?;
            let response = frame.decode()?;

            let Some(described) = response.groups.first() else {
                return Err(Error::empty_response(&context));
            };
            Error::check_error_code(&context, described.error_code, None)?;
            Ok(AuthorizedOperations(described.authorized_operations))
        };

        self.client.with_retries(&context, attempt).await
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
        let users = self.scram_iterations().await?.into_iter();
        Ok(users
            .map(|(user, credentials)| (user, credentials.into_keys().collect()))
            .collect())
    }

    /// Returns the iteration count of each SCRAM credential, by user and mechanism.
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn scram_iterations(&self) -> Result<BTreeMap<String, BTreeMap<String, i32>>, Error> {
        // Both null and an empty list select all users, but Kafka reports a denial only for the empty list.
        let request = DescribeUserScramCredentialsRequest {
            users: Some(Vec::new()),
            ..Default::default()
        };
        let context = "cannot list users";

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

            let mut users = BTreeMap::new();
            for result in &response.results {
                let credentials = result.credential_infos.iter();
                let iterations = credentials.map(|info| (mechanism_name(info), info.iterations));
                users.insert(result.user.to_string(), iterations.collect());
            }
            Ok(users)
        };

        self.client.with_retries(context, attempt).await
    }

    /// Returns the ACLs that match a filter.
    ///
    /// # Errors
    /// Fails if the broker rejects the request or has no authorizer.
    pub async fn acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, Error> {
        // DescribeAcls has the same filter fields as DeleteAcls, so the conversion is shared.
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

            Ok(response.resources.iter().flat_map(resource_acls).collect())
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
        let acls = self.acls(&AclFilter::MATCH_ALL).await?;
        let acls: Vec<Arc<Acl>> = acls.into_iter().map(Arc::new).collect();

        let node = self.client.metadata().brokers.keys().next().copied();
        let configs = self.describe_configs(&ConfigResource::Broker(node)).await?;

        let super_users_config = config_value(&configs, "super.users");
        let super_users = SuperUsers::parse(super_users_config.unwrap_or_default())
            .map_err(|error| Error::Invalid(error.into()))?;
        let allow_if_no_acl =
            config_value(&configs, "allow.everyone.if.no.acl.found") == Some("true");

        let authorizer = Authorizer::new(Arc::new(super_users), allow_if_no_acl, &acls);
        Ok((authorizer, super_users_config.is_some()))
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

        let list = config_value(&configs, "thalweg.acl.derived.from").unwrap_or_default();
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

            for result in &response.results {
                let message = result.error_message.as_deref();
                Error::check_error_code(context, result.error_code, message)?;
            }
            Ok(())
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
                removed.extend(result.matching_acls.iter().filter_map(deleted_acl));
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

            let entries = response.entries.unwrap_or_default();
            Ok(entries.into_iter().map(entity_quotas).collect())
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
        self.send_quota_changes(entity, changes, false).await
    }

    /// Checks that [`Admin::alter_quotas`] would succeed, without changing anything.
    ///
    /// # Errors
    /// Fails if the broker would reject the changes.
    pub async fn validate_quotas(
        &self,
        entity: &QuotaEntity,
        changes: &BTreeMap<String, Option<f64>>,
    ) -> Result<(), Error> {
        self.send_quota_changes(entity, changes, true).await
    }

    async fn send_quota_changes(
        &self,
        entity: &QuotaEntity,
        changes: &BTreeMap<String, Option<f64>>,
        validate_only: bool,
    ) -> Result<(), Error> {
        let mut entry = quota::EntryData::default();
        for (entity_type, name) in entity {
            entry.entity.push(quota::EntityData {
                entity_type: Cow::Owned(entity_type.clone()),
                entity_name: name.clone().map(Cow::Owned),
                ..quota::EntityData::default()
            });
        }
        for (name, value) in changes {
            entry.ops.push(quota::OpData {
                key: Cow::Owned(name.clone()),
                value: value.unwrap_or_default(),
                remove: value.is_none(),
                ..quota::OpData::default()
            });
        }

        let request = AlterClientQuotasRequest {
            entries: vec![entry],
            validate_only,
            ..AlterClientQuotasRequest::default()
        };

        let context = "cannot alter the quota";
        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.controller_channel().await?, &request)
                .await?;
            let response = frame.decode()?;

            for result in &response.entries {
                let message = result.error_message.as_deref();
                Error::check_error_code(context, result.error_code, message)?;
            }
            Ok(())
        };

        self.client.with_retries(context, attempt).await
    }
}

/// Returns the authorized operations on a topic, which are none if the response omits it.
fn operations_on_topic(response: &MetadataResponse<'_>, name: &str) -> AuthorizedOperations {
    let mut topics = response.topics.iter();

    match topics.find(|topic| topic.name.as_deref() == Some(name)) {
        Some(topic) => AuthorizedOperations(topic.topic_authorized_operations),
        None => AuthorizedOperations::default(),
    }
}

fn mechanism_name(credential: &CredentialInfo) -> String {
    match credential.mechanism {
        1 => "SCRAM-SHA-256".to_owned(),
        2 => "SCRAM-SHA-512".to_owned(),
        other => format!("mechanism {other}"),
    }
}

/// Returns the ACLs of a resource, without those whose codes this client does not know.
fn resource_acls(resource: &DescribeAclsResource<'_>) -> Vec<Acl> {
    let acls = resource.acls.iter().filter_map(|acl| {
        let codes = [
            resource.resource_type,
            resource.pattern_type,
            acl.operation,
            acl.permission_type,
        ];
        Acl::from_codes(codes, &resource.resource_name, &acl.principal, &acl.host)
    });
    acls.collect()
}

fn deleted_acl(acl: &DeleteAclsMatchingAcl<'_>) -> Option<Acl> {
    let codes = [
        acl.resource_type,
        acl.pattern_type,
        acl.operation,
        acl.permission_type,
    ];
    Acl::from_codes(codes, &acl.resource_name, &acl.principal, &acl.host)
}

fn config_value<'a>(configs: &'a [ConfigEntry], name: &str) -> Option<&'a str> {
    let entry = configs.iter().find(|entry| entry.name == name)?;
    entry.value.as_deref()
}

fn entity_quotas(entry: EntryData<'_>) -> (QuotaEntity, BTreeMap<String, f64>) {
    let mut entity = QuotaEntity::new();
    for part in entry.entity {
        let name = part.entity_name.map(Cow::into_owned);
        entity.push((part.entity_type.into_owned(), name));
    }

    let mut quotas = BTreeMap::new();
    for quota in entry.values {
        quotas.insert(quota.key.into_owned(), quota.value);
    }

    (entity, quotas)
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
