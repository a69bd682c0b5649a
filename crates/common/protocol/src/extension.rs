//! Tagged fields that Thalweg adds to Kafka's messages (KIP-482). Kafka and its clients skip them, as they do any
//! unknown tag.

/// Group rebalance history. In a DescribeGroups or ConsumerGroupDescribe request, an empty value requests it. In a
/// described group of the response, the value lists the recent rebalances as JSON, oldest first. A broker that omits it
/// keeps no history.
pub const REBALANCE_HISTORY: u32 = 10_000;

/// Set, with an empty value, on a partition of a DescribeLogDirs response whose log is corrupt and will not be
/// compacted until the next restart.
pub const UNCLEANABLE: u32 = 10_001;

/// Group lag. In a describe request for any group type, it requests a JSON report, with options in the value; in a
/// ListGroups request, the value is empty. In a described or listed group of the response, the value is the JSON
/// report. In a partition of a ListOffsets request and response, it carries a group coordinator's query to the
/// partition leader and the result. docs/internals/groups.md describes the JSON fields.
pub const GROUP_LAG: u32 = 10_002;

/// The identity that a connection's requests are authorized as, in ApiVersions. The text is `HOST TYPE:NAME`.
///
/// An empty value in the request queries it. Any other value sets it, which requires CLUSTER_ACTION and ALTER on the
/// cluster. That grants nothing new: a principal with ALTER can create any ACL. The response has the current identity.
pub const IDENTITY: u32 = 10_003;
