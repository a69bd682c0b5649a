//! Parser for `sasl.jaas.config` values: `CLASS required NAME="VALUE" NAME=VALUE;`.

use std::collections::BTreeMap;
use std::fmt;
use types::ConfigError;

/// A login module and its options. `Debug` omits the options because they contain passwords.
#[derive(Clone, PartialEq, Eq)]
pub struct LoginModule {
    /// The Java class.
    pub class: String,
    /// The module's options.
    pub options: BTreeMap<String, String>,
}

impl fmt::Debug for LoginModule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoginModule")
            .field("class", &self.class)
            .finish_non_exhaustive()
    }
}

impl LoginModule {
    /// Returns the class name without its package, such as `PlainLoginModule`.
    #[must_use]
    pub fn simple_class_name(&self) -> &str {
        self.class.rsplit('.').next().unwrap_or_default()
    }

    /// Returns an option's value if it is set and not empty.
    #[must_use]
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Returns the PLAIN users and passwords, from options of the form `user_NAME="PASSWORD"`.
    pub fn users(&self) -> impl Iterator<Item = (&str, &str)> {
        self.options
            .iter()
            .filter_map(|(name, password)| Some((name.strip_prefix("user_")?, password.as_str())))
    }
}

/// Parses a JAAS config with exactly one login module.
///
/// # Errors
/// Returns a description of the syntax error. It omits the input, which may contain a password.
pub fn parse_login_module(text: &str) -> Result<LoginModule, ConfigError> {
    let mut tokens = JaasTokenizer { rest: text };
    let class = match tokens.next()? {
        Some(token) if !token.is_quoted => token.text,
        _ => return Err("no login module is specified".into()),
    };

    let flag = match tokens.next()? {
        Some(token) => token.text.to_ascii_lowercase(),
        None => String::new(),
    };
    if !["required", "requisite", "sufficient", "optional"].contains(&flag.as_str()) {
        return Err("expected `required` after the name of the login module".into());
    }

    let options = parse_options(&mut tokens)?;
    if tokens.next()?.is_some() {
        return Err(
            "more than one login module is specified: configure each mechanism separately with \
             listener.name.LISTENER.MECHANISM.sasl.jaas.config"
                .into(),
        );
    }

    Ok(LoginModule { class, options })
}

/// Parses `NAME=VALUE` pairs up to and including the semicolon.
fn parse_options(tokens: &mut JaasTokenizer<'_>) -> Result<BTreeMap<String, String>, ConfigError> {
    let mut options = BTreeMap::new();

    loop {
        let name = tokens.next()?.ok_or("missing semicolon at the end")?;
        if name.is_symbol(";") {
            return Ok(options);
        }

        let separator = tokens.next()?;
        let has_equals = separator.is_some_and(|token| token.is_symbol("="));
        match tokens.next()? {
            Some(value) if has_equals && !value.is_symbol(";") && !value.is_symbol("=") => {
                options.insert(name.text, value.text);
            }
            _ => {
                // After an unescaped quote, the option's name may be the rest of a password.
                let number = options.len() + 1;
                let reason = format!("option {number} has no value: expected NAME=\"VALUE\"");
                return Err(reason.into());
            }
        }
    }
}

struct JaasToken {
    text: String,
    is_quoted: bool,
}

impl JaasToken {
    fn is_symbol(&self, symbol: &str) -> bool {
        !self.is_quoted && self.text == symbol
    }
}

/// Tokenizer for a JAAS config: names, quoted values, `=` and `;`.
struct JaasTokenizer<'t> {
    rest: &'t str,
}

impl JaasTokenizer<'_> {
    /// Reads the next token: a quoted value, `=`, `;` or a word. Returns `None` at the end of the text.
    fn next(&mut self) -> Result<Option<JaasToken>, ConfigError> {
        self.rest = self.rest.trim_start();
        let Some(first) = self.rest.chars().next() else {
            return Ok(None);
        };
        if first == '"' || first == '\'' {
            return self.read_quoted(first).map(Some);
        }

        let is_symbol = |c: char| c == '=' || c == ';';
        let length = if is_symbol(first) {
            1
        } else {
            let word_end = self.rest.find(|c: char| c.is_whitespace() || is_symbol(c));
            word_end.unwrap_or(self.rest.len())
        };

        let (word, rest) = self.rest.split_at(length);
        self.rest = rest;
        Ok(Some(JaasToken {
            text: word.to_owned(),
            is_quoted: false,
        }))
    }

    /// Reads a quoted value. The remaining text must start with the opening `quote`.
    fn read_quoted(&mut self, quote: char) -> Result<JaasToken, ConfigError> {
        let mut text = String::new();
        let mut chars = self.rest[1..].chars();

        while let Some(c) = chars.next() {
            if c == quote {
                self.rest = chars.as_str();
                return Ok(JaasToken {
                    text,
                    is_quoted: true,
                });
            }

            if c == '\\' {
                text.extend(chars.next().map(unescape));
            } else {
                text.push(c);
            }
        }

        Err("a value has no closing quote".into())
    }
}

/// Returns the character that a backslash followed by `escaped` stands for, as in Java's `StreamTokenizer`.
fn unescape(escaped: char) -> char {
    match escaped {
        'n' => '\n',
        't' => '\t',
        'r' => '\r',
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::parse_login_module;

    const PLAIN_JAAS_CONFIG: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required\n  username=\"admin\" \
                         password=\"a;b=\\\"c\\\\\"\n user_admin='x y' user_alice=bare ;\n";

    #[test]
    fn jaas_config_example_from_kafka_documentation_is_parsed() {
        let module = parse_login_module(PLAIN_JAAS_CONFIG).expect("the JAAS config should parse");
        assert_eq!(module.simple_class_name(), "PlainLoginModule");
        assert_eq!(module.option("password"), Some("a;b=\"c\\"));
        assert_eq!(
            module.users().collect::<Vec<_>>(),
            [("admin", "x y"), ("alice", "bare")]
        );
        assert_eq!(
            parse_login_module("C required;")
                .expect("the JAAS config should parse")
                .options
                .len(),
            0
        );
    }

    #[test]
    fn syntax_errors_do_not_reveal_passwords() {
        for (text, reason) in [
            ("", "no login module"),
            ("s3cret", "`required`"),
            ("C required password='a's3cret;", "option 2 has no value"),
            ("C required", "semicolon"),
            ("C required password=\"s3cret", "closing quote"),
            ("C required password \"s3cret\";", "option 1 has no value"),
            ("C required password=;", "option 1 has no value"),
            ("C required; D required;", "more than one"),
        ] {
            let error = parse_login_module(text).expect_err("the JAAS config should be rejected");
            assert!(
                error.contains(reason) && !error.contains("s3cret"),
                "{text}: {error}"
            );
        }
        assert!(!format!("{:?}", parse_login_module(PLAIN_JAAS_CONFIG)).contains("bare"));
    }
}
