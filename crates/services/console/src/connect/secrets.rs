//! Hides the secrets of a connector. Kafka Connect returns them in cleartext, in configs, traces and error messages.
//!
//! A value is secret if its plugin declares it a password or its name suggests one. Part of a value or of a message is
//! secret if it looks like a credential, for example in a URL.

use crate::response::HttpError;
use regex::{Captures, Regex};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

/// The text that replaces a secret.
const HIDDEN: &str = "********";
/// The configs that are shown even if their plugin is unknown.
const PUBLIC_NAMES: [&str; 5] = [
    "name",
    "connector.class",
    "tasks.max",
    "topics",
    "topics.regex",
];

pub(super) type Config = BTreeMap<String, String>;

static SECRET_NAME: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?i)passw|passphrase|pwd|secret|token|credential|jaas|user\.?info|authorization|private|(key|keyfile|[._]pass)$";
    Regex::new(pattern).expect("the pattern is valid")
});

/// Matches a credential inside text. Each alternative has one group, which is the secret.
static EMBEDDED_SECRET: LazyLock<Regex> = LazyLock::new(|| {
    let name = r"(?:password|passwd|passphrase|pwd|secret|token|credentials?|signature|\bsig|(?:api|access|account|private|secret)[._-]?key)";
    let alternatives = [
        r"://[^\s/:@]*:(\S+)@",
        r"://([^\s/:@]+)@",
        r":thin:[^\s/@]+/(\S+)@",
        r"\b(?:Bearer|Basic) ([\w+/=.~-]{12,})",
        &format!(r#"(?i:{name})["']? *[=:] *("(?:[^"\\]|\\.)*"|'[^']*'|\{{[^}}]*\}}|[^\s&;]+)"#),
    ];
    Regex::new(&alternatives.join("|")).expect("the pattern is valid")
});

/// Matches a value that only refers to a config provider (KIP-297).
static PLACEHOLDER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^\$\{[\w.-]+:[^}]*\}$").expect("the pattern is valid"));

/// The config definitions that a connector's plugins declare.
#[derive(Default)]
pub(super) struct SecretRules {
    /// The names of configs with the type `PASSWORD`.
    pub(super) passwords: BTreeSet<String>,
    /// The config prefixes of plugins that the worker could not describe. Any of their configs could be a password.
    pub(super) unknown_prefixes: Vec<String>,
}

impl SecretRules {
    fn is_secret(&self, name: &str, value: &str) -> bool {
        let is_unknown = self
            .unknown_prefixes
            .iter()
            .any(|prefix| name.starts_with(prefix));
        let is_secret_name = self.passwords.contains(name) || SECRET_NAME.is_match(name);
        (is_secret_name || (is_unknown && !PUBLIC_NAMES.contains(&name)))
            && !matches!(value, "" | "true" | "false")
            && !PLACEHOLDER.is_match(value)
    }

    /// Returns a config value as users may see it.
    pub(super) fn redact_value(&self, name: &str, value: &str) -> String {
        match self.is_secret(name, value) {
            true => HIDDEN.to_owned(),
            false if PLACEHOLDER.is_match(value) => value.to_owned(),
            false => redact_embedded(value),
        }
    }

    /// Returns a trace or message without the secrets of `config`, and without anything that looks like a credential.
    pub(super) fn redact_text(&self, config: &Config, text: &str) -> String {
        let whole = config
            .iter()
            .filter(|(name, value)| self.is_secret(name, value))
            .map(|(_, value)| value.as_str());
        let embedded = config
            .values()
            .flat_map(|value| EMBEDDED_SECRET.captures_iter(value));
        let embedded =
            embedded.map(|found| secret_match(&found).as_str().trim_matches(['"', '\'']));
        let mut secrets: Vec<&str> = whole
            .chain(embedded)
            .filter(|secret| !secret.is_empty())
            .collect();
        // One secret may contain another, so the longest goes first. A secret of only asterisks is skipped, because it
        // would multiply the earlier replacements.
        secrets.retain(|secret| secret.contains(|c| c != '*'));
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        redact_embedded(
            &secrets
                .iter()
                .fold(text.to_owned(), |text, secret| text.replace(secret, HIDDEN)),
        )
    }
}

fn secret_match<'t>(found: &Captures<'t>) -> regex::Match<'t> {
    found
        .iter()
        .skip(1)
        .flatten()
        .next()
        .expect("every alternative has a group")
}

fn redact_embedded(text: &str) -> String {
    let replace = |found: &Captures<'_>| {
        let (whole, secret) = (
            found.get(0).expect("group 0 is the match"),
            secret_match(found),
        );
        format!(
            "{}{HIDDEN}{}",
            &text[whole.start()..secret.start()],
            &text[secret.end()..whole.end()]
        )
    };
    EMBEDDED_SECRET.replace_all(text, replace).into_owned()
}

/// Puts the stored value back into each config that the user has submitted as it was shown. `stored_rules` applies to
/// `stored`, and `edited_rules` to `edited`. Returns the names of those configs.
///
/// # Errors
/// Fails if a value with a hidden part was changed or moved, or would no longer be hidden after the edit.
pub(super) fn restore_secrets(
    (stored, stored_rules): (&Config, &SecretRules),
    (edited, edited_rules): (&mut Config, &SecretRules),
) -> Result<BTreeSet<String>, HttpError> {
    let mut restored = BTreeSet::new();
    for (name, value) in edited
        .iter_mut()
        .filter(|(_, value)| value.contains(HIDDEN))
    {
        let is_unchanged = |original: &&String| {
            [stored_rules, edited_rules]
                .iter()
                .all(|rules| rules.redact_value(name, original) == *value)
        };
        let Some(original) = stored.get(name).filter(is_unchanged) else {
            let message = format!(
                "{name} contains {HIDDEN}, which stands for a hidden secret; enter the complete value"
            );
            return Err(HttpError::new(422, message));
        };
        value.clone_from(original);
        restored.insert(name.clone());
    }
    Ok(restored)
}

#[cfg(test)]
mod tests {
    use super::{Config, HIDDEN, SecretRules, restore_secrets};

    fn config(pairs: &[(&str, &str)]) -> Config {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    fn with_password(name: &str) -> SecretRules {
        SecretRules {
            passwords: [name.to_owned()].into(),
            ..SecretRules::default()
        }
    }

    #[test]
    fn secrets_are_hidden_by_type_name_and_form() {
        let rules = SecretRules {
            unknown_prefixes: vec!["transforms.x.".to_owned()],
            ..with_password("pin")
        };
        for (name, value, shown) in [
            ("pin", "1234", HIDDEN),
            ("transforms.x.salt", "abc", HIDDEN),
            ("aws.access.key", "abc", HIDDEN),
            (
                "producer.override.sasl.jaas.config",
                "Module required;",
                HIDDEN,
            ),
            (
                "db.password",
                "${file:/run/secret:password}",
                "${file:/run/secret:password}",
            ),
            ("key.converter", "StringConverter", "StringConverter"),
            (
                "url",
                "postgres://app:p@s/s@db:5432/shop",
                "postgres://app:********@db:5432/shop",
            ),
            (
                "url",
                "jdbc:mysql://db/shop?Password=abc&ssl=true",
                "jdbc:mysql://db/shop?Password=********&ssl=true",
            ),
            (
                "url",
                "jdbc:sqlserver://db;password={a;b};user=c",
                "jdbc:sqlserver://db;password=********;user=c",
            ),
            (
                "url",
                "jdbc:oracle:thin:app/abc@db:1521",
                "jdbc:oracle:thin:app/********@db:1521",
            ),
            (
                "body",
                r#"{"api_key": "a \" b"}"#,
                r#"{"api_key": ********}"#,
            ),
        ] {
            assert_eq!(rules.redact_value(name, value), shown, "{name}");
        }
    }

    #[test]
    fn trace_loses_known_and_recognizable_secrets() {
        let config = config(&[("pin", "1234"), ("url", "db://app:hunter2@db")]);
        let redacted = with_password("pin")
            .redact_text(&config, "bad 1234, hunter2 or token=xyz\n\tat Token.java:7");
        assert_eq!(
            redacted,
            "bad ********, ******** or token=********\n\tat Token.java:7"
        );
    }

    #[test]
    fn edit_keeps_a_secret_only_where_it_stays_hidden() {
        let (stored, rules) = (
            config(&[("pin", "1234"), ("url", "db://app:abc@db")]),
            with_password("pin"),
        );
        let restore = |pairs: &[(&str, &str)], edited_rules: &SecretRules| {
            let mut edited = config(pairs);
            restore_secrets((&stored, &rules), (&mut edited, edited_rules))
                .ok()
                .map(|_| edited)
        };
        assert_eq!(
            restore(&[("pin", HIDDEN), ("url", "db://app:********@db")], &rules),
            Some(stored.clone())
        );
        assert_eq!(
            restore(&[("pin", "99")], &rules),
            Some(config(&[("pin", "99")]))
        );
        assert_eq!(restore(&[("url", "db://app:********@other")], &rules), None);
        assert_eq!(restore(&[("topic", HIDDEN)], &rules), None);
        assert_eq!(restore(&[("pin", HIDDEN)], &SecretRules::default()), None);
    }
}
