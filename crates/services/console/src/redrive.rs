//! Sends dead-letter records back to their source topics.
//!
//! A request can be repeated, for example after its response was lost. A dead letter that was redriven before is sent
//! again only if the request shows, with `times_redriven`, that the user knows about it.

use crate::caller::Caller;
use crate::dead_letters::{self, DeadLetterOrigin};
use crate::json_fields::{optional_flag, optional_integer};
use crate::produce::send_record;
use crate::query::JsonBody;
use crate::records::{OwnedRecord, PartitionAndOffset, parse_json_position, read_records};
use crate::redrive_history::DeadLetterId;
use crate::response::{HandlerResult, HttpError, JsonInteger, ok_json_response};
use crate::timestamps::now_ms;
use crate::{ConsoleService, UserContext};
use admin_tools::TopicCleanup;
use axum::extract::Path;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of dead-letter records that one request can send back to their source topics.
const MAX_REDRIVE_RECORDS: usize = 5_000;

#[derive(Serialize)]
struct RedriveReport {
    records: Vec<RedriveOutcome>,
    sent: usize,
}

/// The position of one dead-letter record, and either its destination or an error.
#[derive(Serialize)]
struct RedriveOutcome {
    partition: i32,
    offset: JsonInteger,
    /// How often the record was redriven before this request.
    times_redriven: u32,
    to: Option<Destination>,
    error_message: Option<String>,
}

#[derive(Serialize)]
struct Destination {
    topic: String,
    /// `None` in a preview if the producer is to choose the partition.
    partition: Option<i32>,
    /// The record's new offset, if it was produced.
    offset: Option<JsonInteger>,
    /// Whether the record's timestamp is older than the topic's retention. `None` if the retention is unknown.
    is_expired: Option<bool>,
}

/// One request to redrive records of `topic`.
struct Redrive<'a> {
    service: &'a ConsoleService,
    ctx: &'a UserContext,
    topic: &'a str,
    /// False for a preview.
    executes: bool,
    /// Whether the records get the current time instead of their original timestamps.
    renews_timestamps: bool,
    sources: BTreeMap<String, Result<SourceTopic, HttpError>>,
}

#[derive(Clone, Copy)]
struct SourceTopic {
    partition_count: usize,
    /// `None` if the user may not describe the topic's configs.
    cleanup: Option<TopicCleanup>,
}

/// Sends dead-letter records back to their source topics. Unless the request sets `execute`, nothing is produced and
/// the response only reports where each record would go.
pub(crate) async fn redrive_dead_letters(
    Caller { service, ctx, .. }: Caller,
    Path(topic): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let requested = parse_records(&body["records"])?;
    let mut redrive = Redrive {
        service: &service,
        ctx: &ctx,
        topic: &topic,
        executes: optional_flag(&body, "execute")?,
        renews_timestamps: optional_flag(&body, "new_timestamps")?,
        sources: BTreeMap::new(),
    };
    let dead_letters = read_records(&ctx, &topic, &requested.keys().copied().collect()).await?;

    let mut records = Vec::new();
    for (position, known_times) in requested {
        records.push(
            redrive
                .outcome(position, dead_letters.get(&position), known_times)
                .await,
        );
    }

    let is_sent = |outcome: &&RedriveOutcome| redrive.executes && outcome.to.is_some();
    let sent = records.iter().filter(is_sent).count();
    Ok(ok_json_response(&RedriveReport { records, sent }))
}

/// Parses the `records` of a request: each position, with the number of earlier redrives that the user knows of.
fn parse_records(records: &Value) -> Result<BTreeMap<PartitionAndOffset, u32>, HttpError> {
    let invalid = || {
        HttpError::bad_request("`records` must be a list of {\"partition\": .., \"offset\": ..}")
    };
    let records = records.as_array().ok_or_else(invalid)?;
    if records.len() > MAX_REDRIVE_RECORDS {
        return Err(HttpError::bad_request(format!(
            "at most {MAX_REDRIVE_RECORDS} records can be redriven per request, got {}",
            records.len()
        )));
    }

    let mut parsed = BTreeMap::new();
    for record in records {
        let position = parse_json_position(record).ok_or_else(invalid)?;
        let known_times = optional_integer(record, "times_redriven")?.unwrap_or(0);
        let out_of_range = |_| HttpError::bad_request("`times_redriven` is out of range");
        parsed.insert(position, u32::try_from(known_times).map_err(out_of_range)?);
    }
    Ok(parsed)
}

impl Redrive<'_> {
    /// Redrives or previews the `dead_letter` at a position. It is `None` if there is no such record.
    async fn outcome(
        &mut self,
        (partition, offset): PartitionAndOffset,
        dead_letter: Option<&OwnedRecord>,
        known_times: u32,
    ) -> RedriveOutcome {
        let mut outcome = RedriveOutcome {
            partition,
            offset: JsonInteger(offset),
            times_redriven: 0,
            to: None,
            error_message: None,
        };
        let Some(dead_letter) = dead_letter else {
            outcome.error_message = Some("the record no longer exists".to_owned());
            return outcome;
        };

        let id = DeadLetterId {
            topic: self.topic.to_owned(),
            partition,
            offset,
            timestamp: dead_letter.timestamp,
        };
        outcome.times_redriven = self.service.redrives.times_redriven(&id);

        match self.redrive(&id, dead_letter, known_times).await {
            Ok(destination) => outcome.to = Some(destination),
            Err(error) => outcome.error_message = Some(error.message().to_owned()),
        }
        outcome
    }

    /// Sends one dead letter back to its source topic. A preview only checks that this is possible.
    async fn redrive(
        &mut self,
        id: &DeadLetterId,
        dead_letter: &OwnedRecord,
        known_times: u32,
    ) -> Result<Destination, HttpError> {
        let Some(origin) = dead_letters::parse_origin(&dead_letter.headers) else {
            let message = "the record's headers do not identify its source topic";
            return Err(HttpError::new(422, message));
        };
        self.check_masks(dead_letter, &origin.topic)?;

        let source = self.source_topic(&origin.topic).await?;
        // If the record's original partition no longer exists, choose a partition based on the record's key.
        let exists = |partition: &i32| {
            usize::try_from(*partition).is_ok_and(|index| index < source.partition_count)
        };
        let partition = origin.partition.filter(exists);

        let mut record = restore_original_record(self.ctx, dead_letter, &origin).await?;
        let now_ms = now_ms();
        if self.renews_timestamps {
            record.timestamp = now_ms;
        }

        let mut destination = Destination {
            topic: origin.topic,
            partition,
            offset: None,
            is_expired: source
                .cleanup
                .map(|cleanup| cleanup.has_expired(record.timestamp, now_ms)),
        };
        if self.executes {
            let written = self
                .send_once(id, known_times, &destination, &record)
                .await?;
            destination.partition = Some(written.partition);
            destination.offset = Some(JsonInteger(written.offset));
        }
        Ok(destination)
    }

    /// Fails if sending the record to `source` would reveal a field that is masked in the dead-letter topic.
    fn check_masks(&self, dead_letter: &OwnedRecord, source: &str) -> Result<(), HttpError> {
        let masks = &self.service.settings.masks;
        let headers = dead_letters::original_headers(&dead_letter.headers);
        if masks
            .for_topic(source)
            .covers(&masks.for_topic(self.topic), &headers)
        {
            return Ok(());
        }

        let reason = format!(
            "{} has masked fields that would be visible in {source}",
            self.topic
        );
        Err(HttpError::new(403, reason))
    }

    /// Describes a source topic, once per request.
    async fn source_topic(&mut self, name: &str) -> Result<SourceTopic, HttpError> {
        if let Some(described) = self.sources.get(name) {
            return described.clone();
        }

        let admin = &self.ctx.admin;
        let described = match admin.describe_topic(name).await {
            Ok(metadata) => Ok(SourceTopic {
                partition_count: metadata.partitions.len(),
                cleanup: TopicCleanup::of_topic(admin, name).await.ok(),
            }),
            Err(error) => Err(error.into()),
        };
        self.sources.insert(name.to_owned(), described.clone());
        described
    }

    /// Produces `record`, unless its dead letter was redriven more than `known_times`.
    async fn send_once(
        &self,
        id: &DeadLetterId,
        known_times: u32,
        destination: &Destination,
        record: &OwnedRecord,
    ) -> Result<client::RecordMetadata, HttpError> {
        let history = &self.service.redrives;
        // Count the record before it is sent, because this request may be canceled, or run twice at the same time.
        if !history.try_begin(id, known_times) {
            return Err(HttpError::new(409, "the record was already redriven"));
        }

        let error =
            match send_record(self.ctx, &destination.topic, destination.partition, record).await {
                Ok(written) => return Ok(written),
                Err(error) => error,
            };

        let is_outcome_unknown = error.status() == 503;
        if is_outcome_unknown {
            let message = format!("{}; the record may have been written", error.message());
            return Err(HttpError::new(503, message));
        }
        history.on_rejected(id);
        Err(error)
    }
}

/// Reconstructs the original record from a dead-letter record.
async fn restore_original_record(
    ctx: &UserContext,
    dead_letter: &OwnedRecord,
    origin: &DeadLetterOrigin,
) -> Result<OwnedRecord, HttpError> {
    if !origin.needs_original_record() {
        return Ok(OwnedRecord {
            timestamp: origin.timestamp.unwrap_or(dead_letter.timestamp),
            headers: dead_letters::original_headers(&dead_letter.headers),
            ..dead_letter.clone()
        });
    }

    let (Some(partition), Some(offset)) = (origin.partition, origin.offset) else {
        return Err(HttpError::new(
            422,
            "the record's headers do not identify the original record",
        ));
    };

    let topic = &origin.topic;
    let records = read_records(ctx, topic, &BTreeSet::from([(partition, offset)])).await?;
    records.into_values().next().ok_or_else(|| {
        let message = format!("{topic}-{partition} no longer has a record at offset {offset}");
        HttpError::new(404, message)
    })
}
