//! Hides the secrets of a connector. Kafka Connect returns them in cleartext, in configs, traces and error messages.
//!
//! A value is secret if its plugin declares it a password or its name suggests one. Part of a value or of a message is
//! secret if it looks like a credential, for example in a URL.

use crate::response::HttpError;
use regex::{Captures, Regex};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;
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
        let may_be_secret = is_secret_name || (is_unknown && !PUBLIC_NAMES.contains(&name));

        may_be_secret && !matches!(value, "" | "true" | "false") && !PLACEHOLDER.is_match(value)
    }

    /// Returns a config value as users may see it.
    pub(super) fn redact_value(&self, name: &str, value: &str) -> String {
        if self.is_secret(name, value) {
            HIDDEN.to_owned()
        } else if PLACEHOLDER.is_match(value) {
            value.to_owned()
        } else {
            redact_embedded(value)
        }
    }

    /// Returns a trace or message without the secrets of `configs`, and without anything that looks like a credential.
    pub(super) fn redact_text(&self, configs: &[&Config], text: &str) -> String {
        let mut redacted = text.to_owned();
        for secret in self.secrets_longest_first(configs) {
            redacted = redacted.replace(secret, HIDDEN);
        }
        redact_embedded(&redacted)
    }

    /// Returns the secret values in `configs`, and the credentials that are embedded in any value. One secret may
    /// contain another, so the longest must be replaced first.
    fn secrets_longest_first<'c>(&self, configs: &[&'c Config]) -> Vec<&'c str> {
        let entries = || configs.iter().copied().flatten();
        let mut secrets: Vec<&str> = Vec::new();
        for (name, value) in entries() {
            if self.is_secret(name, value) {
                secrets.push(value);
            }
        }
        for (_, value) in entries() {
            for captures in EMBEDDED_SECRET.captures_iter(value) {
                secrets.push(secret_match(&captures).as_str().trim_matches(['"', '\'']));
            }
        }

        // A secret of only asterisks is skipped, because it would multiply the earlier replacements.
        secrets.retain(|secret| secret.contains(|c| c != '*'));
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        secrets
    }
}

/// Returns the secret part of a match of [`EMBEDDED_SECRET`].
fn secret_match<'t>(captures: &Captures<'t>) -> regex::Match<'t> {
    captures
        .iter()
        .skip(1)
        .flatten()
        .next()
        .expect("every alternative has a group")
}

fn redact_embedded(text: &str) -> String {
    let replace = |captures: &Captures<'_>| {
        let whole = captures.get(0).expect("group 0 is the match");
        let secret = secret_match(captures);

        let before = &text[whole.start()..secret.start()];
        let after = &text[secret.end()..whole.end()];
        format!("{before}{HIDDEN}{after}")
    };

    EMBEDDED_SECRET.replace_all(text, replace).into_owned()
}

/// Puts the stored value back into each config that the user has submitted as it was shown. `stored_rules` applies to
/// `stored`, and `edited_rules` to `edited`. Returns the names of those configs.
///
/// # Errors
/// Fails if a value with a hidden part was changed or moved, or would no longer be hidden after the edit. Also fails if
/// a secret is kept while another config changes: see [`find_unsafe_change`].
pub(super) fn restore_secrets(
    (stored, stored_rules): (&Config, &SecretRules),
    (edited, edited_rules): (&mut Config, &SecretRules),
) -> Result<BTreeSet<String>, HttpError> {
    let mut restored = BTreeSet::new();
    for (name, value) in edited.iter_mut() {
        if !value.contains(HIDDEN) {
            continue;
        }

        // The value must be the stored one as it was shown, and must stay hidden under the edited rules.
        let is_unchanged = |original: &&String| {
            stored_rules.redact_value(name, original) == *value
                && edited_rules.redact_value(name, original) == *value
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

    if !restored.is_empty()
        && let Some(changed) = find_unsafe_change((stored, stored_rules), edited, &restored)
    {
        let secrets = Vec::from_iter(restored.iter().map(String::as_str)).join(", ");
        let message = format!(
            "to change {changed}, enter {secrets} again in full: a stored secret is used only with the config that \
             it was entered for"
        );
        return Err(HttpError::new(422, message));
    }

    Ok(restored)
}

/// Returns a config that was added, removed or changed, other than the number of tasks and the `restored` ones.
///
/// Only its plugin knows whether a config is an address, a proxy or a TLS setting, so any change could send a secret
/// elsewhere. An error message could also quote the new value, which would be hidden only if it guessed the secret.
/// Values are compared as the user sees them, so that a secret that was typed in counts as a change even if it is
/// right.
fn find_unsafe_change<'a>(
    (stored, stored_rules): (&'a Config, &SecretRules),
    edited: &'a Config,
    restored: &BTreeSet<String>,
) -> Option<&'a String> {
    let is_safe = |name: &String| {
        let shown = stored
            .get(name)
            .map(|value| stored_rules.redact_value(name, value));
        let value = edited.get(name);
        let is_task_count =
            name == "tasks.max" && value.is_some_and(|count| count.parse::<NonZeroU8>().is_ok());

        restored.contains(name) || shown.as_ref() == value || is_task_count
    };

    edited
        .keys()
        .chain(stored.keys())
        .find(|name| !is_safe(name))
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
        let current = config(&[("pin", "1234")]);
        let earlier = config(&[("url", "db://app:hunter2@db")]);
        let redacted = with_password("pin").redact_text(
            &[&current, &earlier],
            "bad 1234, hunter2 or token=xyz\n\tat Token.java:7",
        );
        assert_eq!(
            redacted,
            "bad ********, ******** or token=********\n\tat Token.java:7"
        );
    }

    #[test]
    fn stored_secret_is_not_combined_with_another_address_or_a_guess() {
        let stored = config(&[
            ("password", "right"),
            ("token", "abc"),
            ("host", "db"),
            ("ssl", "true"),
        ]);
        let rules = SecretRules::default();
        let edit = |name: &str, value: Option<&str>| {
            let mut edited = config(&[
                ("password", HIDDEN),
                ("token", HIDDEN),
                ("host", "db"),
                ("ssl", "true"),
            ]);
            match value {
                Some(value) => edited.insert(name.to_owned(), value.to_owned()),
                None => edited.remove(name),
            };

            let restored = restore_secrets((&stored, &rules), (&mut edited, &rules));
            restored
                .map(drop)
                .map_err(|error| error.message().to_owned())
        };

        assert_eq!(edit("tasks.max", Some("4")), Ok(()));
        for (name, value) in [
            ("host", Some("elsewhere")),
            ("proxy", Some("elsewhere")),
            ("ssl", None),
        ] {
            assert!(
                edit(name, value).is_err_and(|message| message.contains(name)),
                "{name}"
            );
        }
        for name in ["tasks.max", "batch.size", "password"] {
            assert!(edit(name, Some("right")).is_err(), "{name}");
            assert_eq!(edit(name, Some("right")), edit(name, Some("wrong")));
        }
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
