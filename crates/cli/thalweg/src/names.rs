//! Resolves topic names and patterns, and validates broker IDs.

use cli_common::output::Failure;
use client::{Admin, ClusterDescription, TopicMetadata};
use regex::Regex;
use types::ErrorCode;

/// Fails if any of the `named` broker IDs is not in the cluster. Fenced brokers count as part of the cluster.
pub(crate) fn check_brokers_exist(
    cluster: &ClusterDescription,
    named: &[i32],
) -> Result<(), Failure> {
    let known: Vec<i32> = cluster.brokers.iter().map(|(node, _)| node.id).collect();
    let Some(unknown) = named.iter().find(|broker| !known.contains(broker)) else {
        return Ok(());
    };

    let known = known
        .iter()
        .map(i32::to_string)
        .collect::<Vec<_>>()
        .join(", ");
    Err(Failure::msg(format!(
        "broker {unknown} does not exist; the cluster has brokers {known}"
    )))
}

/// A topic name or pattern. An argument is a pattern if it contains a character that is illegal in topic names.
#[derive(Debug)]
enum TopicNameOrPattern<'a> {
    Name(&'a str),
    Pattern(Regex),
}

impl TopicNameOrPattern<'_> {
    fn matches(&self, name: &str) -> bool {
        match self {
            TopicNameOrPattern::Name(expected) => *expected == name,
            TopicNameOrPattern::Pattern(pattern) => pattern.is_match(name),
        }
    }
}

/// Returns whether `word` contains only characters that are legal in topic names.
pub(crate) fn is_name(word: &str) -> bool {
    word.chars()
        .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

/// Parses a topic argument as a name or a pattern. A pattern must match the whole topic name, as in Kafka's tools. The
/// exception is a pattern that starts with `^`, which only has to match a prefix, as in kcat and rpk.
fn parse_topic_arg(word: &str) -> Result<TopicNameOrPattern<'_>, Failure> {
    if is_name(word) {
        return Ok(TopicNameOrPattern::Name(word));
    }
    let pattern = parse_pattern(word).map_err(|_| {
        Failure::msg(format!(
            "`{}` is not a valid topic name or regular expression",
            word.escape_debug()
        ))
    })?;
    Ok(TopicNameOrPattern::Pattern(pattern))
}

/// Compiles a pattern with the rules of [`parse_topic_arg`].
pub(crate) fn parse_pattern(word: &str) -> Result<Regex, regex::Error> {
    Regex::new(&if word.starts_with('^') {
        word.to_owned()
    } else {
        format!("^(?:{word})$")
    })
}

/// Returns a predicate for topic names that match one of `words`. Every name matches if there are no words.
pub(crate) fn topic_name_predicate(words: &[String]) -> Result<impl Fn(&str) -> bool, Failure> {
    let patterns = words
        .iter()
        .map(|word| parse_topic_arg(word))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(move |name: &str| {
        patterns.is_empty() || patterns.iter().any(|pattern| pattern.matches(name))
    })
}

/// Returns the non-internal topics that match `pattern`, sorted by name.
async fn topics_matching(admin: &Admin, pattern: &Regex) -> Result<Vec<TopicMetadata>, Failure> {
    let all = admin.list_topics().await?;
    Ok(all
        .into_iter()
        .filter(|topic| !topic.internal && pattern.is_match(&topic.name))
        .collect())
}

/// Looks up a topic by name.
pub(crate) async fn find_topic(admin: &Admin, name: &str) -> Result<TopicMetadata, Failure> {
    admin
        .describe_topic(name)
        .await
        .map_err(|error| explain_unknown_topic(name, error))
}

/// Converts an unknown-topic error into a helpful message. Other errors pass through.
pub(crate) fn explain_unknown_topic(name: &str, error: client::Error) -> Failure {
    match error.code() {
        Some(ErrorCode::UnknownTopicOrPartition) => Failure::msg(format!(
            "topic {name} does not exist; run `thalweg topic list` to see existing topics"
        )),
        _ => error.into(),
    }
}

/// Resolves names and patterns to topics, in argument order and without duplicates. Fails if an argument matches no
/// topic.
pub(crate) async fn resolve_topic_args(
    admin: &Admin,
    words: &[String],
) -> Result<Vec<TopicMetadata>, Failure> {
    let mut resolved: Vec<TopicMetadata> = Vec::new();
    for word in words {
        let topics = match parse_topic_arg(word)? {
            TopicNameOrPattern::Name(name) => vec![find_topic(admin, name).await?],
            TopicNameOrPattern::Pattern(pattern) => topics_matching(admin, &pattern).await?,
        };
        if topics.is_empty() {
            return Err(no_match_error(word));
        }

        for topic in topics {
            if !resolved.iter().any(|other| other.name == topic.name) {
                resolved.push(topic);
            }
        }
    }

    Ok(resolved)
}

/// Resolves names and patterns to topic names. Unlike [`resolve_topic_args`], does not check that topics given by name
/// exist. A pattern that matches no topic is an error unless `lenient` is true.
pub(crate) async fn topics_to_delete(
    admin: &Admin,
    words: &[String],
    lenient: bool,
) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    for word in words {
        match parse_topic_arg(word)? {
            TopicNameOrPattern::Name(name) => names.push(name.to_owned()),
            TopicNameOrPattern::Pattern(pattern) => {
                let topics = topics_matching(admin, &pattern).await?;
                if topics.is_empty() && !lenient {
                    return Err(no_match_error(word));
                }
                names.extend(topics.into_iter().map(|topic| topic.name));
            }
        }
    }

    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    Ok(names)
}

fn no_match_error(word: &str) -> Failure {
    let word = word.escape_debug();
    Failure::msg(format!(
        "no topic matches the regular expression `{word}`; use `.*` to match any characters"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_argument_is_treated_as_a_pattern_if_it_is_not_a_legal_topic_name() {
        let matches = |word: &str, name: &str| {
            topic_name_predicate(&[word.to_owned()]).expect("the pattern should be valid")(name)
        };
        assert!(matches("rides.eu", "rides.eu") && !matches("rides.eu", "rides-eu"));
        assert!(matches("rides.*", "rides.eu") && matches("a|b", "b") && !matches("a|b", "ab"));
        assert!(
            !matches("ides.*", "rides") && matches("^rid", "rides") && !matches("^ides", "rides")
        );
        assert!(
            matches!(parse_topic_arg("a("), Err(Failure::Message(reason)) if reason.contains("a("))
        );
    }
}
