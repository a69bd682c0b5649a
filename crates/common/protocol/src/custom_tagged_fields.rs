//! Tagged fields that Thalweg adds to Kafka's messages (KIP-482). Kafka and its clients skip them, as they do any
//! unknown tag.

/// The tag for a group's rebalance history. To ask for the history, set the tag with an empty value in a DescribeGroups
/// or ConsumerGroupDescribe request. Each group in the response then has the tag with a JSON list of its recent
/// rebalances, oldest first. If the tag is missing from the response, the broker does not keep a history.
pub const REBALANCE_HISTORY_TAG: u32 = 10_000;

/// The tag that marks a partition in a DescribeLogDirs response as uncleanable: its log is corrupt and will not be
/// compacted until the next restart. The value is empty.
pub const UNCLEANABLE_PARTITION_TAG: u32 = 10_001;

/// The tag used to request and return group lag reports. The JSON fields are described in docs/internals/groups.md. The
/// tag's meaning depends on where it appears:
///
/// - In a describe request for any group type, it asks for a lag report, and its value holds the report options.
/// - In a ListGroups request, it asks for a lag report, and its value is empty.
/// - On a group in the response to either request, its value is the JSON report.
/// - On a partition in a ListOffsets request, its value is a query from a group coordinator to the partition leader. In
///   the
///   ListOffsets response, its value is the result of that query.
pub const GROUP_LAG: u32 = 10_002;

/// The tag of an ApiVersions field that queries or changes the identity (host and principal) used to authorize a
/// connection's requests. The value has the form `HOST TYPE:NAME`.
///
/// A request with an empty value queries the identity, and a request with any other value changes it. The response
/// contains the current identity. Changing the identity is impersonation. A connection can do it once, and only if
/// `thalweg.impersonation.users` allows its principal, which also needs CLUSTER_ACTION and ALTER on the cluster.
pub const IDENTITY_TAG: u32 = 10_003;

/// The tag for a replica's state. To ask for it, set the tag with an empty value in a DescribeLogDirs
/// request. Each partition in the response then has the tag with a
/// [`ReplicaStatus`](crate::replica_status::ReplicaStatus). If the tag is missing from the response, the broker does
/// not report the state.
///
/// The response also lists the broker's damaged replicas that the request does not name, including those whose log
/// failed to open.
pub const REPLICA_STATUS_TAG: u32 = 10_010;

/// The tag that marks a log directory whose free space is below the disk reserve, in the response to a DescribeLogDirs
/// request with [`REPLICA_STATUS_TAG`]. Its value is empty.
pub const FULL_LOG_DIR_TAG: u32 = 10_011;

/// The tag that marks a log directory whose disk has stopped responding, in the response to a DescribeLogDirs request
/// with [`REPLICA_STATUS_TAG`]. Its value is empty.
pub const STALLED_LOG_DIR_TAG: u32 = 10_012;

/// The tag that marks a log directory that is demoted as slow, in the response to a DescribeLogDirs request with
/// [`REPLICA_STATUS_TAG`]. Its value is empty.
pub const SLOW_LOG_DIR_TAG: u32 = 10_110;

/// The tag for a broker's certificate that expires first, in the response to a DescribeLogDirs request with
/// [`REPLICA_STATUS_TAG`]. The value is the remaining time in ms as an `int64`, which is negative after the expiry,
/// followed by the certificate's location as UTF-8, such as `keystore of listener CLIENT`.
pub const CERTIFICATE_EXPIRY_TAG: u32 = 10_140;

/// The tag that marks a broker that has refused its latest TLS files or security settings, in the response to a
/// DescribeLogDirs request with [`REPLICA_STATUS_TAG`]. The value is the reason as UTF-8.
pub const REFUSED_SECURITY_CHANGE_TAG: u32 = 10_141;

/// The tag for a broker's [`ClockProblem`](crate::clock_problem::ClockProblem), if it has one, in the response to a
/// DescribeLogDirs request with [`REPLICA_STATUS_TAG`].
pub const CLOCK_PROBLEM_TAG: u32 = 10_147;

/// The tag of an AssignReplicasToDirs request in which a broker reports which of its disks are full, and how long
/// their syncs take. The encoding is defined in crates/kraft/controller/src/disk_report.rs.
pub const DISK_REPORT_TAG: u32 = 10_111;

/// The tag that lists a broker's demoted log directories in `RegisterBrokerRecord` and
/// `BrokerRegistrationChangeRecord`. The encoding is defined in crates/kraft/metadata/src/demotion.rs.
pub const DEMOTIONS_TAG: u32 = 10_112;

/// The tag of an AssignReplicasToDirs request in which a broker describes its logs to the controller, for unclean
/// recovery and to report damage. The encoding is defined in crates/kraft/controller/src/log_report.rs.
pub const LOG_REPORTS_TAG: u32 = 10_020;

/// The tag of an AssignReplicasToDirs request in which a broker reports its disk space and replica sizes to the
/// controller, for automatic balancing. The encoding is defined in crates/kraft/controller/src/load_report.rs.
/// Development builds used the tag 10025 for a format without a version.
pub const LOAD_REPORT_TAG: u32 = 10_120;

/// The tag with which the leader of a compacted partition reports its compaction state in a Fetch response to a
/// follower. The value is two `int64`: the leader's tombstone removal offset, and its wall-clock time in milliseconds.
pub const LEADER_COMPACTION_TAG: u32 = 10_040;

/// The tag with which a partition leader sends its leader epoch history in a ReadShareGroupState request, so that the
/// share coordinator can detect log truncation. The value is a sequence of `int32` epochs, each followed by its `int64`
/// start offset.
pub const LEADER_EPOCH_HISTORY_TAG: u32 = 10_041;

/// The tag that marks leader epoch 0 in a share-partition snapshot as the epoch of a real leader. Without the tag, 0
/// may also be the placeholder that an offset reset stores. The value is empty.
pub const CONFIRMED_LEADER_EPOCH_TAG: u32 = 10_042;

/// The tag that marks a partition in an InitializeShareGroupState request as a first initialization rather than an
/// offset reset, so that the share coordinator keeps any state that the partition already has. The value is empty.
pub const KEEP_SHARE_STATE_TAG: u32 = 10_043;

/// The tag with which a follower offers to replicate over a stream (docs/rfcs/0011-rounds.md), in a Fetch request that
/// creates a session. A leader that serves Replicate requests sets it in its response. The value is empty.
///
/// Version 0.1.0 sends and understands tag 10,050 in the same places, so that number must not be reused.
pub const REPLICATION_STREAM_TAG: u32 = 10_051;

/// The tag that identifies a client's request, so that the controller executes it at most once. In an Envelope request,
/// the value is a 16-byte ID, the `int64` metadata offset before the first attempt, and a `bool` that marks a retry. In
/// a `NoOpRecord`, the value is the ID of an executed request, followed by its response unless that was left out.
pub const REQUEST_ID_TAG: u32 = 10_060;

/// The tag of an Envelope request whose client impersonates the principal in the envelope. The value is that client's
/// own identity, in the form of [`IDENTITY_TAG`]. The controller uses it only for its logs.
pub const IMPERSONATOR_TAG: u32 = 10_061;

/// The tag that revokes a user's logins together with a change of password. The value is empty.
///
/// - On an upsertion in an AlterUserScramCredentials request, it asks for the revocation.
/// - On that user's result, it confirms that the controller has understood the request.
/// - In the `UserScramCredentialRecord`, it makes the nodes close the user's connections without a grace period.
pub const REVOKE_LOGINS_TAG: u32 = 10_062;

/// The tag with which a client finds the cluster's SQL servers. To ask a broker, set the tag with an empty value in a
/// DescribeCluster request. The value in the response is a `bool` that says whether the topic `_thalweg_sql` exists,
/// followed by the URL of the node's SQL server, if it runs one. A host of `0.0.0.0` or `[::]` means the broker's host.
pub const SQL_SERVER_TAG: u32 = 10_070;

/// The tag with which a client asks for a node's version, by setting it with an empty value in a DescribeCluster
/// request. The value in the response is the Thalweg version as UTF-8, such as `0.1.0`.
pub const NODE_VERSION_TAG: u32 = 10_071;

/// The tag with which a client asks for the active controller's `default.replication.factor`, by setting it with an
/// empty value in a DescribeQuorum request. The response has it, as an `int16`, if the controller's file sets one.
pub const DEFAULT_REPLICATION_FACTOR_TAG: u32 = 10_072;

/// The tag with which a broker asks for another's clock, by setting it with an empty value in a DescribeCluster request.
/// The value in the response is the wall-clock time in milliseconds, as an `int64`.
pub const NODE_CLOCK_TAG: u32 = 10_075;

/// The tag with which a client asks for a broker's recent traffic, latency, lag and disk usage. In a DescribeCluster
/// request, the value is the length of the period in ms, as an `int64`. The value in the response is a
/// [`BrokerHistory`](crate::broker_history::BrokerHistory), or is empty if the caller may not describe the cluster.
pub const BROKER_HISTORY_TAG: u32 = 10_080;

/// The tag of an AssignReplicasToDirs request that holds the log reports whose condition an earlier Thalweg controller
/// would reject. They have the encoding of [`LOG_REPORTS_TAG`], and take precedence over the reports in that field.
pub const EXTENDED_LOG_REPORTS_TAG: u32 = 10_090;

/// The tag with which a Thalweg broker states its `log.durability` in a BrokerRegistration request. The value is a
/// `bool` that is true for `fsync`.
pub const FSYNC_DURABILITY_TAG: u32 = 10_091;

/// The tag that marks a BrokerRegistration request that the broker repeats until it succeeds, so that the controller
/// may delay it. The value is empty.
pub const RETRIED_REGISTRATION_TAG: u32 = 10_092;

/// The tag that marks a committed offset as a mirror's copy. Its meaning depends on where it appears:
///
/// - On a partition in an OffsetCommit request, the value is the name of an
///   [`OffsetCommitMode`](crate::mirror::OffsetCommitMode).
/// - In the offset's record, the value is empty. Any other commit replaces the record, and so removes the mark.
/// - On a group in an OffsetFetch request, an empty value asks for the marks. The group in the response then has the
///   tag, and so has each copied offset.
pub const MIRRORED_OFFSET_TAG: u32 = 10_177;

/// The tag that asks for the first unfinished offset of a share-partition instead of the stored start offset, which is
/// one acknowledgement behind. It appears on a group in a DescribeShareGroupOffsets request, and on a partition in a
/// ReadShareGroupStateSummary request. The value is empty.
pub const SHARE_PROGRESS_TAG: u32 = 10_178;

/// The election type of an ElectLeaders request that only describes an unclean election, in each partition's error
/// message. It is not a tagged field, because Kafka would ignore that and run the election. Kafka rejects this type.
pub const UNCLEAN_DRY_RUN_ELECTION: i8 = 101;
