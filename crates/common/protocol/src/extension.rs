//! Tagged fields that Thalweg adds to Kafka's messages (KIP-482). A reader that does not know a tag skips it, so Kafka
//! and its clients do.

/// In a DescribeGroups or ConsumerGroupDescribe request, empty: the groups' journals are wanted. In a described group
/// of the response: its last rebalances as JSON, oldest first. A broker that answers without it keeps no journal.
pub const GROUP_JOURNAL: u32 = 10_000;

/// In a partition of a DescribeLogDirs response, empty: its log is damaged, so that it is compacted no more until the
/// next start.
pub const UNCLEANABLE: u32 = 10_001;

/// How far groups are behind. In a describe request of any type of group: wanted as JSON, by the options in the value;
/// empty in a ListGroups request. In a described or listed group of the response: the report as JSON. In a partition of
/// a ListOffsets request and of its response: a question of a group's coordinator to the partition's leader, and the
/// answer. docs/internals/groups.md has the fields of the JSON.
pub const GROUP_LAG: u32 = 10_002;

/// The identity that a connection's requests are authorized as, in ApiVersions. The text is `HOST TYPE:NAME`.
///
/// An empty value in the request queries it. Any other value sets it, which requires CLUSTER_ACTION and ALTER on the
/// cluster. That grants nothing new: a principal with ALTER can create any ACL. The response has the current identity.
pub const IDENTITY: u32 = 10_003;
