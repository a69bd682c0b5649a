//! Logic shared by the describe APIs for consumer, streams and share groups. It authorizes the request, finds each
//! group's coordinator shard and fills in the authorized operations.

use super::{run_on_shards, split_by_authorization};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_core::Effects;
use coordinator_runtime::{Coordinators, lag};
use group_coordinator::{GroupShardState, RequestContext};
use network::Reply;
use protocol::custom_tagged_fields::GROUP_LAG;
use protocol::messages as m;
use protocol::wire::{Response, UnknownTags};
use std::borrow::Cow;
use std::sync::Arc;
use types::ErrorCode;

/// Kafka's error message for a group with topics that the caller may not describe.
const UNAUTHORIZED_TOPICS_MESSAGE: &str =
    "The group has described topic(s) that the client is not authorized to describe.";

/// The entry for one group in a describe response. Implemented by the generated `DescribedGroup` message types.
pub(crate) trait DescribedGroupEntry: Sized + 'static {
    /// Returns an error entry for a group.
    fn error_entry(id: &str, code: ErrorCode) -> Self;
    /// Returns an error entry that reveals nothing about the group's topics.
    fn redacted(&self) -> Self;
    /// Returns the group ID, unless the entry is an error.
    fn group_id_if_found(&self) -> Option<&str>;
    fn set_operations(&mut self, operations: i32);
    /// Returns the entry's tagged fields.
    fn tagged_fields_mut(&mut self) -> &mut UnknownTags;
}

macro_rules! described {
    ($($module:ident),*) => {$(
        impl DescribedGroupEntry for m::$module::DescribedGroup<'static> {
            fn error_entry(id: &str, code: ErrorCode) -> Self {
                Self { group_id: Cow::Owned(id.to_owned()), error_code: code.code(), ..Self::default() }
            }

            fn redacted(&self) -> Self {
                let error_message = Some(Cow::Borrowed(UNAUTHORIZED_TOPICS_MESSAGE));
                Self { error_message, ..Self::error_entry(&self.group_id, ErrorCode::TopicAuthorizationFailed) }
            }

            fn group_id_if_found(&self) -> Option<&str> {
                (self.error_code == ErrorCode::None.code()).then_some(&*self.group_id)
            }

            fn set_operations(&mut self, authorized_operations: i32) {
                self.authorized_operations = authorized_operations;
            }

            fn tagged_fields_mut(&mut self) -> &mut UnknownTags {
                &mut self.unknown_tags
            }
        }
    )*};
}

described!(
    consumer_group_describe_response,
    share_group_describe_response,
    streams_group_describe_response
);

/// The groups listed in a request, and whether it asks for authorized operations.
pub(crate) struct DescribeParams<'a> {
    pub(crate) ids: &'a [Cow<'a, str>],
    pub(crate) include_operations: bool,
    /// The request's tagged fields. A client can use them to request the group's consumer lag.
    pub(crate) tags: &'a UnknownTags,
}

/// Describes the requested groups. `extract_groups` takes the group descriptions from a shard's reply, and
/// `topic_names` returns the topic names in one description.
/// As in Kafka, if the caller may not describe one of a group's topics, the group's entire description is withheld.
pub(crate) fn describe<G: DescribedGroupEntry, R: Response + 'static>(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    params: &DescribeParams<'_>,
    decide: impl Fn(&mut GroupShardState, RequestContext<'_>, &[&str], &mut Effects<GroupShardState>),
    extract_groups: fn(group_coordinator::Reply) -> Option<Vec<G>>,
    topic_names: fn(&G) -> Vec<&str>,
    respond: fn(Vec<G>) -> R,
) -> Reply {
    let ids = params.ids.iter().map(AsRef::as_ref);
    let (allowed, denied) = split_by_authorization(caller, Operation::Describe, ids);
    let (empty_ids, valid_ids): (Vec<&str>, Vec<&str>) =
        allowed.into_iter().partition(|id| id.is_empty());

    let mut groups = Vec::new();
    for id in empty_ids {
        groups.push(G::error_entry(id, ErrorCode::InvalidGroupId));
    }
    for (id, code) in denied {
        groups.push(G::error_entry(id, code));
    }

    let described = run_on_shards(
        coordinators,
        caller,
        valid_ids.into_iter(),
        decide,
        extract_groups,
        G::error_entry,
    );

    let coordinators = Arc::clone(coordinators);
    let caller = caller.clone();
    let include_operations = params.include_operations;
    let lag_options = params.tags.get(GROUP_LAG).map(<[u8]>::to_vec);

    Reply::Deferred(Box::pin(async move {
        for group in described.await {
            let is_visible = topic_names(&group)
                .into_iter()
                .all(|topic| caller.can_describe(topic));
            groups.push(if is_visible { group } else { group.redacted() });
        }

        if include_operations {
            add_authorized_operations(&caller, &mut groups);
        }
        if let Some(options) = lag_options {
            add_lag_reports(&coordinators, &caller, &options, &mut groups).await;
        }

        caller.encode_delayed(&respond(groups))
    }))
}

/// Sets the caller's authorized operations in each entry that is not an error.
fn add_authorized_operations(caller: &Caller, groups: &mut [impl DescribedGroupEntry]) {
    for group in groups {
        if let Some(id) = group.group_id_if_found() {
            let operations = caller.authorized_operations(Resource::group(id));
            group.set_operations(operations);
        }
    }
}

/// Adds the group's current consumer lag to each entry that is not an error.
async fn add_lag_reports(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    options: &[u8],
    groups: &mut [impl DescribedGroupEntry],
) {
    let can_describe = |topic: &str| caller.can_describe(topic);

    for group in groups {
        let Some(id) = group.group_id_if_found() else {
            continue;
        };

        let report = lag::encode_current_lag(coordinators, &can_describe, id, options).await;
        if let Some(report) = report {
            group.tagged_fields_mut().push(GROUP_LAG, report);
        }
    }
}
