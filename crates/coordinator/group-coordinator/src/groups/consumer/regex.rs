//! Regex subscriptions (KIP-848, KIP-1101), resolved against the existing topics.
//!
//! Regexes match in linear time and compile to a bounded size. The topics that a regex matches are stored in a separate
//! record, shared by all members that subscribe to it.

mod re2;

use super::{
    ConsumerGroup, ConsumerRuntimeState, OperationContext, ResolvedRegex, TopicAuthorizer, records,
};
use coordinator_core::CurrentTime;
use metadata::MetadataImage;
use regex::{Regex, RegexBuilder};
use std::collections::BTreeSet;
use types::{ApiError, ErrorCode};

pub use re2::Re2SyntaxError;

/// Maximum size of a compiled regex in bytes.
const MAX_COMPILED_BYTES: usize = 1 << 20;
/// Minimum interval in ms between two resolutions of a group's regexes. Resolving a regex means matching it against all
/// topic names.
const MIN_REFRESH_INTERVAL_MS: i64 = 10_000;

/// Describes whether a change to a member's regex subscription requires matching the regex against the topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RegexUpdate {
    /// The regex is unchanged.
    Unchanged,
    /// No other member subscribes to the member's new regex, so it has not been matched against the topics yet. It will
    /// be resolved soon.
    NeedsResolution,
    /// Another member already subscribes to the new regex, but the regex has not been matched against the topics yet.
    ResolutionPending,
    /// The topics that the member now subscribes to are already known, so no regex needs resolving. They may differ
    /// from the member's previous topics.
    Resolved,
}

/// The reason why a regex is invalid. It displays as a short description without a final period.
#[derive(Debug, thiserror::Error)]
pub enum RegexError {
    /// RE2 rejects the syntax.
    #[error(transparent)]
    Re2(#[from] Re2SyntaxError),
    /// The `regex` crate rejects the translated pattern.
    #[error("{}", short_description(.0))]
    Compile(regex::Error),
}

/// Returns the message of an error. It is on the last line of the text, whose earlier lines show the position.
fn short_description(error: &regex::Error) -> String {
    let text = error.to_string();
    let message = text.lines().last().unwrap_or_default();
    message
        .trim_start_matches("error: ")
        .trim_end_matches('.')
        .to_owned()
}

/// Checks that `regex` is valid.
///
/// # Errors
///
/// Returns INVALID_REGULAR_EXPRESSION with the reason.
pub(super) fn validate_regex(regex: &str) -> Result<(), ApiError> {
    compile(regex).map(drop)
}

fn compile(regex: &str) -> Result<Regex, ApiError> {
    compile_anchored(regex).map_err(|reason| {
        let reason =
            format!("SubscribedTopicRegex `{regex}` is not a valid regular expression: {reason}.");
        ApiError::new(ErrorCode::InvalidRegularExpression, reason)
    })
}

/// Compiles an RE2 expression, as accepted by Kafka brokers, that must match an entire name.
///
/// # Errors
///
/// Fails if the syntax is invalid, or the compiled regex is too large.
pub fn compile_anchored(regex: &str) -> Result<Regex, RegexError> {
    let translated = re2::translate(regex)?;

    // First compile the pattern without the `^(?:...)$` anchors, to check that it is valid by itself. An invalid
    // pattern such as `a)|(b` would become valid once it is wrapped in the anchors.
    build_regex(&translated)?;

    // Anchor the pattern, because Kafka requires a regex to match the whole topic name.
    build_regex(&format!("^(?:{translated})$"))
}

/// Compiles a pattern in the `regex` crate's syntax.
fn build_regex(pattern: &str) -> Result<Regex, RegexError> {
    RegexBuilder::new(pattern)
        .size_limit(MAX_COMPILED_BYTES)
        .build()
        .map_err(RegexError::Compile)
}

/// Updates the group after a member's regex subscription changed from `old` to `new`. Call this after the member's
/// record has been applied. If no member subscribes to the old regex anymore, its record is deleted.
pub(super) fn update_regex(
    group: &mut ConsumerGroup,
    operation: &mut OperationContext<'_>,
    old: Option<&str>,
    new: Option<&str>,
) -> RegexUpdate {
    if old == new {
        return RegexUpdate::Unchanged;
    }

    if let Some(old) = old
        && group.regex_subscriber_count(old) == 0
    {
        let record = records::regex_tombstone(&operation.id, old);
        operation.apply_and_append(group, record);
    }

    match new {
        // The count includes this member, so 1 means that no other member subscribes to the regex.
        Some(new) if group.regex_subscriber_count(new) == 1 => RegexUpdate::NeedsResolution,
        Some(new) if group.resolved_regexes.contains_key(new) => RegexUpdate::Resolved,
        Some(_) => RegexUpdate::ResolutionPending,
        None => RegexUpdate::Resolved,
    }
}

/// Schedules the group's regexes to be matched against the existing topics, if a refresh is due.
///
/// The matching itself runs later, in [`resolve_all`], for two reasons. It is too expensive to match every topic
/// against every regex during a heartbeat. Deferring the work also produces the records in the same order as in Kafka.
pub(super) fn schedule_refresh(
    group: &ConsumerGroup,
    runtime: &mut ConsumerRuntimeState,
    operation: &mut OperationContext<'_>,
    is_new: bool,
) {
    if group.regex_subscribers.is_empty() || runtime.needs_regex_resolution {
        return;
    }

    let resolved = &group.resolved_regexes;
    let age_ms = match resolved.values().map(|regex| regex.timestamp).max() {
        Some(last_resolved_at) => operation.age_ms(last_resolved_at),
        None => i64::MAX,
    };
    // The limit also applies to a new regex. A later heartbeat finds it through `has_unresolved`.
    if age_ms <= MIN_REFRESH_INTERVAL_MS {
        return;
    }

    let oldest_version = resolved
        .values()
        .map(|regex| regex.version)
        .min()
        .unwrap_or(0);
    let has_new_topics = oldest_version < operation.config.last_new_topic_offset;
    let is_expired = age_ms > operation.config.settings.consumer.regex_refresh_ms;
    let has_unresolved = group
        .regex_subscribers
        .keys()
        .any(|regex| !resolved.contains_key(regex));
    if is_new || has_new_topics || is_expired || has_unresolved {
        runtime.needs_regex_resolution = true;
        operation.set_timer(operation.now.monotonic);
    }
}

/// Resolves all regexes of the group, and bumps the group epoch if the matching topics or their metadata changed.
pub(super) fn resolve_all(
    group: &mut ConsumerGroup,
    runtime: &mut ConsumerRuntimeState,
    operation: &mut OperationContext<'_>,
) {
    let regexes: Vec<String> = group.regex_subscribers.keys().cloned().collect();
    let mut changed_regexes = Vec::new();
    for regex in &regexes {
        let has_changed = refresh_regex(group, runtime, operation, regex);
        if has_changed {
            changed_regexes.push(regex.as_str());
        }
    }

    let hash = operation.metadata_hash(group);
    if !changed_regexes.is_empty() {
        operation.record_rebalance_event(format!(
            "the topics matching these regular expressions changed: {}",
            changed_regexes.join(", ")
        ));
    } else if hash != group.assignment.metadata_hash && !regexes.is_empty() {
        operation.record_rebalance_event("the subscribed topics changed".to_owned());
    } else {
        return;
    }

    operation.bump_epoch(group, hash);
    runtime.is_hash_current = true;
}

/// Matches a regex against the topics and stores the result. Returns whether the matching topics have changed.
fn refresh_regex(
    group: &mut ConsumerGroup,
    runtime: &ConsumerRuntimeState,
    operation: &mut OperationContext<'_>,
    regex: &str,
) -> bool {
    // A log written by Kafka may contain a regex that Thalweg cannot compile. Such a regex must not prevent the
    // group's other regexes from being resolved.
    let mut resolved = resolve(regex, operation.image, operation.now)
        .unwrap_or_else(|_| empty_resolution(operation.image, operation.now));
    if let Some(TopicAuthorizer(may_describe)) = &runtime.topic_filter {
        resolved.topics.retain(|topic| may_describe(topic));
    }

    let has_changed = match group.resolved_regexes.get(regex) {
        Some(previous) => previous.topics != resolved.topics,
        // A member that has switched to this regex still has the topics of its previous subscription in its target.
        None => !resolved.topics.is_empty() || has_subscriber_with_target(group, regex),
    };

    // As in Kafka, write the record even if the matching topics are unchanged. The record stores the resolution
    // time, without which every heartbeat would trigger another resolution.
    let record = records::regex_record(&operation.id, regex, &resolved);
    operation.apply_and_append(group, record);
    has_changed
}

/// Returns whether the target assignment gives partitions to a member that subscribes to `regex`.
fn has_subscriber_with_target(group: &ConsumerGroup, regex: &str) -> bool {
    group.members.iter().any(|(id, member)| {
        let target = group.target_assignment(id);
        member.subscribed_regex() == Some(regex) && target.is_some_and(|target| !target.is_empty())
    })
}

fn empty_resolution(image: &MetadataImage, now: CurrentTime) -> ResolvedRegex {
    ResolvedRegex {
        topics: BTreeSet::new(),
        version: image.provenance().offset.0,
        timestamp: now.wall.0,
    }
}

fn resolve(
    regex: &str,
    image: &MetadataImage,
    now: CurrentTime,
) -> Result<ResolvedRegex, ApiError> {
    let compiled = compile(regex)?;
    let topics = image
        .topics()
        .names()
        .filter(|name| compiled.is_match(name))
        .map(str::to_owned)
        .collect();
    Ok(ResolvedRegex {
        topics,
        ..empty_resolution(image, now)
    })
}

#[cfg(test)]
mod tests;
