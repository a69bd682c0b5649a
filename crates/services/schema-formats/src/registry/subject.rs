//! Subjects and contexts. `:.team:orders-value` is the subject `orders-value` in the context `.team`, which has its own
//! ID sequence. A subject without such a prefix is in the default context `.`.

/// The context of unqualified subjects.
pub const DEFAULT_CONTEXT: &str = ".";
/// The prefix that matches every context.
pub const ALL_CONTEXTS: &str = ":*:";

/// Returns the context of a subject.
#[must_use]
pub fn context_of(subject: &str) -> &str {
    let (context, _) = split_context_and_name(subject);
    context
}

/// Returns the topic that a subject belongs to, which is the subject name without its context prefix and its `-key` or
/// `-value` suffix. For authorization, a subject with neither suffix, such as `common.proto`, is treated as belonging
/// to a topic with the same name.
#[must_use]
pub fn topic_of(subject: &str) -> &str {
    let (_, name) = split_context_and_name(subject);
    name.strip_suffix("-value")
        .or_else(|| name.strip_suffix("-key"))
        .unwrap_or(name)
}

/// Returns whether `name` is a whole context, such as `:.team:`, instead of a subject.
#[must_use]
pub fn is_context(name: &str) -> bool {
    let (_, unqualified) = split_context_and_name(name);
    unqualified.is_empty()
}

/// Adds a context prefix to a subject name and returns the name as the registry stores it. `context` may be written as
/// `.team` or `:.team:`.
#[must_use]
pub fn qualify(context: &str, subject: &str) -> String {
    let context = context.trim_matches(':');
    match split_context_and_name(subject) {
        (DEFAULT_CONTEXT, name) if context != DEFAULT_CONTEXT && !context.is_empty() => {
            format!(":{context}:{name}")
        }
        _ => canonical_name(subject),
    }
}

/// Returns a subject's stored form, which omits the default context.
#[must_use]
pub(super) fn canonical_name(subject: &str) -> String {
    match split_context_and_name(subject) {
        (DEFAULT_CONTEXT, name) => name.to_owned(),
        _ => subject.to_owned(),
    }
}

/// Splits a subject into its context and unqualified name.
pub(super) fn split_context_and_name(subject: &str) -> (&str, &str) {
    if subject.starts_with(":.")
        && let Some((context, name)) = subject[1..].split_once(':')
    {
        return (context, name);
    }

    (DEFAULT_CONTEXT, subject)
}

/// Returns the key under which a context's configs are stored, such as `:.team:`. Returns `None` for the default
/// context.
pub(super) fn context_config_key(context: &str) -> Option<String> {
    (context != DEFAULT_CONTEXT).then(|| format!(":{context}:"))
}

/// Formats a context name for Confluent-compatible error messages. The default context is formatted as an empty string.
pub(super) fn display_context(context: &str) -> String {
    context_config_key(context).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{canonical_name, qualify, split_context_and_name, topic_of};

    #[test]
    fn topic_name_is_derived_from_subject_name() {
        assert_eq!(topic_of("orders-value"), "orders");
        assert_eq!(topic_of(":.team:orders-key"), "orders");
        assert_eq!(topic_of("common.proto"), "common.proto");
    }

    #[test]
    fn subject_prefix_is_a_context_only_if_it_starts_with_a_dot() {
        assert_eq!(split_context_and_name(":.team:orders"), (".team", "orders"));
        assert_eq!(
            split_context_and_name(":team:orders"),
            (".", ":team:orders")
        );
        assert_eq!(split_context_and_name("orders"), (".", "orders"));
        assert_eq!(canonical_name(":.:orders"), "orders");
        assert_eq!(qualify(".team", "orders"), ":.team:orders");
        assert_eq!(qualify(":.team:", "orders"), ":.team:orders");
        assert_eq!(qualify(".team", ":.other:orders"), ":.other:orders");
        assert_eq!(qualify(".", "orders"), "orders");
    }
}
