//! The share group: it begins with the first record of its topic.

use super::World;
use crate::clients::SHARE_GROUP;
use crate::options::SHARERS;
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use std::borrow::Cow;

/// The resource type of groups.
const GROUP: i8 = 32;

impl World {
    /// Whether the members of the group take part.
    pub(super) fn shares_records(&self) -> bool {
        SHARERS.into_iter().any(|client| self.takes_part(client))
    }

    /// Has the group begin with the first record.
    pub(super) async fn open_shares(&mut self) {
        let config = AlterableConfig {
            name: Cow::Borrowed("share.auto.offset.reset"),
            value: Some(Cow::Borrowed("earliest")),
            ..AlterableConfig::default()
        };
        let resource = AlterConfigsResource {
            resource_type: GROUP,
            resource_name: Cow::Borrowed(SHARE_GROUP),
            configs: vec![config],
            ..AlterConfigsResource::default()
        };
        let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let set = self.ask(1, &request, |answer| answer.responses.first().map(|one| one.error_code)).await;
        if !matches!(set, Ok(Some(0))) {
            self.model.breach(format!("group {SHARE_GROUP} takes no config: {set:?}"));
        }
    }
}
