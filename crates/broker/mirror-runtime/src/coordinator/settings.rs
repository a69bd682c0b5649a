//! Copies the source's group configs and client quotas as [`SettingsPlanner`] decides.
//!
//! What the source does not show, or this cluster rejects, is a note. It loses no records, so it blocks no promotion.

use super::MirrorTask;
use crate::cluster::{Cluster, MirrorError, check_code, send};
use client::{Admin, Channel, ConfigResource};
use futures_util::{StreamExt, stream};
use mirror_coordinator::{
    SettingChanges, SettingOwner, Settings, SettingsPlanner, TopicRole, local_settings,
};
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use protocol::messages::list_config_resources_request::ListConfigResourcesRequest;
use std::collections::{BTreeMap, BTreeSet};
use types::ErrorCode;

const GROUP_RESOURCE_TYPE: i8 = 32;
const GROUP_CONFIG_SOURCE: i8 = 8;
const GROUPS_PER_REQUEST: usize = 200;
const MAX_CONCURRENT_CHANGES: usize = 16;
const QUOTA_OPT_OUT_HINT: &str = "To mirror without quotas, set quotas.include to an empty value";
/// The brokers write dead letters with the permissions of whoever has set these configs, which would be the mirror's.
const DEAD_LETTER_PREFIX: &str = "errors.deadletterqueue.";

/// The result of the last comparison of group configs and quotas.
#[derive(Default)]
pub(super) struct SettingsSync {
    pub(super) problems: Vec<String>,
    pub(super) notes: Vec<String>,
}

/// The group configs or the quotas of the source.
#[derive(Default)]
struct SourceSettings {
    values: Settings,
    /// Whether `values` has all of them. Otherwise a missing value may not have been removed.
    is_complete: bool,
    /// The groups whose configs are in `values`, even if it is not complete.
    described_groups: BTreeSet<String>,
    notes: Vec<String>,
}

impl MirrorTask {
    /// Makes the local group configs and quotas follow the source's.
    pub(super) async fn sync_settings(&mut self, source: &Cluster) {
        let mut sync = SettingsSync::default();

        if let Err(error) = self.copy_settings(source, &mut sync).await {
            let problem = format!("cannot copy group configs and quotas: {error}");
            sync.problems.push(problem);
        }
        self.settings = sync;
    }

    /// Reads the source's quotas and group configs, and applies the changes that make the local ones follow them.
    async fn copy_settings(
        &mut self,
        source: &Cluster,
        sync: &mut SettingsSync,
    ) -> Result<(), MirrorError> {
        let (quotas, configs) = futures_util::future::try_join(
            self.read_source_quotas(source),
            self.read_source_group_configs(source),
        )
        .await?;

        let image = self.manager.replicas.context.image();
        let local = local_settings(&image);
        let mut at_source = quotas.values;
        at_source.extend(configs.values);
        at_source.retain(|(owner, name), _| is_selected(&self.config, owner, name));
        sync.notes = [quotas.notes, configs.notes].concat();
        self.omit_dead_letter_configs(&mut at_source, &local, &mut sync.notes);

        // Once applications start to move, their settings are cleaned up at the source.
        let topics = self.topic_roles(&image)?;
        let following_groups = self.core.following_groups(&topics);
        let has_moved_topics = !self.mirror.departed.is_empty()
            || topics.values().any(|role| *role == TopicRole::Fenced);
        let config = &self.config;
        let follows = |owner: &SettingOwner, name: &str| {
            let is_current = match owner {
                SettingOwner::Quota(_) => quotas.is_complete && !has_moved_topics,
                SettingOwner::Group(id) => {
                    let is_read = configs.is_complete || configs.described_groups.contains(id);
                    is_read && (!has_moved_topics || following_groups.contains(id))
                }
            };
            is_current && is_selected(config, owner, name)
        };

        let planner = SettingsPlanner {
            local: &local,
            others: &self.state_topic.other_mirrors(self.mirror.id, &image),
            is_failback: config.is_failback,
            follows: &follows,
        };
        let plan = planner.plan(&at_source, &mut self.core.stored.copied);
        sync.notes.extend(plan.notes);
        // The mirror changes only settings that it has recorded as copies, so that record must be stored first.
        self.store().await?;

        self.apply_changes(&plan.changes, &mut sync.notes).await
    }

    /// Applies the changes of all owners, and adds a note for each change that this cluster rejects.
    async fn apply_changes(
        &self,
        changes: &BTreeMap<SettingOwner, SettingChanges>,
        notes: &mut Vec<String>,
    ) -> Result<(), MirrorError> {
        let admin = Admin::new(self.local.client.clone());
        let requests =
            stream::iter(changes).map(|(owner, owner_changes)| apply(&admin, owner, owner_changes));
        let results: Vec<_> = requests.buffered(MAX_CONCURRENT_CHANGES).collect().await;

        for rejections in results {
            notes.extend(rejections?);
        }
        Ok(())
    }

    /// Removes the dead-letter configs from `at_source` if this cluster enforces ACLs. Notes those that it lacks.
    fn omit_dead_letter_configs(
        &self,
        at_source: &mut Settings,
        local: &Settings,
        notes: &mut Vec<String>,
    ) {
        if !self.manager.replicas.context.config.has_authorizer {
            return;
        }

        let omitted = at_source.extract_if(.., |(_, name), _| name.starts_with(DEAD_LETTER_PREFIX));
        for (key, value) in omitted {
            if !local.contains_key(&key) {
                let (owner, name) = key;
                notes.push(format!(
                    "{name}={value} of {owner} is not copied, because dead letters are written with the permissions \
                     of the user who sets it. Set it here as the group's own user"
                ));
            }
        }
    }

    /// Reads the source's quotas. If it denies or does not support that, the result is incomplete and has a note.
    async fn read_source_quotas(&self, source: &Cluster) -> Result<SourceSettings, MirrorError> {
        let mut read = SourceSettings::default();
        if self.config.quotas.is_empty() {
            return Ok(read);
        }

        let entities = match Admin::new(source.client.clone()).quotas().await {
            Ok(entities) => entities,
            Err(error) => {
                let reason = match error.code() {
                    Some(ErrorCode::ClusterAuthorizationFailed) => {
                        "the mirror needs DescribeConfigs on the source's cluster resource"
                    }
                    _ if error.is_unsupported() => "the source cannot describe them",
                    _ => return Err(format!("{error}. {QUOTA_OPT_OUT_HINT}").into()),
                };
                read.notes.push(format!(
                    "quotas are not copied: {reason}. {QUOTA_OPT_OUT_HINT}"
                ));
                return Ok(read);
            }
        };

        for (entity, quotas) in entities {
            let owner = SettingOwner::quota(entity);
            for (name, value) in quotas {
                read.values.insert((owner.clone(), name), value.to_string());
            }
        }
        read.is_complete = true;
        Ok(read)
    }

    /// Reads the configs of the selected groups. The result is empty and incomplete if the source has no group configs.
    async fn read_source_group_configs(
        &self,
        source: &Cluster,
    ) -> Result<SourceSettings, MirrorError> {
        let mut read = SourceSettings::default();
        let channel = source.last_refreshed().await?;

        // Group configs came with Kafka 4.0, as did this version. Earlier brokers log an error for the resource type.
        let heartbeat =
            channel.negotiate_version::<ConsumerGroupHeartbeatRequest<'_>>(1..=i16::MAX);
        if heartbeat.is_err() || self.config.groups.is_empty() {
            return Ok(read);
        }

        let listed = list_configured_groups(&channel).await?;
        // Without a list, only the known groups are described. A missing config may then not have been removed.
        read.is_complete = listed.is_some();
        let mut groups =
            listed.unwrap_or_else(|| self.core.stored.groups.keys().cloned().collect());
        groups.retain(|id| self.config.groups.matches(id));

        for ids in groups.chunks(GROUPS_PER_REQUEST) {
            describe_group_configs(&channel, ids, &mut read).await?;
        }
        Ok(read)
    }
}

fn is_selected(config: &config::MirrorConfig, owner: &SettingOwner, name: &str) -> bool {
    match owner {
        SettingOwner::Group(id) => config.groups.matches(id) && config.group_configs.matches(name),
        SettingOwner::Quota(_) => config.quotas.matches(&owner.name()),
    }
}

/// Returns the groups that have configs (KIP-1142), or `None` if the source is too old or does not allow it.
async fn list_configured_groups(channel: &Channel) -> Result<Option<Vec<String>>, MirrorError> {
    let Ok(version) = channel.negotiate_version::<ListConfigResourcesRequest>(1..=i16::MAX) else {
        return Ok(None);
    };
    let request = ListConfigResourcesRequest {
        resource_types: vec![GROUP_RESOURCE_TYPE],
        ..ListConfigResourcesRequest::default()
    };

    let frame = channel.send(&request, version).await?;
    let response = frame.decode()?;
    if response.error_code != ErrorCode::None.code() {
        return Ok(None);
    }

    let resources = response.config_resources.into_iter();
    Ok(Some(
        resources
            .map(|resource| resource.resource_name.into_owned())
            .collect(),
    ))
}

/// Adds the config overrides of `groups` to `read`. A group that cannot be described makes it incomplete.
async fn describe_group_configs(
    channel: &Channel,
    groups: &[String],
    read: &mut SourceSettings,
) -> Result<(), MirrorError> {
    let resources = groups.iter().map(|id| DescribeConfigsResource {
        resource_type: GROUP_RESOURCE_TYPE,
        resource_name: id.as_str().into(),
        configuration_keys: None,
        ..DescribeConfigsResource::default()
    });
    let request = DescribeConfigsRequest {
        resources: resources.collect(),
        ..DescribeConfigsRequest::default()
    };

    let frame = send(channel, &request).await?;
    for result in frame.decode()?.results {
        let id = result.resource_name.into_owned();

        if let Err(error) = check_code("DescribeConfigs", result.error_code) {
            read.is_complete = false;
            if read.notes.is_empty() {
                read.notes.push(format!(
                    "the configs of some groups, such as {id}, are not copied: {error}"
                ));
            }
            continue;
        }

        for config in result.configs {
            if config.config_source == GROUP_CONFIG_SOURCE
                && let Some(value) = config.value
            {
                let key = (SettingOwner::Group(id.clone()), config.name.into_owned());
                read.values.insert(key, value.into_owned());
            }
        }
        read.described_groups.insert(id);
    }
    Ok(())
}

/// Applies the changes together, or else one by one. Returns a note for each that this cluster rejects.
async fn apply(
    admin: &Admin,
    owner: &SettingOwner,
    changes: &SettingChanges,
) -> Result<Vec<String>, MirrorError> {
    let mut notes = Vec::new();

    match alter(admin, owner, changes).await {
        Ok(()) => return Ok(notes),
        Err(error) if is_rejection(&error) => {}
        Err(error) => return Err(error.into()),
    }

    for (name, value) in changes {
        let change = SettingChanges::from([(name.clone(), value.clone())]);
        match alter(admin, owner, &change).await {
            Ok(()) => {}
            Err(error) if is_rejection(&error) => {
                notes.push(format!("{name} of {owner} is not copied: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(notes)
}

/// Returns whether this cluster has rejected the value of a setting, as opposed to failing to handle the request.
fn is_rejection(error: &client::Error) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::InvalidConfig | ErrorCode::InvalidRequest | ErrorCode::PolicyViolation)
    )
}

/// Sends one request that changes a group's configs or an entity's quotas.
async fn alter(
    admin: &Admin,
    owner: &SettingOwner,
    changes: &SettingChanges,
) -> Result<(), client::Error> {
    match owner {
        SettingOwner::Group(id) => {
            let resource = ConfigResource::Group(id.clone());
            admin.alter_configs(&resource, changes).await
        }
        SettingOwner::Quota(entity) => {
            let parse = |text: &String| {
                text.parse::<f64>()
                    .expect("a quota was formatted from a number")
            };
            let mut quotas = BTreeMap::new();
            for (name, value) in changes {
                quotas.insert(name.clone(), value.as_ref().map(parse));
            }

            admin.alter_quotas(entity, &quotas).await
        }
    }
}
