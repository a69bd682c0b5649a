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

/// Describes the requested groups. `parts` extracts the group descriptions from a shard's reply, and `topics` returns
/// the topic names in one description.
/// As in Kafka, if the caller may not describe one of a group's topics, the group's entire description is withheld.
pub(crate) fn describe<G: DescribedGroupEntry, R: Response + 'static>(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    params: &DescribeParams<'_>,
    decide: impl Fn(&mut GroupShardState, RequestContext<'_>, &[&str], &mut Effects<GroupShardState>),
    parts: fn(group_coordinator::Reply) -> Option<Vec<G>>,
    topics: fn(&G) -> Vec<&str>,
    respond: fn(Vec<G>) -> R,
) -> Reply {
    let (allowed, denied) = split_by_authorization(
        caller,
        Operation::Describe,
        params.ids.iter().map(AsRef::as_ref),
    );
    let (named, nameless): (Vec<&str>, Vec<&str>) =
        allowed.into_iter().partition(|id| !id.is_empty());
    let nameless = nameless
        .into_iter()
        .map(|id| (id, ErrorCode::InvalidGroupId));
    let mut groups: Vec<G> = nameless
        .chain(denied)
        .map(|(id, code)| G::error_entry(id, code))
        .collect();
    let described = run_on_shards(
        coordinators,
        caller,
        named.into_iter(),
        decide,
        parts,
        G::error_entry,
    );
    let (coordinators, caller, with_operations) = (
        Arc::clone(coordinators),
        caller.clone(),
        params.include_operations,
    );
    let lag = params.tags.get(GROUP_LAG).map(<[u8]>::to_vec);
    Reply::Deferred(Box::pin(async move {
        groups.extend(described.await.into_iter().map(|group| {
            let may_know =
                |topic: &str| caller.is_authorized(Operation::Describe, Resource::topic(topic));
            if topics(&group).into_iter().all(may_know) {
                group
            } else {
                group.redacted()
            }
        }));
        for group in groups.iter_mut().filter(|_| with_operations) {
            if let Some(operations) = group
                .group_id_if_found()
                .map(|id| caller.authorized_operations(Resource::group(id)))
            {
                group.set_operations(operations);
            }
        }
        if let Some(options) = lag {
            for group in &mut groups {
                let Some(id) = group.group_id_if_found().map(str::to_owned) else {
                    continue;
                };
                if let Some(report) = lag::encode_current_lag(
                    &coordinators,
                    &|topic| caller.can_describe(topic),
                    &id,
                    &options,
                )
                .await
                {
                    group.tagged_fields_mut().push(GROUP_LAG, report);
                }
            }
        }
        caller.encode_delayed(&respond(groups))
    }))
}
