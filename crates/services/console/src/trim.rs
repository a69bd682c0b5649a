//! Deletes the oldest records of a topic, as `thalweg topic trim` does.
//!
//! A request names offsets, which its preview has found. Records that arrive after the preview are therefore kept.

use crate::caller::Caller;
use crate::query::JsonBody;
use crate::records::parse_json_position;
use crate::response::{HandlerResult, HttpError, JsonInteger, ok_json_response};
use axum::extract::Path;
use futures_util::{FutureExt, StreamExt, stream};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

const MAX_CONCURRENT_DELETIONS: usize = 16;

#[derive(Serialize)]
struct TrimReport {
    partitions: Vec<TrimOutcome>,
}

/// A partition with either its new log start offset or an error.
#[derive(Serialize)]
struct TrimOutcome {
    partition: i32,
    start: Option<JsonInteger>,
    error_message: Option<String>,
}

/// Deletes the records that precede each position in `before`. If `topic_id` is given, it must be the topic's.
pub(crate) async fn trim_topic(
    Caller { ctx, .. }: Caller,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let offsets = parse_offsets(&body["before"])?;

    let topic = ctx.admin.describe_topic(&name).await?;
    let previewed_id = &body["topic_id"];
    if !previewed_id.is_null() && *previewed_id != topic.id.to_string() {
        let message = format!(
            "{name} was created again after the preview, so nothing was deleted; review it again"
        );
        return Err(HttpError::new(409, message));
    }

    let (admin, name) = (&ctx.admin, name.as_str());
    let deletions = offsets.into_iter().map(|(partition, offset)| async move {
        let deleted = admin.delete_records(name, partition, offset).await;
        TrimOutcome {
            partition,
            start: deleted.as_ref().ok().copied().map(JsonInteger),
            error_message: deleted.err().map(|error| error.to_string()),
        }
    });
    let outcomes = stream::iter(deletions).buffered(MAX_CONCURRENT_DELETIONS);

    Ok(ok_json_response(&TrimReport {
        partitions: outcomes.collect().boxed().await,
    }))
}

/// Parses the first offset to keep in each partition.
fn parse_offsets(positions: &Value) -> Result<BTreeMap<i32, i64>, HttpError> {
    let invalid = || {
        HttpError::bad_request(
            "`before` must be a list of {\"partition\": .., \"offset\": ..}, with each partition once and no negative \
             offset",
        )
    };

    let mut offsets = BTreeMap::new();
    for position in positions.as_array().ok_or_else(invalid)? {
        let (partition, offset) = parse_json_position(position).ok_or_else(invalid)?;
        // For brokers, the offset -1 means all records.
        if offset < 0 || offsets.insert(partition, offset).is_some() {
            return Err(invalid());
        }
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use super::parse_offsets;
    use serde_json::json;

    #[test]
    fn request_that_could_delete_more_than_was_meant_is_rejected() {
        let valid = json!([{"partition": 0, "offset": 5}, {"partition": 1, "offset": "7"}]);
        assert_eq!(parse_offsets(&valid).ok(), Some([(0, 5), (1, 7)].into()));

        for invalid in [
            json!(null),
            json!([{"partition": 0}]),
            json!([{"partition": 0, "offset": -1}]),
            json!([{"partition": 0, "offset": 1}, {"partition": 0, "offset": 9}]),
        ] {
            assert!(parse_offsets(&invalid).is_err(), "{invalid}");
        }
    }
}
