//! The parts of a describe request and its response that are the same for every group type.

use super::description::{DescribeGroupOptions, GroupDescription};
use crate::error::Error;
use channel::Channel;
use protocol::ApiKey;
use protocol::custom_tagged_fields::{GROUP_LAG, REBALANCE_HISTORY_TAG};
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use types::ErrorCode;

/// The parameters for describing one group. The group's type is not known in advance, so the same query is sent to the
/// describe API of each group type in turn.
pub(super) struct DescribeGroupQuery<'a> {
    pub(super) channel: &'a Channel,
    /// The coordinator's node ID.
    pub(super) node: i32,
    /// Prefix for error messages.
    pub(super) error_context: &'a str,
    pub(super) group: &'a str,
    pub(super) options: &'a DescribeGroupOptions,
}

impl DescribeGroupQuery<'_> {
    pub(super) fn supports(&self, api: ApiKey) -> bool {
        self.channel.broker_versions(api).is_some()
    }

    pub(super) fn request_tags(&self) -> UnknownTags {
        let mut tags = UnknownTags::default();
        if self.options.rebalance_history {
            tags.push(REBALANCE_HISTORY_TAG, Vec::new());
        }
        if let Some(options) = &self.options.lag {
            tags.push(GROUP_LAG, options.clone().into_bytes());
        }
        tags
    }

    /// Returns the single group in a response.
    pub(super) fn single_group<G>(&self, mut groups: Vec<G>) -> Result<G, Error> {
        groups
            .pop()
            .ok_or_else(|| Error::empty_response(self.error_context))
    }

    /// Checks the error code that the describe API of one group type returned. Returns `true` if the group is of that
    /// type, and `false` if the caller should try the next type's API.
    ///
    /// INVALID_GROUP_ID also yields `false`: the newer APIs reject an empty group ID, but a classic group can have that
    /// ID and may have committed offsets.
    pub(super) fn matches_group_type(
        &self,
        error_code: i16,
        message: Option<&str>,
    ) -> Result<bool, Error> {
        match ErrorCode::from_code(error_code) {
            Some(
                ErrorCode::GroupIdNotFound
                | ErrorCode::UnsupportedVersion
                | ErrorCode::InvalidGroupId,
            ) => Ok(false),
            _ => Error::check_error_code(self.error_context, error_code, message).map(|()| true),
        }
    }

    /// Builds a description with the fields that all group types share. The caller fills in the epoch, the assignor and
    /// the members.
    pub(super) fn base_description(
        &self,
        group_type: &'static str,
        state: Cow<'_, str>,
        tags: &UnknownTags,
    ) -> GroupDescription {
        // Read the tagged fields that only Thalweg brokers send. Their values are always UTF-8.
        let text = |tag: u32| {
            tags.get(tag)
                .and_then(|json| String::from_utf8(json.to_vec()).ok())
        };

        GroupDescription {
            id: self.group.to_owned(),
            group_type,
            state: state.into_owned(),
            assignor: String::new(),
            epoch: None,
            coordinator: self.node,
            members: Vec::new(),
            rebalance_history: text(REBALANCE_HISTORY_TAG),
            lag: text(GROUP_LAG),
        }
    }
}
