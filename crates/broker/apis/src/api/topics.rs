//! Topic and partition APIs.

pub(crate) mod create_partitions;
pub(crate) mod create_topics;
pub(crate) mod delete_topics;
pub(crate) mod describe_topic_partitions;
pub(crate) mod elect_leaders;
pub(crate) mod metadata;
pub(crate) mod reassignments;

use crate::api::forwarding::forward_with_fallback_timeout;
