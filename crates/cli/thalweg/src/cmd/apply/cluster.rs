//! The requests of `thalweg apply`: reads a cluster's state, validates a change, and makes it.

use super::declaration::{Declaration, User};
use super::plan::{Change, ClusterState, ConfigChange, PasswordCheck, TopicState, UserState};
use crate::cmd::acl::check_new_acls;
use crate::cmd::unimplemented_configs::warn_if_unimplemented;
use crate::cmd::user::{ALL_HASHES, mechanism_name};
use auth::{Credentials, Mechanism, ScramHash};
use authorizer::{AclFilter, Operation};
use cli_common::output::Failure;
use client::{Admin, ConfigResource, ErrorCode, TopicMetadata};
use config::{CERTIFICATE_ONLY_USERS, Properties};
use network::{Channel, ChannelError, ChannelOptions, ConfigValues, UserLoginConfig};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The words with which Kafka and Thalweg reject a SCRAM password.
const WRONG_PASSWORD_MESSAGE: &str = "invalid credentials";

/// Reads the state of what is declared. Sends no request for an empty section, which thus needs no permission.
pub(super) async fn read_state(
    admin: &Admin,
    client_config: Properties,
    declaration: &Declaration,
) -> Result<ClusterState, Failure> {
    let mut state = ClusterState::default();

    if !declaration.topics.is_empty() {
        let declared: BTreeSet<&String> =
            declaration.topics.iter().map(|topic| &topic.name).collect();
        for topic in admin.list_topics().await? {
            if declared.contains(&topic.name) {
                let current = read_topic(admin, &topic).await?;
                state.topics.insert(topic.name, current);
            }
        }
    }

    if !declaration.quotas.is_empty() {
        for (mut entity, limits) in admin.quotas().await? {
            entity.sort();
            state.quotas.insert(entity, limits);
        }
    }

    if !declaration.acls.is_empty() {
        state.acls.extend(admin.acls(&AclFilter::MATCH_ALL).await?);
    }

    if !declaration.users.is_empty() {
        state.users = read_users(admin, client_config, &declaration.users).await?;
    }

    Ok(state)
}

async fn read_topic(admin: &Admin, topic: &TopicMetadata) -> Result<TopicState, Failure> {
    // A partition that is being reassigned lists both its old and its new replicas.
    let partitions = topic.partitions.iter();
    let replica_count = partitions.map(|partition| partition.replicas.len()).min();

    let mut state = TopicState {
        partitions: i32::try_from(topic.partitions.len())?,
        replication_factor: i16::try_from(replica_count.unwrap_or_default())?,
        configs: BTreeMap::new(),
        overrides: BTreeSet::new(),
    };

    let resource = ConfigResource::Topic(topic.name.clone());
    for entry in admin.describe_configs(&resource).await? {
        if entry.source.is_set_on(&resource) {
            state.overrides.insert(entry.name.clone());
        }
        if let Some(value) = entry.value {
            state.configs.insert(entry.name, value);
        }
    }
    Ok(state)
}

/// Returns the state of those `users` who exist.
async fn read_users(
    admin: &Admin,
    client_config: Properties,
    users: &[User],
) -> Result<BTreeMap<String, UserState>, Failure> {
    let existing = BTreeMap::from_iter(admin.scram_users().await?);
    let protocol = client_config.get("security.protocol").unwrap_or_default();
    let has_sasl = protocol.to_ascii_uppercase().starts_with("SASL_");
    let configs: ConfigValues =
        Arc::new(move |name: &str| client_config.get(name).map(str::to_owned));

    let mut states = BTreeMap::new();
    for user in users {
        let Some(names) = existing.get(&user.name) else {
            continue;
        };
        let mut mechanisms = ALL_HASHES.to_vec();
        mechanisms.retain(|hash| names.iter().any(|name| name == mechanism_name(*hash)));

        let password = if has_sasl {
            check_password(admin, &configs, user, &mechanisms).await?
        } else {
            PasswordCheck::Unverified
        };
        let state = UserState {
            mechanisms,
            password,
        };
        states.insert(user.name.clone(), state);
    }
    Ok(states)
}

/// Logs in as `user` with each of the `mechanisms`, because no request returns a credential to compare with.
async fn check_password(
    admin: &Admin,
    configs: &ConfigValues,
    user: &User,
    mechanisms: &[ScramHash],
) -> Result<PasswordCheck, Failure> {
    // Connect by an advertised name, because the broker's certificate need not include its IP address.
    let metadata = admin.client().metadata();
    let Some(broker) = metadata.brokers.values().next() else {
        return Err(Failure::msg(
            "cannot verify passwords: no broker is running",
        ));
    };
    let address = broker.address();

    let credentials = Credentials::Password {
        user: user.name.clone(),
        password: user.password.clone(),
        is_token: false,
    };

    let mut check = PasswordCheck::Unverified;
    for hash in mechanisms {
        let login = UserLoginConfig::new(Mechanism::Scram(*hash), Arc::clone(configs));
        let options = ChannelOptions {
            security: login.for_credentials(&credentials).map_err(Failure::msg)?,
            ..admin.client().options().channel.clone()
        };

        match Channel::connect(&address, options).await {
            Ok(_) => check = PasswordCheck::Accepted,
            Err(ChannelError::AuthenticationFailed { reason, .. }) => {
                if reason.contains(WRONG_PASSWORD_MESSAGE) {
                    return Ok(PasswordCheck::Rejected);
                }
                tracing::info!(user = %user.name, %reason, "cannot verify the password");
            }
            Err(error) => {
                let name = &user.name;
                let message = format!("cannot verify the password of user {name}: {error}");
                return Err(Failure::msg(message));
            }
        }
    }
    Ok(check)
}

/// Checks that the cluster would accept a change from this client, and warns about configs that have no effect.
pub(super) async fn validate(admin: &Admin, change: &Change) -> Result<(), Failure> {
    match change {
        Change::CreateTopic(topic) => {
            admin.create_topic(topic, true).await?;

            let resource = ConfigResource::Topic(topic.name.clone());
            let configs = topic.configs.iter();
            let values = configs.map(|(name, value)| (name.as_str(), value.as_str()));
            warn_if_unimplemented(admin, &resource, values).await
        }
        Change::SetConfigs { topic, configs } => {
            let changes = new_values(configs);
            admin.validate_topic_configs(topic, &changes).await?;

            let resource = ConfigResource::Topic(topic.clone());
            let values = configs.iter().map(|config| (&*config.name, &*config.to));
            warn_if_unimplemented(admin, &resource, values).await
        }
        Change::AddPartitions { topic, to, .. } => {
            Ok(admin.create_partitions(topic, *to, true).await?)
        }
        Change::SetQuotas { entity, limits } => {
            Ok(admin.validate_quotas(entity, &new_limits(limits)).await?)
        }
        // The requests for ACLs and credentials have no option to only validate.
        Change::CreateAcl(acl) => {
            check_new_acls(admin, std::slice::from_ref(acl)).await?;
            require_alter_cluster(admin).await
        }
        Change::CreateUser(user) | Change::SetPassword(user) => {
            require_alter_cluster(admin).await?;
            require_password_allowed(admin, &user.name).await
        }
    }
}

async fn require_alter_cluster(admin: &Admin) -> Result<(), Failure> {
    let operations = admin.cluster_authorized_operations().await?;
    if !operations.allow(Operation::Alter) {
        return Err(Failure::msg(
            "changing ACLs or users requires the operation ALTER on the cluster",
        ));
    }
    Ok(())
}

/// Fails if the name `user` is reserved for a certificate.
async fn require_password_allowed(admin: &Admin, user: &str) -> Result<(), Failure> {
    let broker = admin.client().metadata().brokers.keys().next().copied();
    let configs = match admin
        .describe_configs(&ConfigResource::Broker(broker))
        .await
    {
        Ok(configs) => configs,
        // Creating users does not require this permission, and the controller checks the name again.
        Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => return Ok(()),
        Err(error) => return Err(error.into()),
    };

    let mut entries = configs.iter();
    let reserved = entries.find(|entry| entry.name == CERTIFICATE_ONLY_USERS);
    if config::is_certificate_only_user(reserved.and_then(|entry| entry.value.as_deref()), user) {
        return Err(Failure::msg(format!(
            "user {user} is reserved for a certificate in {CERTIFICATE_ONLY_USERS}: choose another name"
        )));
    }
    Ok(())
}

pub(super) async fn execute(admin: &Admin, change: &Change) -> Result<(), client::Error> {
    match change {
        Change::CreateTopic(topic) => admin.create_topic(topic, false).await.map(drop),
        Change::SetConfigs { topic, configs } => {
            let resource = ConfigResource::Topic(topic.clone());
            admin.alter_configs(&resource, &new_values(configs)).await
        }
        Change::AddPartitions { topic, to, .. } => admin.create_partitions(topic, *to, false).await,
        Change::SetQuotas { entity, limits } => {
            admin.alter_quotas(entity, &new_limits(limits)).await
        }
        Change::CreateAcl(acl) => admin.create_acls(std::slice::from_ref(acl)).await,
        Change::CreateUser(user) | Change::SetPassword(user) => {
            let password = user.password.expose_secret();
            admin
                .replace_scram_password(&user.name, password, &user.mechanisms, &[])
                .await
        }
    }
}

fn new_values(configs: &[ConfigChange]) -> BTreeMap<String, Option<String>> {
    configs
        .iter()
        .map(|config| (config.name.clone(), Some(config.to.clone())))
        .collect()
}

fn new_limits(limits: &BTreeMap<String, f64>) -> BTreeMap<String, Option<f64>> {
    limits
        .iter()
        .map(|(name, limit)| (name.clone(), Some(*limit)))
        .collect()
}
