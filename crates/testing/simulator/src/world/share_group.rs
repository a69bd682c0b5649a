//! Share group setup. The group starts at the earliest offset of its topic.

use super::Simulation;
use crate::clients::SHARE_GROUP;
use crate::options::SHARE_CLIENTS;
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use std::borrow::Cow;

/// The config resource type for groups.
const GROUP_RESOURCE_TYPE: i8 = 32;

impl Simulation {
    /// Returns whether the share group members are enabled.
    pub(super) fn has_share_clients(&self) -> bool {
        SHARE_CLIENTS
            .into_iter()
            .any(|client| self.is_client_enabled(client))
    }

    /// Configures the share group to start at the earliest offset.
    pub(super) async fn configure_share_group(&mut self) {
        let config = AlterableConfig {
            name: Cow::Borrowed("share.auto.offset.reset"),
            value: Some(Cow::Borrowed("earliest")),
            ..AlterableConfig::default()
        };
        let resource = AlterConfigsResource {
            resource_type: GROUP_RESOURCE_TYPE,
            resource_name: Cow::Borrowed(SHARE_GROUP),
            configs: vec![config],
            ..AlterConfigsResource::default()
        };
        let request = IncrementalAlterConfigsRequest {
            resources: vec![resource],
            ..Default::default()
        };
        let set = self
            .send_and_wait(1, &request, |response| {
                response.responses.first().map(|one| one.error_code)
            })
            .await;
        if !matches!(set, Ok(Some(0))) {
            self.model.record_violation(format!(
                "failed to set the config of group {SHARE_GROUP}: {set:?}"
            ));
        }
    }
}
