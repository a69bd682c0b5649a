//! Compares regex behavior with Kafka's RE2/J. `testdata/ConsumerVectors.java` explains how the vectors were generated.

use super::{RegexUpdate, compile, re2, resolve, resolve_all, schedule_refresh, update_regex};
use crate::groups::consumer::test_support::{image_with_topics, unescape};
use crate::groups::consumer::{
    ConfigOverrides, ConsumerGroup, ConsumerGroupConfig, ConsumerRuntimeState, Member,
    OperationContext, ResolvedRegex, TopicHashCache, records,
};
use crate::groups::operation_context::ReplayableGroup;
use crate::rebalance_history::RebalanceHistories;
use crate::{EventCounters, Record, Settings};
use coordinator_core::{CurrentTime, Effects};
use metadata::{MetadataImage, MetadataProvenance};
use std::collections::BTreeSet;
use types::{ErrorCode, MonotonicTime, Offset, Timestamp};

const KAFKA_TEST_VECTORS: &str = include_str!("../../../../testdata/kafka-consumer.txt");

fn matching_names(regex: &str, names: &[&str]) -> Option<String> {
    let compiled = compile(regex).ok()?;
    let found: Vec<&str> = names
        .iter()
        .copied()
        .filter(|name| compiled.is_match(name))
        .collect();
    Some(if found.is_empty() {
        "-none".to_owned()
    } else {
        found.join(",")
    })
}

#[test]
fn regexes_match_the_same_topics_as_in_kafka() {
    let names = KAFKA_TEST_VECTORS
        .lines()
        .find_map(|line| line.strip_prefix("names "))
        .expect("the vectors should list the topic names");
    let names: Vec<&str> = names.split(' ').collect();
    let mut mismatches = Vec::new();
    let mut count = 0;
    for line in KAFKA_TEST_VECTORS
        .lines()
        .filter_map(|line| line.strip_prefix("regex ="))
    {
        let (pattern, expected) = line
            .rsplit_once(" = ")
            .expect("the line should be `pattern = names`");
        let pattern = unescape(pattern);
        let got = matching_names(&pattern, &names).unwrap_or_else(|| "-invalid".to_owned());
        if got != expected {
            mismatches.push(format!("`{pattern}`: got {got}, Kafka gives {expected}"));
        }
        count += 1;
    }
    assert!(
        mismatches.is_empty() && count > 100,
        "{count} expressions; {mismatches:#?}"
    );
}

#[test]
fn all_re2_categories_and_scripts_compile() {
    for name in re2::UNICODE_CATEGORIES
        .split(' ')
        .chain(re2::UNICODE_SCRIPTS.split(' '))
    {
        for pattern in [format!(r"\p{{{name}}}"), format!(r"[a\P{{{name}}}]")] {
            assert!(compile(&pattern).is_ok(), "{pattern}");
        }
    }
}

/// Regression test: for each bracket and brace, the translation rescanned the remainder of the pattern. A single
/// heartbeat with a long regex could therefore occupy the coordinator for a second.
#[test]
fn long_regex_is_translated_in_one_pass() {
    for (repeated, end) in [
        ("[", "]"),
        ("[[:alpha", "]"),
        ("(", ""),
        ("a{", ""),
        ("a{1", ""),
        ("(?P<a", ""),
    ] {
        let long = format!("{}{end}", repeated.repeat(30_000 / repeated.len()));
        drop(compile(&long));
    }
}

#[test]
fn invalid_regex_error_quotes_pattern_without_anchors() {
    for (regex, reason) in [
        ("a)|(?:b", "unopened group"),
        ("(", "unclosed group"),
        ("a**", "invalid nested repetition operator"),
    ] {
        let error = compile(regex).expect_err("the regex should be rejected");
        assert_eq!(error.code, ErrorCode::InvalidRegularExpression);
        assert_eq!(
            error.message,
            format!("SubscribedTopicRegex `{regex}` is not a valid regular expression: {reason}.")
        );
    }
}

#[test]
fn oversized_regex_is_rejected() {
    let error = compile("((((a{1,100}){1,100}){1,100}){1,100})")
        .expect_err("the regex should be rejected as too large");
    assert_eq!(error.code, ErrorCode::InvalidRegularExpression);
}

#[test]
fn translation_never_panics() {
    let mut rng = types::SeededRng::new(848);
    let alphabet: Vec<char> = r"ab\QEpx[]^-:{}(),12?*+|.$&~wWdDé😀".chars().collect();
    for _ in 0..20_000 {
        let length = rng.below(12);
        let pattern: String = (0..length)
            .map(|_| alphabet[usize::try_from(rng.below(alphabet.len() as u64)).expect("small")])
            .collect();
        let _ = matching_names(&pattern, &["a", "ab"]);
    }
}

#[test]
fn regex_matches_entire_names_of_existing_topics() {
    let image = image_with_topics(&[("foo", 1), ("foo.bar", 1), ("xfoo", 1)]);
    let now = CurrentTime {
        monotonic: MonotonicTime(1),
        wall: Timestamp(77),
        correction: coordinator_core::ClockCorrection::NONE,
    };
    let resolved = resolve("foo.*", &image, now).expect("the regex should be valid");
    let topics: BTreeSet<String> = ["foo", "foo.bar"].map(str::to_owned).into();
    assert_eq!((resolved.topics, resolved.timestamp), (topics, 77));
}

fn now_at(wall_ms: i64) -> CurrentTime {
    CurrentTime {
        monotonic: MonotonicTime(1),
        wall: Timestamp(wall_ms),
        correction: coordinator_core::ClockCorrection::NONE,
    }
}

fn member_with_regex(regex: &str) -> Member {
    Member {
        topic_regex: Some(regex.to_owned()),
        ..Member::default()
    }
}

/// Test fixture: a group with regex subscriptions, and its topics.
struct RegexFixture {
    group: ConsumerGroup,
    sessions: ConsumerRuntimeState,
    image: MetadataImage,
    last_new_topic_offset: i64,
    topic_hashes: TopicHashCache,
    rebalance_history: RebalanceHistories,
    counters: EventCounters,
    settings: Settings,
}

/// The outcome of a heartbeat.
struct HeartbeatOutcome {
    regex_update: RegexUpdate,
    records: Vec<Record>,
    /// The records written by regex resolution, if it was scheduled.
    resolution_records: Option<Vec<Record>>,
}

impl RegexFixture {
    fn new() -> Self {
        Self {
            group: ConsumerGroup::default(),
            sessions: ConsumerRuntimeState::default(),
            image: image_with_topics(&[("foo", 1)]),
            last_new_topic_offset: 0,
            topic_hashes: TopicHashCache::default(),
            rebalance_history: RebalanceHistories::default(),
            counters: EventCounters::default(),
            settings: Settings::default(),
        }
    }

    fn with_context<T>(
        &mut self,
        wall_ms: i64,
        act: impl FnOnce(&mut ConsumerGroup, &mut ConsumerRuntimeState, &mut OperationContext<'_>) -> T,
    ) -> (T, Vec<Record>) {
        let mut effects = Effects::default();
        let mut step = OperationContext {
            id: "g".into(),
            now: now_at(wall_ms),
            config: ConsumerGroupConfig {
                settings: &self.settings,
                overrides: ConfigOverrides::default(),
                last_new_topic_offset: self.last_new_topic_offset,
            },
            image: &self.image,
            topic_hashes: &mut self.topic_hashes,
            rebalance_history: &mut self.rebalance_history,
            event_counters: &mut self.counters,
            effects: &mut effects,
        };
        let outcome = act(&mut self.group, &mut self.sessions, &mut step);
        (outcome, effects.records().cloned().collect())
    }

    /// Sends a heartbeat from `id` with `regex`, then runs the resolution if one was scheduled.
    fn heartbeat_with_regex(&mut self, id: &str, regex: &str, wall_ms: i64) -> HeartbeatOutcome {
        let (old, new) = (
            self.group.members().get(id).cloned().unwrap_or_default(),
            member_with_regex(regex),
        );
        self.group.apply(&records::member_record("g", id, &new));
        let (regex_update, records) = self.with_context(wall_ms, |group, sessions, step| {
            let regex_update =
                update_regex(group, step, old.subscribed_regex(), new.subscribed_regex());
            schedule_refresh(
                group,
                sessions,
                step,
                regex_update == RegexUpdate::NeedsResolution,
            );
            regex_update
        });
        let resolution_records = std::mem::take(&mut self.sessions.needs_regex_resolution)
            .then(|| self.with_context(wall_ms, resolve_all).1);
        HeartbeatOutcome {
            regex_update,
            records,
            resolution_records,
        }
    }

    fn add_topic(&mut self, name: &str) {
        self.last_new_topic_offset += 1;
        let id = types::Uuid(1_000 + u128::from(self.last_new_topic_offset.unsigned_abs()));
        crate::groups::consumer::test_support::add_topic(&mut self.image, id, name, &[vec![1]]);
        let offset = Offset(self.last_new_topic_offset);
        self.image.set_provenance(MetadataProvenance {
            offset,
            ..self.image.provenance()
        });
    }

    fn resolved_topics(&self, regex: &str) -> Vec<&str> {
        self.group.resolved_regexes[regex]
            .topics
            .iter()
            .map(String::as_str)
            .collect()
    }
}

#[test]
fn resolved_regex_is_stored_only_while_a_member_subscribes_to_it() {
    let mut play = RegexFixture::new();
    let outcome = play.heartbeat_with_regex("m1", "foo.*", 0);
    assert_eq!(
        (outcome.regex_update, outcome.records.len()),
        (RegexUpdate::NeedsResolution, 0)
    );
    let resolved = outcome
        .resolution_records
        .expect("the regex should be resolved immediately");
    assert!(
        matches!(
            &resolved[..],
            [Record::ConsumerRegex(..), Record::Consumer(..)]
        ),
        "{resolved:?}"
    );
    assert_eq!(play.resolved_topics("foo.*"), ["foo"]);
    let outcome = play.heartbeat_with_regex("m2", "foo.*", 1);
    assert!(
        outcome.regex_update == RegexUpdate::Resolved
            && outcome.records.is_empty()
            && outcome.resolution_records.is_none()
    );
    let outcome = play.heartbeat_with_regex("m1", "", 2);
    assert!(
        outcome.regex_update == RegexUpdate::Resolved && outcome.records.is_empty(),
        "the regex should be kept while m2 subscribes to it"
    );
    let outcome = play.heartbeat_with_regex("m2", "bar.*", 3);
    assert!(
        matches!(&outcome.records[..], [Record::ConsumerRegex(_, None)]),
        "{:?}",
        outcome.records
    );
    let resolved = outcome
        .resolution_records
        .expect("the new regex should be resolved");
    assert!(
        matches!(
            &resolved[..],
            [Record::ConsumerRegex(_, Some(_)), Record::Consumer(..)]
        ),
        "{resolved:?}"
    );
    assert_eq!(
        play.group.resolved_regexes.keys().collect::<Vec<_>>(),
        ["bar.*"]
    );
}

#[test]
fn topic_creation_triggers_regex_refresh_at_most_every_ten_seconds() {
    let mut play = RegexFixture::new();
    play.heartbeat_with_regex("m1", "foo.*", 0);
    play.add_topic("foo.bar");
    assert!(
        play.heartbeat_with_regex("m1", "foo.*", 10_000)
            .resolution_records
            .is_none(),
        "the refresh interval should not have passed yet"
    );
    let epoch = play.group.epoch();
    let outcome = play.heartbeat_with_regex("m1", "foo.*", 10_001);
    assert!(
        outcome.regex_update == RegexUpdate::Unchanged
            && outcome
                .resolution_records
                .is_some_and(|records| records.len() == 2)
    );
    assert_eq!(
        (play.resolved_topics("foo.*"), play.group.epoch()),
        (vec!["foo", "foo.bar"], epoch + 1)
    );
    play.add_topic("other");
    let outcome = play.heartbeat_with_regex("m1", "foo.*", 30_000);
    assert!(
        outcome
            .resolution_records
            .is_some_and(|records| records.len() == 1),
        "the resolution should be recorded even if nothing changed"
    );
    for wall_ms in [40_001, 60_000, 500_000] {
        assert!(
            play.heartbeat_with_regex("m1", "foo.*", wall_ms)
                .resolution_records
                .is_none(),
            "no resolution should be needed at {wall_ms}"
        );
    }
    let outcome = play.heartbeat_with_regex("m1", "foo.*", 630_001);
    assert!(
        outcome
            .resolution_records
            .is_some_and(|records| records.len() == 1),
        "the regex should be resolved again after the refresh interval"
    );
    assert_eq!(play.group.epoch(), epoch + 1);
}

#[test]
fn new_regex_is_not_resolved_until_minimum_refresh_interval_passes() {
    let mut play = RegexFixture::new();
    play.heartbeat_with_regex("m1", "foo.*", 0);
    let outcome = play.heartbeat_with_regex("m2", "f.*", 5_000);
    assert!(
        outcome.regex_update == RegexUpdate::NeedsResolution
            && outcome.resolution_records.is_none()
    );
    assert!(
        play.heartbeat_with_regex("m3", "f.*", 5_001).regex_update
            == RegexUpdate::ResolutionPending,
        "the regex should not be resolved yet"
    );
    assert!(
        play.heartbeat_with_regex("m1", "foo.*", 10_001)
            .resolution_records
            .is_some()
    );
    assert_eq!(play.resolved_topics("f.*"), ["foo"]);
}

#[test]
fn uncompilable_regex_in_log_does_not_block_other_regexes() {
    let mut play = RegexFixture::new();
    play.group.apply(&records::member_record(
        "g",
        "m1",
        &member_with_regex("((((a{1,100}){1,100}){1,100}){1,100})"),
    ));
    play.heartbeat_with_regex("m2", "foo.*", 0);
    assert_eq!(play.resolved_topics("foo.*"), ["foo"]);
    assert_eq!(
        play.resolved_topics("((((a{1,100}){1,100}){1,100}){1,100})"),
        [""; 0]
    );
}

#[test]
fn regex_resolved_by_kafka_is_kept_until_refresh() {
    let mut play = RegexFixture::new();
    play.group.apply(&records::member_record(
        "g",
        "m1",
        &member_with_regex("f.*"),
    ));
    let resolved = ResolvedRegex {
        topics: ["foo", "gone"].map(str::to_owned).into(),
        version: 5,
        timestamp: 100,
    };
    play.group
        .apply(&records::regex_record("g", "f.*", &resolved));
    let outcome = play.heartbeat_with_regex("m1", "f.*", 20_000);
    assert!(outcome.regex_update == RegexUpdate::Unchanged && outcome.resolution_records.is_none());
    assert!(play.group.is_subscribed_to("gone"));
}
