//! The consumer group, transactional IDs and topics that a persistent query uses besides its sources and its result.
//!
//! All their names start with the query's application ID. With ACLs, the query runs as its author, who therefore needs
//! the same permissions on them as for a Kafka Streams application.

use crate::error::Error;
use crate::permissions::Permissions;
use authorizer::{Operation, Resource};
use config::{DERIVED_FROM_CONFIG, MAX_DERIVED_FROM_TOPICS};
use sql_planner::PersistentQuery;
use std::collections::BTreeSet;
use streams::ErrorPolicy;

/// Separates the result topic from the number in an application ID.
const MARKER: &str = "-sql-";

/// The policy for unreadable and late records: send them to the topic `APPLICATION-dead`.
pub(crate) const DEAD_LETTER_POLICY: ErrorPolicy = ErrorPolicy::DeadLetter(None);

/// Returns the application ID of a query that runs as its author. It starts with the result topic's name, so that a
/// prefixed ACL for the result also covers the query's other resources. `number` is unique in the cluster.
///
/// # Errors
///
/// Fails if the ID could start with that of another query, whose termination would then delete this query's topics.
pub(crate) fn authored_application_id(
    query: &PersistentQuery,
    number: i64,
) -> Result<String, Error> {
    let topic = &query.into.topic;

    // Two markers can share a hyphen, so every position is tried.
    let mut after_markers = topic
        .match_indices('-')
        .filter_map(|(start, _)| topic[start..].strip_prefix(MARKER));
    if after_markers.any(|rest| rest.starts_with(|first: char| first.is_ascii_digit())) {
        return Err(Error::other(format!(
            "a query cannot write to topic {topic}: names with {MARKER} and a number are reserved for the state of \
             queries; use another KAFKA_TOPIC"
        )));
    }

    Ok(format!("{}{number}", application_prefix(query)))
}

/// Returns the application ID of a query that has no author, because the cluster has no ACLs.
pub(crate) fn unauthored_application_id(query: &PersistentQuery, number: i64) -> String {
    format!("{}{number}", unauthored_prefix(query))
}

/// Returns what the query's application ID has before its number, with and without an author.
pub(crate) fn application_prefixes(query: &PersistentQuery) -> [String; 2] {
    [application_prefix(query), unauthored_prefix(query)]
}

fn unauthored_prefix(query: &PersistentQuery) -> String {
    let is_invalid_in_topic =
        |character: char| !character.is_ascii_alphanumeric() && character != '_';
    let name = query.into.name.replace(is_invalid_in_topic, "-");

    format!("sql-{}_{name}_", query.kind)
}

fn application_prefix(query: &PersistentQuery) -> String {
    format!("{}{MARKER}", query.into.topic)
}

/// Returns the name of the dead-letter topic of the query that runs as `application`.
pub(crate) fn dead_letter_topic(application: &str) -> String {
    DEAD_LETTER_POLICY
        .dead_letter_topic(application)
        .expect("the policy should use a topic")
}

/// Returns the query's changelog and repartition topics.
pub(crate) fn internal_topics(
    query: &PersistentQuery,
    application: &str,
) -> Result<Vec<String>, Error> {
    let topology = query.topology(application).map_err(Error::other)?;

    let mut internal = Vec::new();
    for (index, name) in topology.topics().iter().enumerate() {
        if topology.is_internal(index) {
            internal.push(name.to_string());
        }
    }
    Ok(internal)
}

/// Returns the topic config that keeps the query's internal topics from anyone who may not read its sources or result.
pub(crate) fn derived_from_config(query: &PersistentQuery) -> (String, String) {
    let origins = Vec::from_iter(origins(query));

    (DERIVED_FROM_CONFIG.to_owned(), origins.join(","))
}

/// Works like [`derived_from_config`], but leaves out the result, which a query without an author need not be allowed
/// to read.
pub(crate) fn derived_from_sources_config(query: &PersistentQuery) -> (String, String) {
    let sources = Vec::from_iter(BTreeSet::from_iter(query.topics()));

    (DERIVED_FROM_CONFIG.to_owned(), sources.join(","))
}

fn origins(query: &PersistentQuery) -> BTreeSet<String> {
    let mut origins = BTreeSet::from_iter(query.topics());
    origins.insert(query.into.topic.clone());
    origins
}

/// Checks that the author of a new query may use its topics and other resources, and delete its own ones later.
pub(crate) fn authorize(
    author: &Permissions,
    query: &PersistentQuery,
    application: &str,
) -> Result<(), Error> {
    if origins(query).len() > MAX_DERIVED_FROM_TOPICS {
        return Err(Error::other(format!(
            "with ACLs, a query can read and write at most {MAX_DERIVED_FROM_TOPICS} topics; split the query"
        )));
    }

    author.require_read(&query.topics())?;

    // Reading the result is required because the query's own topics are derived from it.
    for operation in [Operation::Write, Operation::Read] {
        let result = Resource::topic(&query.into.topic);

        author.require(operation, result).map_err(|error| {
            let fix = "choose another result topic with WITH (KAFKA_TOPIC = '..'), or ask for READ and WRITE on it";
            Error::Forbidden(format!("{error}; {fix}"))
        })?;
    }

    let mut topics = internal_topics(query, application)?;
    topics.push(dead_letter_topic(application));

    require_resources(author, application, &topics).map_err(|error| {
        let user = telemetry::shell_quote(author.user.name());
        let names = telemetry::shell_quote(&format!("{}*", application_prefix(query)));
        Error::Forbidden(format!(
            "{error}; a query needs a group, transactional IDs and topics of its own, which this command allows: \
             thalweg acl allow {user} all --topic {names} --group {names} --transactional-id {names}"
        ))
    })
}

fn require_resources(
    author: &Permissions,
    application: &str,
    topics: &[String],
) -> Result<(), Error> {
    for operation in [Operation::Read, Operation::Delete] {
        author.require(operation, Resource::group(application))?;
    }

    // Each server appends its own ID, so only an ACL that covers the common prefix is sufficient.
    let id_prefix = format!("{application}-");
    author.require(Operation::Write, Resource::transactional_id(&id_prefix))?;

    for topic in topics {
        author.require_to_create_topic(topic)?;
        for operation in [
            Operation::Read,
            Operation::Write,
            Operation::AlterConfigs,
            Operation::Delete,
        ] {
            author.require(operation, Resource::topic(topic))?;
        }
    }

    Ok(())
}
