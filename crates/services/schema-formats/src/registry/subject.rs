//! Subjects and contexts. `:.team:orders-value` is the subject orders-value of the context `.team`, in which ids are
//! counted anew; a subject without such a prefix belongs to the context `.`.

/// The context of subjects that name none.
pub const DEFAULT_CONTEXT: &str = ".";
/// The prefix that stands for every context.
pub const ALL_CONTEXTS: &str = ":*:";

/// The context of a subject.
#[must_use]
pub fn context_of(subject: &str) -> &str {
    split(subject).0
}

/// The topic whose records a subject's schemas are for: its name without `-key` or `-value`. Other subjects, such as
/// those of imported files, have rights like a topic of their name.
#[must_use]
pub fn topic_of(subject: &str) -> &str {
    let name = split(subject).1;
    name.strip_suffix("-value").or_else(|| name.strip_suffix("-key")).unwrap_or(name)
}

/// Returns whether `name` is a whole context, such as `:.team:`, instead of a subject.
#[must_use]
pub fn is_context(name: &str) -> bool {
    split(name).1.is_empty()
}

/// The subject's name in a context, as it is kept. `context` may be written as `.team` or `:.team:`.
#[must_use]
pub fn in_context(context: &str, subject: &str) -> String {
    let context = context.trim_matches(':');
    match split(subject) {
        (DEFAULT_CONTEXT, name) if context != DEFAULT_CONTEXT && !context.is_empty() => format!(":{context}:{name}"),
        _ => kept(subject),
    }
}

/// A subject as it is kept: the default context is not written.
#[must_use]
pub(super) fn kept(subject: &str) -> String {
    match split(subject) {
        (DEFAULT_CONTEXT, name) => name.to_owned(),
        _ => subject.to_owned(),
    }
}

/// The context and the name within it.
pub(super) fn split(subject: &str) -> (&str, &str) {
    let qualified = subject.strip_prefix(':').filter(|rest| rest.starts_with('.'));
    qualified.and_then(|rest| rest.split_once(':')).unwrap_or((DEFAULT_CONTEXT, subject))
}

/// The level above a subject that has settings of its own: its context, as `:.team:`.
pub(super) fn level_of(context: &str) -> Option<String> {
    (context != DEFAULT_CONTEXT).then(|| format!(":{context}:"))
}

/// The context in messages of Confluent's registry: nothing for the default one.
pub(super) fn shown(context: &str) -> String {
    level_of(context).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{in_context, kept, split, topic_of};

    #[test]
    fn a_subject_is_about_a_topic() {
        assert_eq!(topic_of("orders-value"), "orders");
        assert_eq!(topic_of(":.team:orders-key"), "orders");
        assert_eq!(topic_of("common.proto"), "common.proto");
    }

    #[test]
    fn a_context_begins_with_a_dot() {
        assert_eq!(split(":.team:orders"), (".team", "orders"));
        assert_eq!(split(":team:orders"), (".", ":team:orders"));
        assert_eq!(split("orders"), (".", "orders"));
        assert_eq!(kept(":.:orders"), "orders");
        assert_eq!(in_context(".team", "orders"), ":.team:orders");
        assert_eq!(in_context(":.team:", "orders"), ":.team:orders");
        assert_eq!(in_context(".team", ":.other:orders"), ":.other:orders");
        assert_eq!(in_context(".", "orders"), "orders");
    }
}
