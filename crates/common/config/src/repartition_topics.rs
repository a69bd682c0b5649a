//! Recognizes the topics that hold records between two stages of a streams application, in Kafka Streams and in
//! Thalweg's streams library. The application deletes these records soon after it has processed them.

/// The names that [`is_repartition_topic`] accepts, as a list of patterns for the default of a setting.
pub(crate) const REPARTITION_TOPIC_PATTERNS: &str =
    ".*-repartition,.*-subscription-(registration|response)-topic,.*-FK-JOIN-SUBSCRIPTION-.*-topic";

const SUFFIXES: [&str; 3] = [
    "-repartition",
    "-subscription-registration-topic",
    "-subscription-response-topic",
];

/// Returns whether `topic` has the name of a repartition topic.
#[must_use]
pub fn is_repartition_topic(topic: &str) -> bool {
    // Kafka Streams numbers the topics of a foreign-key join that has no name.
    let is_of_unnamed_join = topic.contains("-FK-JOIN-SUBSCRIPTION-") && topic.ends_with("-topic");

    is_of_unnamed_join || SUFFIXES.iter().any(|suffix| topic.ends_with(suffix))
}
