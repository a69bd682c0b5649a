//! `thalweg group list`.
//!
//! A broker lists the groups that it coordinates, so it can describe all of them in one request per group type. Thalweg
//! adds each group's lag to the description. For other brokers, the lag is computed from the committed offsets.

use crate::broker_queries::{BrokerQueries, check_code};
use crate::cmd::group::messages::NO_GROUPS_MESSAGE;
use crate::json::print_json;
use admin_tools::Count;
use admin_tools::lag::{Lag, LagReport};
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_thousands};
use client::{Channel, Error, ListedGroup, TopicPartition};
use protocol::custom_tagged_fields::GROUP_LAG;
use protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use protocol::messages::describe_groups_request::DescribeGroupsRequest;
use protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use protocol::messages::list_groups_request::ListGroupsRequest;
use protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use protocol::messages::share_group_describe_request::ShareGroupDescribeRequest;
use protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
use protocol::wire::UnknownTags;
use serde::Serialize;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use types::CollectMap;

/// The first ListGroups versions that filter by state (KIP-518) and by type (KIP-848).
const STATE_FILTER_MIN_VERSION: i16 = 4;
const TYPE_FILTER_MIN_VERSION: i16 = 5;
/// The first DescribeGroups version with tagged fields.
const TAGGED_FIELDS_MIN_VERSION: i16 = 5;
/// The OffsetFetch versions that take several groups (KIP-709) and return topic names.
const BATCHED_OFFSET_FETCH_VERSIONS: RangeInclusive<i16> = 8..=9;

/// The groups that each broker coordinates.
type GroupsByBroker = BTreeMap<i32, Vec<ListedGroup>>;

#[derive(Clone, Copy, Default)]
struct GroupSummary {
    members: usize,
    /// `None` until the lag has been computed.
    lag: Option<Count>,
}

#[derive(Serialize)]
struct ListedGroupJson<'a> {
    group: &'a str,
    #[serde(rename = "type")]
    group_type: &'a str,
    protocol: &'a str,
    state: &'a str,
    members: Option<usize>,
    /// Null unless the lag in every partition is known.
    lag: Option<u64>,
    is_upper_bound: bool,
}

/// Prints the groups in the given states and of the given types. Fails afterward if a broker did not list its groups.
pub(super) async fn run(
    queries: &BrokerQueries<'_>,
    states: &[String],
    types: &[String],
    format: OutputFormat,
) -> Result<(), Failure> {
    let metadata = queries.client.refresh_all().await?;
    let list = async |_: i32, channel: &Channel| list_groups(channel, states, types).await;
    let listed = queries
        .on_each("groups", metadata.brokers.keys().copied(), list)
        .await;

    let describe = async |broker: i32, channel: &Channel| {
        describe_groups(queries, channel, &listed[&broker]).await
    };
    let described = queries
        .on_each("members and lags", listed.keys().copied(), describe)
        .await;
    let mut summaries: BTreeMap<String, GroupSummary> = described.into_values().flatten().collect();
    compute_missing_lags(queries, &listed, &mut summaries).await;

    let groups: BTreeMap<&str, &ListedGroup> = listed
        .values()
        .flatten()
        .map(|group| (&*group.id, group))
        .collect_map();
    print_groups(groups.into_values(), &summaries, format)?;
    queries.print_warnings();

    if listed.len() < metadata.brokers.len() {
        return Err(Failure::msg(
            "the list is incomplete, because not every broker listed its groups",
        ));
    }

    if listed.values().all(Vec::is_empty) {
        let is_filtered = !states.is_empty() || !types.is_empty();
        let notice = if is_filtered {
            "no matching groups"
        } else {
            NO_GROUPS_MESSAGE
        };
        output::print_empty_notice(format, notice);
    }
    Ok(())
}

/// Prints a JSON line or a table row for each group. Without a summary, its members and lag are unknown.
fn print_groups<'g>(
    groups: impl Iterator<Item = &'g ListedGroup>,
    summaries: &BTreeMap<String, GroupSummary>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for group in groups {
        let summary = summaries.get(&group.id);
        let members = summary.map(|summary| summary.members);
        let lag = summary.and_then(|summary| summary.lag).unwrap_or_default();

        match format {
            OutputFormat::Json => print_json(&ListedGroupJson {
                group: &group.id,
                group_type: &group.group_type,
                protocol: &group.protocol_type,
                state: &group.state,
                members,
                lag: lag.complete(),
                is_upper_bound: matches!(lag, Count::AtMost(_)),
            })?,
            OutputFormat::Text => rows.push(vec![
                group.id.clone(),
                dash_if_empty(&group.group_type),
                dash_if_empty(&group.state),
                members.map_or("-".to_owned(), |members| members.to_string()),
                lag.cell(format_thousands),
            ]),
        }
    }

    if rows.is_empty() {
        return Ok(());
    }
    output::print_table(&["GROUP", "TYPE", "STATE", "MEMBERS", "LAG"], &rows)
}

fn dash_if_empty(text: &str) -> String {
    if text.is_empty() {
        "-".to_owned()
    } else {
        text.to_owned()
    }
}

/// Lists the groups that one broker coordinates. Empty `states` or `types` select all.
async fn list_groups(
    channel: &Channel,
    states: &[String],
    types: &[String],
) -> Result<Vec<ListedGroup>, Error> {
    let request = ListGroupsRequest {
        states_filter: states.iter().cloned().map(Cow::Owned).collect(),
        types_filter: types.iter().cloned().map(Cow::Owned).collect(),
        ..Default::default()
    };
    // An older version has no field for the filter, and would list all groups.
    let min_version = if !types.is_empty() {
        TYPE_FILTER_MIN_VERSION
    } else if !states.is_empty() {
        STATE_FILTER_MIN_VERSION
    } else {
        0
    };

    let version = channel.negotiate_version::<ListGroupsRequest<'_>>(min_version..=i16::MAX)?;
    let frame = channel.send(&request, version).await?;
    let response = frame.decode()?;
    check_code("cannot list groups", response.error_code)?;

    let groups = response.groups.into_iter().map(|group| ListedGroup {
        id: group.group_id.into_owned(),
        group_type: group.group_type.into_owned(),
        protocol_type: group.protocol_type.into_owned(),
        state: group.group_state.into_owned(),
        lag: None,
    });
    Ok(groups.collect())
}

/// Returns the summaries of the groups that one broker coordinates, using one request for each group type.
async fn describe_groups(
    queries: &BrokerQueries<'_>,
    channel: &Channel,
    groups: &[ListedGroup],
) -> Result<Vec<(String, GroupSummary)>, Error> {
    // Brokers from before KIP-848 report no group type, and have only classic groups.
    let mut summaries =
        describe_classic_groups(queries, channel, ids_of_types(groups, &["classic", ""])).await?;
    summaries.extend(
        describe_consumer_groups(queries, channel, ids_of_types(groups, &["consumer"])).await?,
    );
    summaries
        .extend(describe_share_groups(queries, channel, ids_of_types(groups, &["share"])).await?);
    summaries.extend(
        describe_streams_groups(queries, channel, ids_of_types(groups, &["streams"])).await?,
    );
    Ok(summaries)
}

/// Returns the IDs of the `groups` that have one of `types`, which are in lowercase.
fn ids_of_types<'g>(groups: &'g [ListedGroup], types: &[&str]) -> Vec<Cow<'g, str>> {
    groups
        .iter()
        .filter(|group| types.contains(&group.group_type.to_ascii_lowercase().as_str()))
        .map(|group| Cow::from(&group.id))
        .collect()
}

/// Defines a function that returns the summaries of groups of one type, omitting those with an error. The four describe
/// APIs have unrelated message types with the same fields.
macro_rules! define_describe {
    (fn $name:ident, request: $request:ident, ids_field: $ids:ident, tags_since: $tags_since:expr) => {
        async fn $name(
            queries: &BrokerQueries<'_>,
            channel: &Channel,
            ids: Vec<Cow<'_, str>>,
        ) -> Result<Vec<(String, GroupSummary)>, Error> {
            if ids.is_empty() {
                return Ok(Vec::new());
            }

            let mut request = $request {
                $ids: ids,
                ..Default::default()
            };
            let version = channel.negotiate_version::<$request<'_>>(0..=i16::MAX)?;
            // The empty tag asks a Thalweg coordinator to add each group's lag. Other brokers ignore it.
            if version >= $tags_since {
                request.unknown_tags = UnknownTags::single(GROUP_LAG, Vec::new());
            }
            let frame = channel.send(&request, version).await?;

            let mut summaries = Vec::new();
            for group in frame.decode()?.groups {
                if queries.is_ok("members and lags", &group.group_id, group.error_code) {
                    let summary =
                        summarize(group.members.len(), &group.group_state, &group.unknown_tags);
                    summaries.push((group.group_id.into_owned(), summary));
                }
            }
            Ok(summaries)
        }
    };
}

define_describe!(
    fn describe_classic_groups, request: DescribeGroupsRequest, ids_field: groups, tags_since: TAGGED_FIELDS_MIN_VERSION
);
define_describe!(
    fn describe_consumer_groups, request: ConsumerGroupDescribeRequest, ids_field: group_ids, tags_since: 0
);
define_describe!(
    fn describe_share_groups, request: ShareGroupDescribeRequest, ids_field: group_ids, tags_since: 0
);
define_describe!(
    fn describe_streams_groups, request: StreamsGroupDescribeRequest, ids_field: group_ids, tags_since: 0
);

/// Reads the totals of the coordinator's lag report, if there is a valid one.
fn summarize(members: usize, state: &str, tags: &UnknownTags) -> GroupSummary {
    let report = tags
        .get(GROUP_LAG)
        .and_then(|json| LagReport::parse(json, state).ok());
    GroupSummary {
        members,
        lag: report.map(|report| report.count()),
    }
}

/// Computes the lag of the groups whose coordinator did not report it.
async fn compute_missing_lags(
    queries: &BrokerQueries<'_>,
    listed: &GroupsByBroker,
    summaries: &mut BTreeMap<String, GroupSummary>,
) {
    let mut share_groups: BTreeMap<i32, Vec<&str>> = BTreeMap::new();
    let mut consumer_groups: BTreeMap<i32, Vec<&str>> = BTreeMap::new();
    for (&broker, groups) in listed {
        for group in groups {
            let is_lag_missing = summaries
                .get(&group.id)
                .is_some_and(|summary| summary.lag.is_none());
            if !is_lag_missing {
                continue;
            }

            if group.group_type.eq_ignore_ascii_case("share") {
                share_groups.entry(broker).or_default().push(&group.id);
            } else {
                consumer_groups.entry(broker).or_default().push(&group.id);
            }
        }
    }

    let query = async |broker: i32, channel: &Channel| {
        share_lags(queries, channel, &share_groups[&broker]).await
    };
    let share_lags_by_broker = queries
        .on_each("lags", share_groups.keys().copied(), query)
        .await;
    let mut lags = consumer_lags(queries, &consumer_groups).await;
    lags.extend(share_lags_by_broker.into_values().flatten());

    for (group, lag) in lags {
        if let Some(summary) = summaries.get_mut(&group) {
            summary.lag = Some(lag);
        }
    }
}

/// Computes the lag of groups from their committed offsets and the offset ranges of their partitions.
async fn consumer_lags(
    queries: &BrokerQueries<'_>,
    groups_by_broker: &BTreeMap<i32, Vec<&str>>,
) -> Vec<(String, Count)> {
    let query = async |broker: i32, channel: &Channel| {
        committed_offsets(queries, channel, &groups_by_broker[&broker]).await
    };
    let offsets_by_broker = queries
        .on_each("lags", groups_by_broker.keys().copied(), query)
        .await;
    let offsets_by_group: Vec<_> = offsets_by_broker.into_values().flatten().collect();

    let mut partitions = BTreeSet::new();
    for (_, offsets) in &offsets_by_group {
        partitions.extend(offsets.keys().cloned());
    }
    let ranges = queries.offset_ranges(&partitions).await;

    let mut lags = Vec::new();
    for (group, offsets) in offsets_by_group {
        let partition_lags =
            offsets.iter().map(
                |(topic_partition, committed)| match ranges.get(topic_partition) {
                    Some((start, end)) => Lag::from_offsets(Some(*committed), *start, *end),
                    None => Lag::UNREACHABLE,
                },
            );
        lags.push((group, partition_lags.sum::<Lag>().count()));
    }
    lags
}

/// Fetches the committed offsets of groups from their coordinator. A group with an error is omitted, with a warning.
async fn committed_offsets(
    queries: &BrokerQueries<'_>,
    channel: &Channel,
    groups: &[&str],
) -> Result<Vec<(String, BTreeMap<TopicPartition, i64>)>, Error> {
    let groups = groups.iter().map(|id| OffsetFetchRequestGroup {
        group_id: Cow::from(*id),
        // `None` requests the offsets of all topics.
        topics: None,
        ..Default::default()
    });
    let request = OffsetFetchRequest {
        groups: groups.collect(),
        ..Default::default()
    };

    let version =
        channel.negotiate_version::<OffsetFetchRequest<'_>>(BATCHED_OFFSET_FETCH_VERSIONS)?;
    let frame = channel.send(&request, version).await?;
    let response = frame.decode()?;

    let mut offsets_by_group = Vec::new();
    for group in &response.groups {
        if !queries.is_ok("lags", &group.group_id, group.error_code) {
            continue;
        }

        let mut offsets = BTreeMap::new();
        for topic in &group.topics {
            for partition in &topic.partitions {
                // An offset of -1 means that nothing is committed.
                if partition.committed_offset >= 0 {
                    let topic_partition = (topic.name.to_string(), partition.partition_index);
                    offsets.insert(topic_partition, partition.committed_offset);
                }
            }
        }
        offsets_by_group.push((group.group_id.to_string(), offsets));
    }
    Ok(offsets_by_group)
}

/// Fetches the lags of share groups from their coordinator. A group with an error is omitted, with a warning.
async fn share_lags(
    queries: &BrokerQueries<'_>,
    channel: &Channel,
    groups: &[&str],
) -> Result<Vec<(String, Count)>, Error> {
    let groups = groups
        .iter()
        .map(|id| DescribeShareGroupOffsetsRequestGroup {
            group_id: Cow::from(*id),
            // `None` requests the offsets of all topics.
            topics: None,
            ..Default::default()
        });
    let request = DescribeShareGroupOffsetsRequest {
        groups: groups.collect(),
        ..Default::default()
    };

    let frame = queries.client.send(channel, &request).await?;
    let response = frame.decode()?;

    let mut lags = Vec::new();
    for group in &response.groups {
        if !queries.is_ok("lags", &group.group_id, group.error_code) {
            continue;
        }

        let partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
        let partition_lags = partitions.map(|partition| {
            let is_known = partition.error_code == 0 && partition.lag >= 0;
            is_known.then_some(partition.lag)
        });
        lags.push((group.group_id.to_string(), Count::sum(partition_lags)));
    }
    Ok(lags)
}
