//! Removes secrets from configs and text before they are printed or shared.
//!
//! A config's value is shown only if the config is known to be harmless, so that the secrets of plug-ins stay hidden.

use config::Properties;
use regex::bytes::Regex;
use std::sync::LazyLock;

pub(crate) const HIDDEN: &str = "(hidden)";

/// The endings of client config names whose values are not secret.
const PUBLIC_CLIENT_SUFFIXES: [&str; 14] = [
    "bootstrap.servers",
    "client.id",
    ".protocol",
    ".protocols",
    ".mechanism",
    ".location",
    ".type",
    ".algorithm",
    ".url",
    ".ms",
    ".bytes",
    ".service.name",
    ".credentials.source",
    "config.providers",
];
/// Shorter values are not searched for in logs, where they would match unrelated text.
const MIN_SECRET_BYTES: usize = 4;

static URL_CREDENTIALS: LazyLock<Regex> = LazyLock::new(|| compile(r#"(?-u)://[^/\s"]*@"#));
static ASSIGNED_SECRET: LazyLock<Regex> = LazyLock::new(|| {
    compile(concat!(
        r#"(?i-u)((?:password|secret|token|signature|sig|access[._]key|authorization)\\?"?\s?[=:]\s?)"#,
        r#"(?:(?:bearer|basic) )?(?:\\?"[^"\n]*"|[^\s&"]+)"#
    ))
});

fn compile(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the patterns are constants")
}

/// Returns the value of a client config, or [`HIDDEN`] if it may be a secret.
pub(crate) fn client_config_value(name: &str, value: &str) -> String {
    shown_if(
        PUBLIC_CLIENT_SUFFIXES
            .iter()
            .any(|suffix| name.ends_with(suffix)),
        value,
    )
}

/// Returns the value of a node config, or [`HIDDEN`] if it may be a secret.
pub(crate) fn node_config_value(name: &str, value: &str) -> String {
    shown_if(!config::is_sensitive(name), value)
}

fn shown_if(is_public: bool, value: &str) -> String {
    if is_public {
        String::from_utf8_lossy(&redact_text(value.as_bytes(), &[])).into_owned()
    } else {
        HIDDEN.to_owned()
    }
}

/// Returns the values in `properties` that `shown` hides, and the quoted options of JAAS configs among them.
pub(crate) fn hidden_values(
    properties: &Properties,
    shown: fn(&str, &str) -> String,
) -> Vec<String> {
    let mut secrets = Vec::new();
    for (name, value) in properties.iter() {
        if shown(name, value) == HIDDEN {
            let quoted_options = value.split('"').skip(1).step_by(2);
            secrets.push(value.to_owned());
            secrets.extend(quoted_options.map(str::to_owned));
        }
    }

    secrets.retain(|secret| secret.len() >= MIN_SECRET_BYTES);
    secrets
}

/// Hides the user names and passwords in URLs. JSON stays valid.
pub(crate) fn redact_urls(text: &[u8]) -> Vec<u8> {
    URL_CREDENTIALS
        .replace_all(text, format!("://{HIDDEN}@").as_bytes())
        .into_owned()
}

/// Hides `secrets`, the credentials in URLs, and assignments such as `password=..` in free text.
pub(crate) fn redact_text(text: &[u8], secrets: &[String]) -> Vec<u8> {
    let mut text = String::from_utf8_lossy(&redact_urls(text)).into_owned();

    // Replace long secrets first. A short one, such as a user name, may be part of a password.
    let mut secrets: Vec<&String> = secrets.iter().collect();
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    for secret in secrets {
        text = text.replace(secret, HIDDEN);
    }

    ASSIGNED_SECRET
        .replace_all(text.as_bytes(), format!("${{1}}{HIDDEN}").as_bytes())
        .into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_configs_are_shown() {
        for name in [
            "sasl.jaas.config",
            "ssl.keystore.key",
            "basic.auth.user.info",
            "my.plugin.pin",
        ] {
            assert_eq!(
                [client_config_value(name, "x"), node_config_value(name, "x")],
                [HIDDEN; 2],
                "{name}"
            );
        }
        assert_eq!(
            client_config_value("schema.registry.url", "https://a:p@ss@h:1/x"),
            "https://(hidden)@h:1/x"
        );
        assert_eq!(node_config_value("log.dirs", "/data"), "/data");
    }

    #[test]
    fn password_that_contains_the_user_name_is_hidden_entirely() {
        let config = Properties::parse(
            "sasl.jaas.config=Module required username=\"admin\" password=\"admin-x9\";",
        );
        assert_eq!(
            redact_text(
                b"got admin-x9",
                &hidden_values(&config, client_config_value)
            ),
            b"got (hidden)"
        );
    }

    #[test]
    fn secrets_are_removed_from_logs() {
        let config = Properties::parse(
            "sasl.jaas.config=Module required user_a=\"from-jaas\";\nlog.dirs=/data",
        );
        let log = br#"from-jaas /data password="two words" {"token":"abc"} Authorization: Bearer xyz ?sig=123&a=b"#;
        assert_eq!(
            String::from_utf8_lossy(&redact_text(
                log,
                &hidden_values(&config, node_config_value)
            )),
            r#"(hidden) /data password=(hidden) {"token":(hidden)} Authorization: (hidden) ?sig=(hidden)&a=b"#
        );
    }
}
